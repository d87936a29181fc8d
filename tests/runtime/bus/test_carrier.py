"""The frames of services between real buses: under backpressure, across an eviction, and while a bus closes."""

import asyncio

import pytest

from causalcast import Bus, CallError, GapError, GroupClosedError, PayloadTooLargeError, Request
from causalcast.runtime.bus.services import direct, frames
from causalcast.testing import Cluster
from tests.runtime.contract.buses import SMALL_BOUNDS, now, start
from tests.runtime.contract.scene import Scene
from tests.runtime.contract.services import PRICE, outcome, respond
from tests.runtime.internals import group_of

TCB = "tcb-dynamic"
both_ways = pytest.mark.parametrize("stack", [TCB, "vcube-ps"], ids=["direct", "through the topic"])


@pytest.fixture
def play(tmp_path, limits, caplog):
    """Run a story of a few buses."""

    def run(story, stack=TCB, names="ab"):
        async def main():
            scene = Scene(stack, tmp_path, cluster.network, limits, caplog)
            try:
                buses = await start(scene, names)
                await asyncio.sleep(3)
                await story(scene, *buses)
            finally:
                for task in scene.tasks:
                    task.cancel()
                await asyncio.gather(*(bus.close(0) for bus in scene.groups.values()))

        with Cluster(1) as cluster:
            cluster.run(main(), 500)

    return run


async def ask(scene, caller, service, count=1, timeout=60):
    """Return the tasks of so many requests, and the requests once `service` has read them."""
    calls = [scene.spawn(outcome(caller, timeout=timeout)) for _ in range(count)]
    return calls, [await anext(service) for _ in calls]


async def evict(judge, bus):
    group_of(judge).evict(group_of(bus).identity)
    while bus.status().phase == "member":
        await asyncio.sleep(0.0001)


@both_ways
def test_a_slow_responder_in_the_callers_process_is_never_suspected_and_costs_no_broadcast(play, stack):
    async def story(scene, a, _):
        async with a.serve(PRICE) as service:
            await ask(scene, a, service)
            await asyncio.sleep(0.1)
            before = a.status().broadcasts
            await asyncio.sleep(10)
            calls, [request] = await ask(scene, a, service)
            await request.reply(b"12")
            assert (await calls[0], request.sender, a.status().broadcasts) == (b"12", "a", before)

    play(story, stack)


@both_ways
def test_a_responder_that_was_not_needed_for_a_while_gets_a_request_without_a_question(play, stack):
    async def story(scene, a, b):
        await respond(scene, b)
        assert await outcome(a) == b"b"
        await asyncio.sleep(10)
        before = a.status().broadcasts
        assert await outcome(a) == b"b"
        assert a.status().broadcasts - before == (stack != TCB)

    play(story, stack)


@pytest.mark.parametrize("responder", [0, 1], ids=["own process", "other process"])
def test_a_request_follows_the_burst_that_its_task_has_just_published(play, responder):
    async def story(scene, *buses):
        async def burst_and_request():
            for _ in range(5):
                await buses[0].publish("t", b"")
            await buses[0].request(PRICE, b"")

        async with buses[responder].serve(PRICE) as service:
            await ask(scene, buses[0], service)
            await service.add("t")
            scene.spawn(burst_and_request())
            assert [isinstance(await anext(service), Request) for _ in range(6)] == [False] * 5 + [True]

    play(story)


def test_a_caller_in_the_responders_process_gets_plain_bytes_as_any_other_does(play):
    class Payload(bytes):
        pass

    async def story(scene, a, _):
        async with a.serve(PRICE) as service:
            [call], [request] = await ask(scene, a, service)
            await request.reply(Payload(b"12"))
            assert (reply := await call, type(reply)) == (b"12", bytes)

    play(story)


def test_a_wrong_answer_is_refused_and_leaves_the_request_open(play):
    async def story(scene, a, b):
        async with b.serve(PRICE) as service:
            calls, [request, late] = await ask(scene, a, service, 2)
        limit = b.payload_limit - frames.FRAME_BYTES
        with pytest.raises(TypeError, match="a payload is bytes"):
            await request.reply(bytearray(1))
        with pytest.raises(PayloadTooLargeError, match=rf"{limit + 1:,}.*{limit:,}|{limit + 1}.*{limit}"):
            await request.fail("x" * (limit + 1))
        await request.reply(b"12")
        assert await calls[0] == b"12"
        await b.close()
        with pytest.raises(GroupClosedError):
            await late.reply(b"")
        with pytest.raises(GroupClosedError):
            await b.request(PRICE, b"")
        with pytest.raises(RuntimeError, match="enter the bus first"):
            await Bus("c", listen="c:7400").request(PRICE, b"tea")

    play(story)


# ---------------------------------------------------------------------- backpressure


@both_ways
def test_answers_wait_while_nothing_is_acknowledged_and_all_arrive_afterwards(play, stack, limits):
    limits(**SMALL_BOUNDS)
    reply = bytes(200_000)

    async def story(scene, a, b):
        async with b.serve(PRICE) as service:
            calls, requests = await ask(scene, a, service, 24)
            scene.network.stall("b", "a", 1)
            answers = [scene.spawn(request.reply(reply)) for request in requests]
            await asyncio.sleep(0.4)
            assert 0 < sum(answer.done() for answer in answers) < 16
            assert await asyncio.gather(*calls) == [reply] * 24

    play(story, stack)


@both_ways
def test_an_answer_that_waits_for_room_fails_when_its_bus_closes(play, stack, limits):
    limits(**SMALL_BOUNDS)

    async def story(scene, a, b):
        async with b.serve(PRICE) as service:
            _, requests = await ask(scene, a, service, 24)
            scene.network.cut("b", "a")
            answers = [scene.spawn(request.reply(bytes(200_000))) for request in requests]
            await asyncio.sleep(0.1)
            await b.close(0)
            async with asyncio.timeout(1):
                outcomes = await asyncio.gather(*answers, return_exceptions=True)
            assert {type(each) for each in outcomes} == {type(None), GroupClosedError}

    play(story, stack)


def test_a_task_that_answers_without_a_pause_yields_and_goes_on(play, limits):
    limits(direct, BUSY_S=-1, PARCEL_BYTES=1)

    async def story(scene, a, b):
        async with b.serve(PRICE) as service:
            calls, requests = await ask(scene, a, service, 6)
            turns = []
            for request in requests:
                asyncio.get_running_loop().call_soon(turns.append, None)
                await request.reply(b"%d" % len(turns))
            assert len(set(await asyncio.gather(*calls))) > 1

    play(story)


def test_a_request_gives_flush_nothing_to_wait_for(play):
    async def story(scene, a, b):
        await respond(scene, b)
        assert await outcome(a) == b"b"
        await a.publish("t", b"")
        await a.flush()
        scene.network.cut("b", "a")
        assert await outcome(a, timeout=0.1) is TimeoutError
        await a.flush(0.1)

    play(story, "vcube-ps")


# ---------------------------------------------------------------------- evictions


def test_a_request_and_an_answer_of_an_evicted_bus_wait_until_it_has_joined_again(play):
    async def story(scene, a, _, c):
        await respond(scene, a, topic="stock")
        assert await outcome(c, topic="stock") == b"a"
        async with c.serve(PRICE) as service:
            [call], [request] = await ask(scene, a, service)
            await evict(a, c)
            own_call = scene.spawn(outcome(c, timeout=60, topic="stock"))
            await request.reply(b"12")
            assert (c.status().rejoins, await call, await own_call) == (1, b"12", b"a")
            [call], [request] = await ask(scene, a, service)
            await request.reply(b"13")
            assert await call == b"13"

    play(story, names="abc")


def test_a_bus_that_cannot_join_again_sends_no_request_and_fails_the_waiting_answers_when_it_closes(play):
    async def story(scene, a, _, c):
        async with c.serve(PRICE) as service:
            _, [request] = await ask(scene, c, service)
            await evict(a, c)
            for other in "ab":
                scene.network.cut("c", other)
            await asyncio.sleep(0.1)
            answer = scene.spawn(request.reply(b"12"))
            assert await outcome(c, timeout=0.3) is CallError
            await c.close()
            with pytest.raises(GroupClosedError):
                await answer

    play(story, names="abc")


def test_a_service_that_was_evicted_gets_its_gap_before_the_next_request(play):
    async def story(scene, a, _, c):
        async with c.serve(PRICE) as service:
            await service.add("t")
            await ask(scene, a, service)
            await evict(a, c)
            await a.publish("t", b"lost")
            while not c.status().rejoins:
                await asyncio.sleep(0.01)
            with pytest.raises(GapError):
                await ask(scene, a, service)
            assert isinstance(await anext(service), Request)

    play(story, names="abc")


# ---------------------------------------------------------------------- closing


def test_a_bus_that_closes_ends_its_own_requests_and_hands_over_those_that_it_has_not_read(play):
    async def story(scene, a, b):
        async with a.serve("stock") as stock, b.serve(PRICE):
            own = scene.spawn(outcome(b, timeout=60, topic="stock"))
            unread = scene.spawn(outcome(a, timeout=60))
            await anext(stock)
            await asyncio.sleep(0.1)
            await b.close()
            async with asyncio.timeout(3):
                assert (await own, await unread) == (GroupClosedError, CallError)

    play(story)


@pytest.mark.parametrize(("stack", "timeout"), [(TCB, 0), (TCB, None), ("vcube-ps", None)])
def test_a_burst_of_answers_arrives_although_its_bus_closes_right_after_it(play, stack, timeout):
    async def story(scene, a, b):
        async with b.serve(PRICE) as service:
            calls, requests = await ask(scene, a, service, 5)
            for request in requests:
                await request.reply(b"12")
            began = now()
            await b.close(timeout)
        assert now() - began < 1
        assert await asyncio.gather(*calls) == [b"12"] * 5

    play(story, stack)


@pytest.mark.parametrize("is_owing", [False, True])
def test_a_close_in_an_outage_takes_its_timeout_whether_or_not_an_answer_is_under_way(play, is_owing):
    async def story(scene, a, b, _):
        async with b.serve(PRICE) as service:
            _, [request] = await ask(scene, a, service)
            await asyncio.sleep(2)
            for other in "ac":
                scene.network.cut("b", other)
            if is_owing:
                await request.reply(b"12")
            began = now()
            await b.close(1)
        assert now() - began == pytest.approx(1, abs=0.1)

    play(story, names="abc")


def test_a_frame_survives_its_encoding_and_anything_else_is_no_frame():
    frame = frames.Frame(frames.WITHDRAWAL, *[2**62] * 3, b"x" * 2**16, 0.1, 2**62)
    assert frames.decode(encoded := frames.encode(frame)) == frame
    assert len(encoded) <= len(frame.payload) + frames.FRAME_BYTES
    assert [frames.decode(each) for each in (b"", encoded[:-1], b"\x91\xa1x")] == [None] * 3
