"""`apply` and `state`: atomic in the journal, exact at joiners."""

import asyncio
import os
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import causalcast
from causalcast import (
    ApplyError,
    Event,
    EvictedError,
    Group,
    JoinError,
    JournalError,
    Lost,
    Message,
    NoRoomError,
    Stable,
    State,
)
from causalcast.runtime.hosts.state import StateTable, TableCopy
from causalcast.runtime.hosts.tcb import transfer
from causalcast.runtime.journal.journal import Journal
from tests.clock import until
from tests.effort import examples
from tests.runtime.cluster import run
from tests.runtime.counters import counters
from tests.runtime.crowd import audited, configuration
from tests.runtime.internals import has_uncommitted_inputs, host_of

WRITES = st.lists(st.tuples(st.sampled_from("abcdefgh"), st.none() | st.binary(max_size=2), st.booleans()))


@given(WRITES, WRITES)
def test_a_copy_is_the_state_at_its_close_and_the_changes_lead_to_the_present(before: Any, during: Any) -> None:
    table, model = StateTable(), {}
    table.on_change = lambda: None
    state = State(table)

    def write(key: str, value: bytes | None) -> None:
        for mapping in (state, model):
            mapping.pop(key, None) if value is None else mapping.update({key: value})

    for key, value, _ in before:
        write(key, value)
    following = TableCopy(table)
    rows, read = following.rows(), []
    for key, value, reads in during:
        write(key, value)
        if reads and (row := next(rows, None)):
            read.append(row)
    read += [*rows, *following.changes()]
    for key, value, _ in before:
        write(key, value)
    following.close()
    expected = dict(model)
    write("a", b"too late")
    copy = StateTable()
    copy.load([*read, *following.changes()])
    assert dict(State(copy)) == expected
    state.remove(["b", "c", "c", "never there"])
    model = {key: value for key, value in model.items() if key not in "bc"}
    assert "never there" not in table.changed
    copy = StateTable()
    copy.load(table.drain().items())
    assert dict(state) == dict(State(copy)) == model
    assert state.items() == model.items()


def test_a_state_refuses_what_no_journal_could_hold() -> None:
    state: Any = State(StateTable())
    for key, value, error in ((1, b"", TypeError), ("a", "text", TypeError), ("\ud800", b"", ValueError)):
        with pytest.raises(error):
            state[key] = value
        with pytest.raises(error):
            state.record({key: value})
    with pytest.raises(TypeError, match="use del"):
        state.remove("one key")
    assert not state


def test_a_lone_member_that_changes_no_row_still_gets_snapshots(tmp_path, limits):
    limits(JOURNAL_INPUTS=20)

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "a", apply=repr) as group:
            journal = host_of(group).storage.recorder.journal
            for _ in range(200):
                group.send(bytes(1_000))
            await until(lambda: not group.untaken and journal.logged < 100_000 and not has_uncommitted_inputs(journal))

    run(main())


@pytest.mark.parametrize("flush_writes", ["row", "message"])
def test_a_busy_member_takes_a_snapshot_only_when_its_log_is_long(tmp_path, limits, monkeypatch, flush_writes):
    limits(JOURNAL_INPUTS=20)
    was_long = []
    busy = []
    replace = Journal.replace

    def note(journal, *arguments, **options):
        if busy:
            was_long.append(journal.needs_snapshot)
        return replace(journal, *arguments, **options)

    def flush():
        for group in busy:
            if flush_writes == "row":
                group.state["row"] = os.urandom(8)
            else:
                group.send(b"batch")

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "a", apply=repr, flush=flush) as group:
            await asyncio.sleep(0)  # the snapshot that follows each start
            busy.append(group)
            while len(was_long) < 4:
                group.send(bytes(1_000))
                await asyncio.sleep(0)
            busy.clear()

    monkeypatch.setattr(Journal, "replace", note)
    run(main())
    assert was_long == [True] * 4


def test_delegated_rows_reach_joiners_and_the_journal_but_not_the_mapping(tmp_path):
    async def main():
        async with counters(tmp_path) as members:
            a = await members.open("a")
            a.state.update(stays=b"1", goes=b"2")
            own = dict(a.state)
            a.state.delegate(own.items)
            own["new"] = own.pop("goes")
            a.state.record({"goes": None, "new": b"2"})
            assert (dict(a.state), a.state.recording) == ({}, True)
            b = await members.open("b", a)
            members.kill(a)
            a = await members.open("a")
            assert dict(a.state) == dict(b.state) == {"stays": b"1", "new": b"2"}

    run(main())


@pytest.mark.parametrize("killed", [False, True])
def test_the_state_comes_back_without_apply_being_called_again(tmp_path: Path, killed: bool) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            a.state["gone"] = a.state["odd \0 ÿ"] = b""
            a.send(b"early")
            b = await members.open("b", a)
            del b.state["gone"]
            await b.replicated(b.send(b"own"), 2)
            b.state["local"] = b"x"
            await b.commit()
            members.kill(b) if killed else await b.close()
            a.send(b"missed")
            b = await members.open("b", a)
            await until(lambda: "missed" in b.state)
            assert (b.identity, b.state.pop("local")) == ("b", b"x")
            assert dict(b.state) == {"odd \0 ÿ": b"", "early": b"1", "own": b"1", "missed": b"1"}
            await b.close()
            with pytest.raises(JournalError, match="was written with apply="):
                await members.open("b", a, apply=None)

    run(main())


def test_joiners_get_an_exact_state_from_a_contact_that_never_rests(tmp_path: Path) -> None:
    async def main() -> None:
        stop = asyncio.Event()

        async def speak(group: Group) -> None:
            while not stop.is_set():
                # Without a task, one turn of the loop takes a whole burst, and the jumping clock hardly moves.
                await asyncio.wait_for(asyncio.create_task(group.broadcast(group.name.encode())), 5)

        async with counters(tmp_path) as members:
            a = await members.open("a")
            a.state.update({"large": bytes(range(256)) * 5_000, **{f"k{n}": b"v" for n in range(5_000)}})
            b = await members.open("b", a)
            tasks = [asyncio.create_task(speak(each)) for each in (a, b)]
            groups = [a, b, *[await members.open(name, a) for name in "cde"]]
            stop.set()
            await asyncio.wait(tasks)
            await until(lambda: not any(each.untaken + sum(each.status().tables.values()) for each in groups), 20)
            assert int(a.state["b"]) == b.status().broadcasts > 0
            assert all(each.state == a.state for each in groups)
            assert not host_of(a).table.copies

    run(main(), 60)
    audited(tmp_path / "trace")


def test_a_joiner_whose_contact_dies_amid_the_state_takes_it_from_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits
) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            a.state.update({f"k{n}": bytes(100_000) for n in range(20)})
            b = await members.open("b", a)
            chunks = transfer.chunks_of

            def dying(rows: Any) -> Iterator[Any]:
                monkeypatch.setattr(transfer, "chunks_of", chunks)
                yield next(chunks(rows))
                members.kill(a)

            monkeypatch.setattr(transfer, "chunks_of", dying)
            limits(WELCOME_S=0.1)
            assert (await members.open("c", a, b)).state == b.state
            assert a.status().phase == "closed"

    run(main())


def test_flush_completes_a_batch_before_a_message_is_taken_or_the_state_is_cut() -> None:
    async def main() -> None:
        batch: list[bytes] = []
        tags = []

        def flush() -> None:
            while batch:
                tags.append(a.send(batch.pop()))

        async with counters() as members:
            events: list[Event] = []
            a = await members.open("a", flush=flush, observe=events.append)
            batch.append(b"before the join")
            b = await members.open("b", a)
            assert "before the join" in b.state
            await until(lambda: Stable(tags[0]) in events)
            batch.append(b"carried out")
            theirs = b.send(b"theirs", applied=True)
            await until(lambda: "theirs" in a.state)
            assert tags[1].concurrent_with(theirs)
            assert "theirs" not in b.state

    run(main())


def test_a_callback_that_raises_stops_the_member_and_leaves_nothing_half_done(tmp_path: Path) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            b = await members.open("b", a)
            with pytest.raises(ApplyError, match="no such thing"):
                b.send(b"poison for b")
            assert b.status().phase == "failed"
            await b.close()
            b = await members.open("b", a)
            await b.replicated(b.send(b"well"), 2)
            assert dict(a.state) == dict(b.state) == {"well": b"1"}
            a.send(b"poison for b")
            with pytest.raises(ApplyError):
                _ = [event async for event in b]
            await b.close()
            again: list[Message] = []
            b = await members.open("b", a, apply=again.append)
            await until(lambda: bool(again))
            assert [each.payload for each in again] == [b"poison for b"]
            assert dict(b.state) == {"well": b"1"}

    run(main())


def test_joiners_that_cannot_use_the_state_stay_out(tmp_path: Path) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            with pytest.raises(JoinError, match="open this member with apply="):
                await members.open("b", a, apply=None)
            with pytest.raises(ApplyError, match="c cannot load the state"):
                await members.open("c", a, load=lambda: 1 / 0)
            await until(lambda: a.members.names == ("a",))
            sender = await members.open("d", a, apply=None, send_only=True)
            await a.replicated(a.send(b"discarded there"), 2)
            with pytest.raises(JoinError, match="d has no state to give"):
                await members.open("e", sender)

    run(main())


def test_an_evicted_member_comes_back_with_the_state_and_learns_what_was_lost(tmp_path: Path) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            b = await members.open("b", a)
            b.send(b"arrived")
            while "arrived" not in a.state:
                await asyncio.sleep(0)
            a.evict("b")
            lost = b.send(b"too late", "news")
            with pytest.raises(EvictedError) as raised:
                _ = [event async for event in b]
            assert raised.value.unconfirmed[-1].payload == b"too late"
            await b.close()
            events: list[Event] = []
            b = await members.open("b", a, observe=events.append)
            await until(lambda: any(isinstance(event, Lost) for event in events))
            assert [event for event in events if isinstance(event, Lost)] == [Lost(lost.dot, b"too late", "news")]
            assert dict(b.state) == {"arrived": b"1"}
            # Evicted while it is away, it does not even begin with its old state.
            await b.close()
            a.evict("b")
            a.send(b"meanwhile")
            assert (await members.open("b", a)).state == a.state

    run(main())


def test_send_says_that_there_is_no_room_and_who_would_make_it(limits) -> None:
    limits(UNSTABLE_MESSAGES=3, ABSENT_S=60)

    async def main() -> None:
        async with counters() as members:
            b = await members.open("b")
            a = await members.open("a", b)
            while a.has_room:
                a.send(b"x")
            with pytest.raises(NoRoomError, match="b must consume them"):
                a.send(b"x")
            await a.wait_for_room()
            assert a.send(b"x").counter == int(a.state["x"]) == 4

    run(main())


def test_apply_must_not_be_a_coroutine_function() -> None:
    with pytest.raises(TypeError, match="apply is a plain function"):
        causalcast.open("a", listen=":0", apply=asyncio.sleep)


def test_rows_that_change_during_the_copy_arrive_and_the_group_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with counters() as members:
            a = await members.open("a")
            a.state.update(deleted=b"x", emptied=b"x", large=bytes(600_000))
            chunks = transfer.chunks_of

            def changing(rows: Any) -> Iterator[Any]:
                monkeypatch.setattr(transfer, "chunks_of", chunks)
                yield from chunks(rows)
                del a.state["deleted"]
                a.state["emptied"] = b""
                a.send(b"new")
                assert not a.status().unstable

            monkeypatch.setattr(transfer, "chunks_of", changing)
            assert dict((await members.open("b", a)).state) == {"emptied": b"", "new": b"1", "large": bytes(600_000)}

    run(main())


def test_a_full_disk_leaves_no_room_and_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            b = await members.open("b", a)
            journal = host_of(b).storage.recorder.journal
            monkeypatch.setattr(journal, "commit", lambda: False)
            monkeypatch.setattr(type(journal), "lacks_room", True)
            with pytest.raises(JournalError):
                await b.replicated(b.send(b"x"), 1)
            await until(lambda: not b.has_room)
            assert "free space on the disk" in b.status().obstacle
            assert not a.state
            monkeypatch.undo()
            await b.replicated(await b.broadcast(b"x"), 2)
            assert a.state["x"] == b.state["x"] == b"2"

    run(main())


@pytest.mark.parametrize("full", [False, True])
def test_closing_on_a_full_disk_says_that_writes_are_lost(tmp_path, monkeypatch, caplog, full) -> None:
    async def main() -> None:
        async with counters(tmp_path) as members:
            a = await members.open("a")
            if full:
                monkeypatch.setattr(host_of(a).storage.recorder.journal, "commit", lambda: False)
            a.send(b"x")
            await a.close()

    run(main())
    assert ("any send since it failed is lost" in caplog.text) == full


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(examples(gate=1, full=20)))
def test_replicas_agree_after_overlapping_kills_deploys_and_lost_disks(tmp_path: Path, seed: int, limits) -> None:
    limits(WELCOME_S=0.1)
    draw = random.Random(seed)
    groups: dict[str, Group] = {}

    async def speak() -> None:
        while True:
            if (group := draw.choice(list(groups.values()))).has_room:
                group.send(group.identity.encode())
            await asyncio.sleep(0.005)

    async def main() -> None:
        settings = await configuration("peers" if seed % 2 else "join", "abcd")
        async with counters(tmp_path) as members:

            async def start(name: str) -> None:
                groups[name] = await members.open(name, **settings[name])

            async def restart(name: str, how: str) -> None:
                await asyncio.sleep(draw.uniform(0, 0.1))
                if how in ("close", "leave"):
                    await getattr(groups[name], how)()
                else:
                    members.kill(groups[name])
                if how == "lose the disk":
                    (tmp_path / f"{name}.journal").unlink()
                await asyncio.sleep(draw.uniform(0.01, 0.1))
                await start(name)

            def agree() -> bool:
                identities = tuple(sorted(each.identity for each in groups.values()))
                return all(each.members.names == identities for each in groups.values())

            await asyncio.gather(*map(start, "abcd"))
            await until(lambda: all(each.status().connected == 3 for each in groups.values()))
            speaking = asyncio.create_task(speak())
            for _ in range(5):
                ends = ("close", "leave", "kill", "lose the disk")
                await asyncio.gather(*(restart(name, draw.choice(ends)) for name in draw.sample("abcd", 2)))
                await until(agree, 30)
            speaking.cancel()
            await until(lambda: not any(g.untaken + sum(g.status().tables.values()) for g in groups.values()), 30)
            assert all(each.state == groups["a"].state for each in groups.values())

    run(main(), 200)
    audited(tmp_path / "trace")


@pytest.mark.parametrize("rows", [{}, {"a": b"1", "b": b"2"}, {"é": b"1"}, [("a", b"1")]])
def test_an_update_reaches_the_journal_and_open_copies(rows):
    table, told = StateTable(), []
    table.on_change = lambda: told.append(True)
    state, copy = causalcast.State(table), TableCopy(table)
    state.update(rows)
    assert dict(state) == table.changed == copy.changed == dict(rows)
    assert len(told) == bool(rows)
    with pytest.raises(TypeError):
        state.update({"c": b"", "d": None})
