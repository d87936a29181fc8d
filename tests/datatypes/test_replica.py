"""Replicas on sockets and journals."""

import asyncio
import functools
import json
from pathlib import Path
from typing import Any

import pytest

import causalcast
import chaos.replicas
from causalcast import datatypes
from causalcast.datatypes import BatchError, FormatError, HistoryError, Replica, TokenError, VersionError
from causalcast.model import EvictedError, GroupClosedError, NoRoomError, NotAMemberError, PayloadTooLargeError
from harness.ports import free_ports
from tests.datatypes.replicas import ANY_PORT, on_a_loop, replica


async def plain(*replicas: Replica) -> None:
    """Wait until neither timestamps nor a log are stored."""
    while any(row[0] in "~+" for one in replicas for row in one.group.state):
        await asyncio.sleep(0.02)


@on_a_loop
async def test_a_joiner_gets_the_values_and_one_that_was_away_catches_up(tmp_path: Path) -> None:
    async with replica("a") as a:
        a.text("t").append("ac")
        async with replica("b", a, journal=tmp_path / "b") as b:
            assert b.value == {"t": "ac"}
            b.text("t").insert(1, "b")
            address = b.group.address
        a.counter("n").increment(5)
        async with replica("b", a, address, journal=tmp_path / "b") as b, replica("c", a) as c:
            assert b["t"] == "abc"
            await b.replicated(3)
            assert c["t"] == "abc"
            b.text("t").append("d")
            await b.wait_for(a.token())
            await b.replicated(3)
            await plain(a, b, c)
            assert a.value == b.value == c.value == {"n": 5, "t": "abcd"}
            await b.leave()


@on_a_loop
async def test_a_batch_is_one_change_and_is_seen_whole() -> None:
    async with replica("a") as a, replica("b", a) as b:
        changes, sums = b.changes(), []
        b.subscribe(lambda _: sums.append(b["from"] + b["to"]))
        for amount in range(50):
            with a.batch():
                a.counter("from").decrement(amount)
                a.counter("to").increment(amount)
        await b.wait_for(a.token())
    assert sums == [0] * 50
    assert [(change.local, change.paths) async for change in changes] == [(False, (("from",), ("to",)))] * 50
    with pytest.raises(GroupClosedError):
        a["late"] = 1
    assert a.value == b.value


@on_a_loop
async def test_subscribers_may_write_or_fail_and_slow_readers_are_told(limits) -> None:
    limits(MAX_WAITING_CHANGES=2)
    async with replica("a") as a:
        heard, slow = [], a.changes()
        a.subscribe(lambda _: a["n"] < 3 and a.counter("n").increment())
        a.subscribe(lambda _: 1 / 0)
        unsubscribe = a.subscribe(lambda change: heard.append(change.dot.counter))
        a.counter("n").increment()
        unsubscribe()
        a.counter("n").increment()
        assert heard == [1, 2, 3]
        with pytest.raises(NoRoomError, match="not consumed"):
            await anext(slow)


@on_a_loop
async def test_a_batch_that_awaits_is_undone_before_another_task_sees_it() -> None:
    async with replica("a") as a:

        async def awaiting() -> None:
            with a.batch():
                a["half"] = 1
                await asyncio.sleep(0)

        async def other() -> dict[str, Any]:
            a["other"] = 1
            return a.value

        failed, seen = await asyncio.gather(awaiting(), other(), return_exceptions=True)
        assert isinstance(failed, BatchError)
        with pytest.raises(BatchError):
            await awaiting()
        with a.batch():
            started_inside = asyncio.create_task(other())
        assert seen == await started_inside == {"other": 1}


@on_a_loop
async def test_threads_go_through_submit() -> None:
    async with replica("a") as a:
        counter = a.counter("n")
        with pytest.raises(RuntimeError, match="submit"):
            await asyncio.to_thread(counter.increment)
        await asyncio.gather(*(asyncio.to_thread(lambda: a.submit(counter.increment).result()) for _ in range(20)))
        assert counter.value == 20


@on_a_loop
async def test_bad_calls_have_named_errors() -> None:
    with pytest.raises(RuntimeError, match="enter the replica"):
        replica("a").counter("n")
    with pytest.raises(TypeError, match="leave out apply"):
        replica("a", apply=print)
    async with replica("a", frame_limit=1 << 17) as a, replica("a") as stranger:
        with pytest.raises(PayloadTooLargeError):
            a.set("s").update(range(50_000))
        with pytest.raises(TokenError, match="belongs to group"):
            await a.wait_for(stranger.token())
        with pytest.raises(BatchError), a.batch():
            a.token()
        with pytest.raises(HistoryError, match="history="):
            a.clone(a.token())
        with pytest.raises(NotAMemberError):
            a.clone(without="typo")
        assert a.value == a.clone() == {}


@on_a_loop
async def test_a_callback_that_would_never_run_is_refused() -> None:
    async def awaiting(*_: object) -> None: ...

    callbacks: list[Any] = [awaiting, functools.partial(awaiting), "print"]

    async with replica("a") as a:
        for take in (a.subscribe, a.submit, lambda callback: replica("b", observe=callback)):
            for callback in callbacks:
                with pytest.raises(TypeError, match="not a plain function"):
                    take(callback)


@on_a_loop
async def test_a_write_without_room_is_refused_whole() -> None:
    async with replica("a", backlog_limit=1 << 22) as a, replica("b", a) as b:

        def flood() -> None:
            for _ in range(200):
                with a.batch():
                    a.counter("n").increment()
                    a["large"] = [a["n"], bytes(1 << 20)]

        with pytest.raises(NoRoomError, match="wait_for_room"):
            flood()
        with pytest.raises(TimeoutError, match="lacks batches of a"):
            await b.wait_for(a.token(), 0)
        await a.wait_for_room()
        a.counter("n").increment()
        await b.wait_for(a.token())
        assert a["n"] == b["n"] == b["large"][0] + 1


@on_a_loop
async def test_an_evicted_replica_says_so_and_comes_back_with_the_groups_values(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with replica("a", history=100) as a:
        async with replica("b", a, journal=tmp_path / "b") as b:
            b.text("t").append("first")
            await b.replicated(2)
            a.group.evict("b")
            b["lost"] = 1
            b["lost"] = 2
            with pytest.raises(EvictedError):
                await anext(b.changes())
            with pytest.raises(EvictedError):
                b.get("t")
            assert b.clone() == {"lost": 2, "t": "first"}
        a["meanwhile"] = 1
        async with replica("b", a, journal=tmp_path / "b") as b:
            b.text("t").append(" second")
            await b.replicated(2)
            assert a.value == b.value == {"meanwhile": 1, "t": "first second"}
            assert a.clone(without=["b"]) == {"meanwhile": 1}
            while not b.lost:
                await asyncio.sleep(0.01)
            assert [(each.certain, *each.writes) for each in b.lost] == [
                (True, (("lost",), "register", "set", (number,))) for number in (1, 2)
            ]
            kept = [json.loads(line) for line in (tmp_path / "b.lost.jsonl").read_text().splitlines()]
            assert [(each["id"], each["writes"][0]["arguments"]) for each in kept] == [
                (b.lost[0].id, [1]),
                (b.lost[1].id, [2]),
            ]
            await asyncio.sleep(0)  # the warning comes one turn of the event loop after the list
            assert caplog.text.count("its group lacks 2 batches that b wrote to 'lost'") == 1
            await b.leave()


@on_a_loop
async def test_a_stray_message_is_ignored_and_a_newer_batch_stops_the_replica(caplog: pytest.LogCaptureFixture) -> None:
    async with (
        replica("a") as a,
        causalcast.open("other", listen=ANY_PORT, join=a.group.address, apply=lambda _: None) as other,
    ):
        await other.replicated(other.send(b"hello"), 2)
        assert "FormatError" in caplog.text
        a["still"] = "works"
        await plain(a)
        other.send(b"\xc1DT\x03")
        with pytest.raises(VersionError, match="format version 3"):
            await anext(a.changes())
        await other.close(0)


@on_a_loop
async def test_the_state_of_another_application_is_refused() -> None:
    async with causalcast.open("other", listen=ANY_PORT, apply=lambda _: None) as other:
        other.state["key"] = b"value"
        with pytest.raises(FormatError, match="not written by a replica"):
            await datatypes.open("a", listen=ANY_PORT, join=other.address).__aenter__()


@pytest.mark.soak
def test_replicas_agree_after_kills_cuts_joins_and_evictions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(Path(__file__).resolve().parents[2])
    chaos.replicas.main(seconds=8, seed=3, out=tmp_path)  # exits with what is wrong


@on_a_loop
async def test_a_token_outlives_a_restart_but_not_a_new_run_under_the_same_names(tmp_path: Path) -> None:
    one, other = (f"127.0.0.1:{port}" for port in free_ports(2))

    def founder(name: str, run: int) -> Replica:
        listen, peers = (one, {"b": other}) if name == "a" else (other, {"a": one})
        return replica(name, listen=listen, peers=peers, journal=tmp_path / f"{name}{run}", history=10)

    async with founder("b", 1) as b, founder("a", 1) as a:
        a["x"] = 1
        token = a.token()
        await a.replicated(2)
    async with founder("b", 1) as b, founder("a", 1) as a:
        await asyncio.gather(a.wait_for(token), b.wait_for(token))
    async with founder("b", 2) as b, founder("a", 2) as a:
        waiting = asyncio.create_task(b.wait_for(token))
        with pytest.raises(TokenError, match="another run"):
            await a.wait_for(token)
        a["x"] = 2
        with pytest.raises(TokenError, match="another run"):
            await waiting
        with pytest.raises(TokenError, match="another run"):
            b.clone(token)


@pytest.mark.parametrize("option", ["durabilty", "interest"])
def test_an_option_that_open_does_not_take_is_refused(option):
    with pytest.raises(TypeError, match=f"unexpected keyword argument '{option}'"):
        datatypes.open("a", listen="127.0.0.1:0", **{option: "x"})
