"""Events that come again, programs that only send, and calls from elsewhere."""

import asyncio
import os
from pathlib import Path

import pytest
from msgspec.structs import astuple

import causalcast
from causalcast import Delivered, EvictedError, Group, JoinError, NoRoomError, Stable
from tests.clock import until
from tests.runtime.cluster import members, run
from tests.runtime.crowd import audited, crowd, events
from tests.runtime.internals import folded_spans


async def delivered(group: Group) -> Delivered:
    while not isinstance(event := await anext(group), Delivered):
        pass
    return event


@pytest.mark.parametrize("killed", [False, True])
def test_what_is_not_done_comes_again_in_order(tmp_path: Path, killed: bool) -> None:
    async def main() -> None:
        async with crowd("a", journals=tmp_path) as others:
            a = others.apps["a"].group
            async with others.member("b", join=a.address, redeliver=True) as b:
                tags = [a.send(b"%d" % number) for number in range(4)]
                taken = [await delivered(b) for _ in range(3)]
                b.done(taken[0])
                own = b.send(b"own")
                if killed:
                    others.drop(b)
            async with others.member("b", redeliver=True) as b:
                b.done()  # nothing was handed over yet
                assert await delivered(b) == Delivered(taken[1].message, again=True)
                b.done()
            async with others.member("b", redeliver=True) as b:
                rest = [await delivered(b) for _ in range(3)]
                assert [(e.message.tag, e.again) for e in rest] == [(tags[2], True), (own, True), (tags[3], False)]
                assert tags[2] < rest[1].message.tag
                b.done(rest[1])
                # As after a cancelled consumer: a new loop begins at what is not done.
                assert await delivered(aiter(b)) == Delivered(rest[2].message, again=True)
                a.evict("b")
                await until(lambda: b.evicted)
            async with others.member("b", redeliver=True) as b:
                assert (await delivered(b)).message.tag == tags[3]
                with pytest.raises(EvictedError):
                    await delivered(b)
                b.done()
            async with others.member("b", redeliver=True) as b:
                assert (await anext(b)) == causalcast.MembershipChanged(joined=(b.identity,))

    run(main())


def test_events_that_are_never_done_reach_a_bound(tmp_path: Path, limits) -> None:
    limits(UNDONE_EVENTS=1)

    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j", redeliver=True) as group:
            tag = group.send(b"x")
            with pytest.raises(NoRoomError, match=r"call group\.done"):
                await anext(group)
            group.done()
            assert await anext(group) == Stable(tag)

    run(main())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic"])
def test_a_program_that_only_sends_keeps_little_and_loses_no_event(tmp_path: Path, limits, stack: str) -> None:
    limits(QUEUED_EVENTS=40)

    async def main() -> None:
        async with members("ab", stack=stack, trace=tmp_path) as (a, b):
            tags = []
            for turn in range(4):
                tags += [await a.broadcast(b"x") for _ in range(100)]
                for _ in range(100):
                    await delivered(b)
                await until(lambda: not a.status().unstable)
                if turn == 1:
                    answer = await b.broadcast(b"an answer")
                assert a.untaken <= 102
            assert len(folded_spans(a)) <= 2
            got = [await anext(a) for _ in range(402)]
            assert got[200].message.tag == answer
            own = [event.tag for event in got if isinstance(event, Stable) and event.tag.origin == "a"]
            assert list(map(astuple, own)) == list(map(astuple, tags))
            while await anext(b) != Stable(answer):
                pass
            while b.untaken:
                await anext(b)

    run(main())
    assert len(events(audited(tmp_path)["a"], "stable")) == 401


def test_an_application_that_takes_nothing_is_named_in_its_log_and_to_joiners(
    limits, caplog: pytest.LogCaptureFixture
) -> None:
    limits(QUEUED_EVENTS=4, WATCH_S=0.01, STALL_WARNING_S=0.05, JOIN_S=0.4)

    async def main() -> None:
        state = {"give_state": bytes, "take_state": len}
        async with members("ab", stack=None, group="orders", **state) as (a, b):
            for _ in range(2):
                await a.broadcast(b"x")
            await until(lambda: "b: its queue has been full" in caplog.text and "with 4 events, mostly" in caplog.text)
            assert "(group orders)" in caplog.text
            with pytest.raises(JoinError, match="the application of b has consumed none of its 4 events"):
                await causalcast.open("c", listen="127.0.0.1:0", join=b.address, group="orders", **state).__aenter__()
            await a.close(0)  # b reads no more, and so acknowledges nothing

    run(main())


def test_a_contact_whose_application_is_slower_than_the_group_still_admits() -> None:
    async def main() -> None:
        counts = dict.fromkeys("ac", 0)

        async def work(group: Group) -> None:
            async for event in group:
                if isinstance(event, Delivered):
                    await asyncio.sleep(0.003)
                    counts["a"] += 1

        async def speak(group: Group) -> None:
            while True:
                group.send(b"x")
                group.send(b"x")
                await asyncio.sleep(0.002)

        async with (
            causalcast.open("a", listen="127.0.0.1:0", give_state=lambda: b"%d" % counts["a"]) as a,
            causalcast.open("b", listen="127.0.0.1:0", join=a.address, send_only=True) as b,
        ):
            tasks = [asyncio.create_task(work(a)), asyncio.create_task(speak(b))]
            await until(lambda: a.untaken > 50)
            take = lambda state: counts.update(c=int(state))  # noqa: E731
            async with causalcast.open("c", listen="127.0.0.1:0", join=a.address, take_state=take) as c:
                assert (await delivered(c)).message.tag.counter == counts["c"] + 1
                for task in tasks:
                    task.cancel()

    run(main())


def test_calls_from_another_loop_or_thread_are_refused() -> None:
    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0", apply=repr) as group:
            for call in (
                lambda: asyncio.run(group.broadcast(b"x")),
                lambda: asyncio.run(anext(group)),
                lambda: asyncio.run(group.close()),
                lambda: group.send(b"x"),
                lambda: group.state.update(a=b""),
                lambda: group.state.remove(["a"]),
            ):
                with pytest.raises(RuntimeError, match="event loop"):
                    await asyncio.to_thread(call)
            assert group.send(b"x").counter == 1

    run(main())


def test_a_send_is_refused_while_the_loop_stands_still() -> None:
    with asyncio.Runner() as runner:
        group = runner.run(causalcast.open("a", listen="127.0.0.1:0").__aenter__())
        for call in (lambda: group.send(b"x"), lambda: asyncio.run(group.broadcast(b"x"))):
            with pytest.raises(RuntimeError, match="event loop"):
                call()
        assert runner.run(group.broadcast(b"x")).counter == 1
        runner.run(group.close())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_send_from_a_forked_child_is_refused() -> None:
    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0") as group:
            if not (child := os.fork()):
                try:
                    group.send(b"x")
                except RuntimeError:
                    os._exit(0)
                finally:
                    os._exit(1)
            assert os.waitpid(child, 0)[1] == 0
            assert group.send(b"x").counter == 1

    run(main())


def test_close_takes_a_time_limit(limits) -> None:
    limits(LINGER_S=3_600)

    async def main() -> None:
        async with causalcast.open("b", listen="127.0.0.1:0", peers={"a": "127.0.0.1:1"}) as group:
            await group.broadcast(b"for one who never comes")
            await group.close(timeout=0.05)
            assert group.status().phase == "closed"

    run(main())
