"""Members of `tcb-dynamic` that come back with their journals: nothing is lost, repeated or numbered twice."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import causalcast
from causalcast import JoinError, MembershipChanged, NotAMemberError, UnsupportedByStackError
from causalcast.runtime.hosts.tcb.host import TCBHost
from causalcast.runtime.journal.inputs import Left
from causalcast.runtime.transport.address import Address
from harness.ports import free_address, free_port, free_ports
from tests.clock import until
from tests.effort import examples
from tests.runtime.cluster import run
from tests.runtime.crowd import Crowd, audited, churn, crowd, events
from tests.runtime.internals import (
    check_replay,
    decoder_of,
    flush_now,
    has_uncommitted_inputs,
    host_of,
    replace_decoder,
)


def test_one_that_was_killed_comes_back_as_who_it_was(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("abc", journals=tmp_path, trace=tmp_path / "trace") as members:
            incarnation = host_of(members.apps["c"].group).mesh.me.incarnation
            async with members.load("a", "b", "c"):
                await asyncio.sleep(0.1)
            before = members.apps["c"]
            async with members.load("a", "b"):
                await members.kill("c")
                await asyncio.sleep(0.1)
                after = await members.join("c")
                assert host_of(after.group).mesh.me.incarnation == incarnation
                async with members.load("c"):
                    await asyncio.sleep(0.1)
            await members.at_rest()
            taken = Counter(event.message.tag.dot for event in (*before.delivered, *after.delivered))
            assert max(taken.values()) == 1
            assert not any(news.joined for news in after.news)

    run(main())
    logs = audited(tmp_path / "trace")
    assert len(events(logs["c"], "join")) == len(events(logs["c"], "recover")) == 1


def test_a_peer_that_was_found_elsewhere_is_journaled_only_once_it_is_met(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("ab", journals=tmp_path) as members:
            mesh = host_of(members.apps["a"].group).mesh
            await members.kill("b")
            await until(lambda: not mesh.is_connected("b"))
            mesh.found_at("b", mesh.book.incarnation("b"), elsewhere := Address("127.0.0.1", *free_ports(1)))
            assert mesh.address_of("b") == elsewhere != mesh.book.address("b")
            check_replay(members.apps["a"], tmp_path)
            await members.join("b")
            await until(lambda: mesh.is_connected("b"))
            check_replay(members.apps["a"], tmp_path)

    run(main())


@pytest.mark.parametrize("seed", examples(gate=[0], full=[0, 2]))
def test_the_journal_says_where_a_member_is_whatever_happens_to_others(tmp_path: Path, seed: int, limits) -> None:
    limits(JOURNAL_INPUTS=60)  # so that there are snapshots
    limits(DROP_LINK_S=0.2)
    draw = random.Random(seed)

    async def check(members: Crowd) -> None:
        while True:
            await members.pause(0.05)
            check_replay(draw.choice(list(members.apps.values())), tmp_path)

    async def main() -> None:
        options = {"trace": tmp_path / "trace", "give_state": lambda: bytes(100_000), "take_state": lambda _: None}
        async with crowd("abcde", journals=tmp_path, frame_limit=65_536, **options) as members:
            tasks = [asyncio.create_task(members.speak_at_random(draw)), asyncio.create_task(check(members))]
            await churn(members, random.Random(seed), 30, ("join", "leave", "kill", "expel", "reset", "restart"))
            for task in tasks:
                assert not task.done(), task.result()
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await members.at_rest()
            for app in members.apps.values():
                check_replay(app, tmp_path)

    run(main())
    audited(tmp_path / "trace")


def test_a_snapshot_that_is_due_when_it_comes_back_knows_how_far_the_trace_is(tmp_path: Path, limits) -> None:
    async def main() -> None:
        async with crowd("ab", journals=tmp_path, trace=tmp_path / "trace") as members:
            for _ in range(10):
                await members.apps["a"].group.broadcast(bytes(1_000))
            await members.at_rest()
            limits(JOURNAL_INPUTS=1)
            for _ in range(2):
                await members.restart("b")
                await asyncio.sleep(0.05)

    run(main())
    rows = audited(tmp_path / "trace")["b"]
    assert [row["seq"] for row in rows] == list(range(1, len(rows) + 1))
    assert len(events(rows, "deliver")) == 10
    assert len(events(rows, "recover")) == 2


@pytest.mark.parametrize(("messages", "failing_frame"), [(4, 3), (20, 2)], ids=["single messages", "a span"])
def test_what_it_took_before_an_error_of_its_own_is_in_its_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, messages: int, failing_frame: int
) -> None:
    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        async with crowd("ab", journals=tmp_path) as members:
            a, b = (members.apps[name] for name in "ab")
            host = host_of(b.group)
            decode, come = decoder_of(host), 0

            def failing(body: bytes) -> Any:
                nonlocal come
                come += 1
                if come == failing_frame:
                    raise RuntimeError("no memory, say")
                return decode(body)

            replace_decoder(monkeypatch, host, failing)
            for number in range(messages):
                await a.group.broadcast(b"%d" % number)
            await until(lambda: come > failing_frame)
            check_replay(b, tmp_path)
            await members.at_rest()
            check_replay(b, tmp_path)
            assert [event.message.payload for event in b.delivered] == [b"%d" % number for number in range(messages)]

    errors: list[Any] = []
    run(main())
    assert len(errors) == 1


def test_one_that_closed_is_expected_back_and_gets_what_it_missed(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("ab", journals=tmp_path) as members:
            away = members.apps.pop("b")
            await away.group.close()
            group = members.apps["a"].group
            await group.broadcast(b"while b is away")
            await asyncio.sleep(0.1)
            assert group.members.names == ("a", "b")
            assert group.status().unstable == 1
            back = await members.join("b")
            await back.until_delivered(1)
            await members.at_rest()

    run(main())


def test_the_first_of_a_group_comes_back_too_and_lets_others_in(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("a", journals=tmp_path) as members:
            await members.restart("a")
            await members.join("b")
            await members.restart("a", join="127.0.0.1:1")  # which it has no use for
            await members.join("c", through="a")
            await members.apps["b"].group.broadcast(b"hello")
            await members.at_rest()

    run(main())


def test_all_of_a_group_can_be_down_at_once(tmp_path: Path) -> None:
    async def main() -> None:
        ports = {name: free_port() for name in "abc"}

        def at(name: str) -> dict[str, str]:
            return {"listen": f"127.0.0.1:{ports[name]}"}

        async with crowd("", journals=tmp_path, trace=tmp_path / "trace") as members:
            for name in "abc":
                await members.join(name, **at(name))
            async with members.load(*"abc"):
                await asyncio.sleep(0.1)
                for name in "abc":
                    await members.kill(name)
            for name in "cab":
                await members.join(name, **at(name))
            await members.apps["b"].group.broadcast(b"all are back")
            await members.at_rest()

    run(main())
    audited(tmp_path / "trace")


def test_one_that_was_evicted_while_it_was_down_learns_it_and_then_joins_afresh(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("abc", journals=tmp_path, trace=tmp_path / "trace") as members:
            await members.apps["c"].group.broadcast(b"last words")
            await members.kill("c")
            members.apps["a"].group.evict("c")
            for app in members.apps.values():
                await app.until_evicted("c")
            late = await members.join("c")
            await late.finished()
            assert late.group.evicted
            assert late.news[-1] == MembershipChanged(evicted=("c",))
            del members.apps["c"]
            await late.group.close()
            assert (await members.join("c")).group.identity.startswith("c+")
            assert (tmp_path / "c.journal.previous").exists()
            await members.join("d")
            await members.at_rest()

    run(main())
    logs = audited(tmp_path / "trace")
    assert (logs["c"][-1]["event"], logs["c"][-1]["peer"]) == ("evict", "c")


def test_one_that_has_left_for_good_joins_afresh(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("ab", journals=tmp_path) as members:
            await members.leave("b")
            await members.apps["a"].until(lambda _: members.apps["a"].news[-1].left == ("b",))
            again = await members.join("b", join=())  # its journal knows where the group is
            assert again.group.members.names == ("a", again.group.identity)
            assert again.group.identity != "b"

    run(main())


def test_one_that_was_killed_while_it_left_goes_on_leaving(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("abc", journals=tmp_path, trace=tmp_path / "trace") as members:
            leaver = members.apps["c"]
            host = host_of(leaver.group)
            host.perform(Left())
            flush_now(host.mesh)
            await members.kill("c")
            again = await members.join("c")
            with pytest.raises(NotAMemberError, match=r"is leaving|is out"):
                await again.group.broadcast(b"too late")
            await again.finished()
            assert not again.group.evicted
            assert again.news[-1] == MembershipChanged(left=("c",))
            del members.apps["c"]
            await again.group.close()
            await members.at_rest()

    run(main())
    assert audited(tmp_path / "trace")["c"][-1]["event"] == "leave"


def test_fixed_members_cannot_leave() -> None:
    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0", stack="tcb") as group:
            with pytest.raises(UnsupportedByStackError, match="`close` instead of leaving"):
                await group.leave()

    run(main())


class Stubborn:
    """A state that the application has taken over so often."""

    def __init__(self) -> None:
        self.taken: list[bytes] = []

    def take(self, state: bytes) -> None:
        self.taken.append(state)


async def begin_to_join(members: Crowd, name: str, until: Callable[[TCBHost], bool], **options: Any) -> None:
    """Have `name` begin to join, and kill it when `until` says so."""
    opened = members.member(name, **options)
    entering = asyncio.create_task(opened.__aenter__())
    async with asyncio.timeout(10):
        while host_of(opened) is None or not until(host_of(opened)):
            await asyncio.sleep(0)
    assert not entering.done()
    members.drop(opened)
    entering.cancel()
    await asyncio.gather(entering, return_exceptions=True)


@pytest.mark.parametrize("when", ["joining", "installed"])
def test_one_that_was_killed_while_it_joined_begins_afresh(tmp_path: Path, when: str) -> None:
    states = Stubborn()
    gives = {"give_state": lambda: b"x" * 300_000, "take_state": states.take}

    async def main() -> None:
        here = free_address()
        async with crowd("", journals=tmp_path, trace=tmp_path / "trace", frame_limit=65_536, **gives) as members:
            await members.join("a", listen=here)
            await members.join("b")
            await members.kill("a")  # which could welcome it
            through = members.apps["b"].group.address
            states.taken.clear()
            await begin_to_join(
                members,
                "c",
                lambda host: (
                    host.process.membership.state == when and not has_uncommitted_inputs(host.storage.recorder.journal)
                ),
                join=through,
            )
            await members.join("a", listen=here)
            late = await members.join("c")
            await until(lambda: late.group.members.names == ("a", "b", late.group.identity))
            assert states.taken[-1] == b"x" * 300_000
            count = len(states.taken)
            await members.restart("c")
            assert len(states.taken) == count
            await members.apps["a"].group.broadcast(b"hello")
            await members.at_rest()

    run(main())
    logs = audited(tmp_path / "trace")
    (rows,) = (rows for name, rows in logs.items() if causalcast.member_name(name) == "c")
    # Its first identity is evicted before or after the restart.
    assert [row["event"] for row in rows if row["event"] != "evict"][:2] == ["join", "recover"]


def test_one_that_was_met_before_a_snapshot_and_forgotten_is_met_again(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("a", journals=tmp_path) as members:
            here = free_address()
            a = members.apps["a"].group
            await begin_to_join(
                members, "b", lambda host: host.process.membership.state == "joining", join=a.address, listen=here
            )
            await until(lambda: not a.links())
            host_of(a).storage.recorder.checkpoint()
            await members.join("b", listen=here)
            await members.at_rest()
            check_replay(members.apps["a"], tmp_path)
            await members.restart("a")

    run(main())


def test_one_that_let_another_in_when_its_application_was_done_comes_back_and_waits_for_events(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("ab", journals=tmp_path, give_state=bytes, take_state=len) as members:
            app = members.apps["a"]
            await app.until(lambda _: bool(app.news))
            app.pause()
            await asyncio.wait([app.task])
            await members.apps["b"].group.broadcast(b"x")
            await until(lambda: app.group.untaken == 2)
            await anext(app.group)  # with which it is busy now
            joining = asyncio.create_task(members.join("c", through="a"))
            await until(lambda: bool(host_of(app.group).protocol.gauges.joiners))
            app.resume()
            await joining
            await app.until(lambda _: app.news[-1].joined == ("c",))
            again = await members.restart("a")
            assert not again.group.untaken
            await members.at_rest()

    run(main())


def test_a_join_that_failed_has_used_up_its_identity_unless_nobody_was_asked(tmp_path: Path) -> None:
    def fails(_: bytes) -> None:
        raise ValueError("no such thing")

    async def main() -> None:
        async with crowd("ab", journals=tmp_path, give_state=lambda: b"x", take_state=lambda _: None) as members:
            with pytest.raises(JoinError, match="Connection refused"):
                await members.join("c", join=free_address())
            await members.join("c")
            with pytest.raises(JoinError, match="it cannot load the state that it was given"):
                await members.join("d", take_state=fails)
            await members.apps["a"].until_evicted("d")
            assert members.apps["c"].group.identity == "c"
            assert (await members.join("d")).group.identity != "d"

    run(main())
