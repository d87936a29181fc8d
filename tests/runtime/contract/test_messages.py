"""What `Group` and the systems' guides promise of sending, receiving and state."""

import asyncio
import contextlib
import random

import pytest

import causalcast
from causalcast import Stable
from causalcast.virtual.bottleneck import Bottleneck
from tests.runtime.contract.scene import got, named, next_message, promise, until


@promise()
async def test_each_other_member_gets_a_message_once_and_an_answer_after_its_question(scene):
    asker, answerer, listener = await scene.start_all()
    scene.network.latency_s["r", "r.b"] = 0.5
    own, heard = scene.read(asker, listener)
    for number in range(0, 10, 2):
        await scene.send(asker, [number])
        await scene.send(answerer, [int((await next_message(answerer)).payload) + 1])
        await until(lambda number=number: number + 1 in got(own))
    await asyncio.sleep(10)
    assert got(heard) == [*range(10)]
    assert got(own) == [1, 3, 5, 7, 9]
    assert (asker.status().broadcasts, asker.status().deliveries, asker.untaken) == (5, 5, 0)


@promise()
async def test_equal_payloads_are_two_messages_with_the_tags_that_their_sender_got(scene):
    sender, receiver, _ = await scene.start_all()
    tags = [sender.send(b"", scene.topic) for _ in range(2)]
    assert [tuple(tag.dot) for tag in tags] == [(sender.identity, 1), (sender.identity, 2)]
    for tag in tags:
        message = await next_message(receiver)
        assert (message.payload, message.tag.dot, message.topic) == (b"", tag.dot, scene.topic)
    assert sender.id == receiver.id


@promise()
async def test_the_largest_payload_arrives_and_a_wrong_one_is_refused_before_anything_is_sent(scene):
    sender, receiver, _ = await scene.start_all()
    with pytest.raises(causalcast.PayloadTooLargeError):
        await sender.broadcast(bytes(sender.payload_limit + 1), scene.topic)
    with pytest.raises(TypeError, match="encode it first"):
        await sender.broadcast("text", scene.topic)
    await sender.broadcast(bytes(sender.payload_limit), scene.topic)
    message = await next_message(receiver)
    assert (len(message.payload), message.tag.counter) == (sender.payload_limit, 1)


async def without_room(scene):
    """Return a sender that has used all its room on a dead line, and the events of a receiver."""
    scene.limits(RESEND_BYTES=2**16, UNCONFIRMED_BYTES=2**16, OWN_BYTES=2**17, RETAINED_BYTES=2**17)
    groups = await scene.start_all()
    heard, *_ = scene.read(*groups)
    sender = groups[-1]
    scene.silence(sender.name)
    sender.declare_backlog_full()  # TCB would move gigabytes to its disk first, and the others ignore this
    with pytest.raises(causalcast.NoRoomError, match="waits for"):  # noqa: PT012 - one of these has no room
        for _ in range(1000):
            sender.send(b"0".ljust(60_000), scene.topic)
    assert not sender.has_room
    assert sender.status().obstacle
    return sender, heard


@promise()
async def test_broadcasts_wait_in_the_order_of_their_calls_and_a_cancelled_one_sends_nothing(scene):
    sender, heard = await without_room(scene)
    with sender.beyond_room():
        sent = sender.send(b"0", scene.topic).counter
    calls = [scene.spawn(scene.send(sender, [number])) for number in (1, 2, 3, 4)]
    room = scene.spawn(sender.wait_for_room())
    await asyncio.sleep(0.1)
    assert not any(call.done() for call in (*calls, room))
    calls[1].cancel()
    scene.network.mend_all()
    sender.declare_backlog_full(full=False)
    await room
    await until(lambda: 4 in got(heard))
    assert got(heard) == [0] * sent + [1, 3, 4]


@promise()
async def test_a_broadcast_that_waits_is_told_when_its_group_closes(scene):
    sender, _ = await without_room(scene)
    call = scene.spawn(scene.send(sender, [1]))
    await asyncio.sleep(0.1)
    with contextlib.suppress(causalcast.LastHolderError):
        await sender.close(1)
    with pytest.raises(causalcast.GroupClosedError, match="nothing was sent"):
        await call


@promise()
async def test_both_sides_of_a_partition_go_on_and_then_get_what_they_have_missed(scene):
    groups = await scene.start_all()
    first, second, apart = scene.read(*groups)
    scene.network.divide({"r.b": 1})
    await scene.send(groups[0], range(5))
    await scene.send(groups[2], range(5, 10))
    await asyncio.sleep(30)
    assert got(second) == [*range(5)]
    assert groups[0].reachable() == groups[0].connected() == ["r.a"]
    scene.heal()
    await asyncio.sleep(30)
    assert (got(first), got(second), got(apart)) == ([*range(5, 10)], [*range(10)], [*range(5)])
    assert named(apart, "missed") == []


@promise()
async def test_a_message_that_takes_minutes_on_a_slow_line_is_never_begun_again(scene):
    groups = await scene.start_all(compression="always")
    *_, heard = scene.read(*groups)
    line = Bottleneck(scene.network.loop, 5000)
    scene.network.bottlenecks |= {("r", "r.b"): line, ("r.a", "r.b"): line}
    payload = random.randbytes(400_000)
    await groups[0].broadcast(payload, scene.topic)
    await until(lambda: groups[2].status().deliveries, 300)
    assert [event.message.payload for event in heard if isinstance(event, causalcast.Delivered)] == [payload]
    assert "is down" not in scene.log.text
    assert max(scene.network.carried.values()) < 1.1 * len(payload)


@promise()
async def test_what_a_crashed_sender_has_given_to_one_member_reaches_all(scene):
    root, other, sender = await scene.start_all()
    first, second = scene.read(root, other)
    scene.network.cut("r.b", "r.a")
    await scene.send(sender, [1])
    await until(lambda: got(first))
    await scene.kill("r.b")
    await until(lambda: got(second) == [1])


@promise()
async def test_a_member_that_only_sends_holds_nobody_up(scene):
    scene.limits(QUEUED_EVENTS=16)
    root, other, sender = await scene.start_all(last={"send_only": True})
    heard, _ = scene.read(root, other)
    await scene.send(root, range(100))
    await asyncio.sleep(15)
    await scene.send(sender, [1])
    await until(lambda: got(heard) == [1] and not sender.untaken)
    assert not sender.status().full_queue


@promise()
async def test_the_status_and_the_log_name_a_queue_that_stays_full_and_what_fills_it(scene):
    scene.limits(QUEUED_EVENTS=16)
    sender, other, stuck = await scene.start_all()
    scene.read(sender, other)
    await scene.send(sender, range(40))
    await asyncio.sleep(13)
    what = "mostly messages of the topic 't'" if scene.topic else "mostly broadcasts"
    assert what in stuck.status().full_queue
    assert [line[:4] for line in scene.log.messages if "has been full" in line and what in line] == ["r.b:"]
    (heard,) = scene.read(stuck)
    await until(lambda: got(heard) == [*range(40)] and not stuck.status().full_queue)


@promise("tags")
async def test_a_tag_follows_exactly_what_its_sender_had_consumed(scene):
    asker, answerer, _ = await scene.start_all()
    taken, untaken = await scene.send(asker, [1, 2])
    await asyncio.sleep(1)
    await next_message(answerer)
    (answer,) = await scene.send(answerer, [3])
    assert taken < untaken
    assert taken < answer
    assert answer.concurrent_with(untaken)


@promise("stability")
async def test_a_message_is_stable_everywhere_once_all_have_consumed_it(scene):
    *early, late = await scene.start_all()
    lists = scene.read(*early)
    (tag,) = await scene.send(early[0], [1])
    await asyncio.sleep(5)
    assert not any(Stable(tag) in events for events in lists)
    lists += scene.read(late)
    await until(lambda: all(Stable(tag) in events for events in lists))


@promise("replicated", "journal")
async def test_replicated_and_stored_wait_for_members_that_have_consumed_the_message(scene):
    sender, other, _ = await scene.start_all(journal=True)
    (tag,) = await scene.send(sender, [1])
    two, three = (scene.spawn(sender.replicated(tag, count)) for count in (2, 3))
    await asyncio.sleep(2)
    assert (two.done(), sender.holders(tag)) == (False, 1)
    await next_message(other)
    await two
    await sender.stored(tag, lambda names: names == {"r", "r.a"})
    await sender.close()
    with pytest.raises(causalcast.GroupClosedError):
        await three


@promise("calls")
async def test_a_call_returns_the_handlers_reply_or_raises(scene):
    async def echo(caller, request):
        return caller.encode() + request

    caller, callee, _ = await scene.start_all()
    callee.answer_calls(echo)
    assert await caller.call("r.a", b"!") == b"r!"
    await scene.kill("r.a")
    with pytest.raises(causalcast.CallError):
        await caller.call("r.a", b"!")


@promise("multicast")
async def test_a_multicast_reaches_the_holders_and_the_last_of_these_cannot_drop_the_topic(scene):
    sender, holder, other = await scene.start_all()
    _, held, skipped = scene.read(sender, holder, other)
    await holder.hold("x")
    await sender.multicast(b"1", "x")
    await asyncio.sleep(2)
    assert (got(held), got(skipped), holder.held, other.holdings) == ([1], [], {"x"}, {"x": ("r.a",)})
    assert any(isinstance(event, causalcast.Skipped) for event in skipped)
    with pytest.raises(causalcast.LastHolderError):
        await holder.drop("x")


@promise("link-health")
async def test_link_health_tells_a_dead_link_from_an_idle_one(scene):
    root, *_ = await scene.start_all()
    scene.silence("r.b")
    await until(lambda: [root.link_health(name).is_silent for name in ("r.a", "r.b")] == [False, True], 10)


async def check_state(scene, **options):
    async def start(name):
        def apply(message):
            state = scene.groups[name].state
            state[message.tag.origin] = b"%d" % (int(state.get(message.tag.origin, b"0")) + int(message.payload))

        return await scene.start(name, apply=apply, **options)

    root = await start("r")
    await scene.send(root, [1, 2])
    assert [*root.state.values()] == [b"3"]
    joiner = await start("r.a")
    assert dict(joiner.state) == dict(root.state)
    scene.network.divide({"r": 1})
    for group in (root, joiner):
        await scene.send(group, [4])
    await asyncio.sleep(20)
    scene.heal()
    await until(lambda: dict(root.state) == dict(joiner.state) == {root.identity: b"7", joiner.identity: b"4"})
    for _ in range(2):
        with pytest.raises(causalcast.ApplyError):
            await joiner.broadcast(b"no number")


@promise("state")
async def test_a_state_has_each_message_once_is_copied_to_joiners_and_stops_at_an_exception(scene):
    await check_state(scene)


@promise("merge")
async def test_so_does_a_state_that_merges(scene):
    await check_state(scene, merge=lambda _, *values: max(values, key=int))
