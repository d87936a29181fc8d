"""A message's id is the same at all members and through restarts, and never returns."""

import asyncio
import pickle

from causalcast import Delivered, Message, Stable
from tests.runtime.contract.scene import NAMES, next_message, promise, until


def messages(events):
    return [event.message for event in events if isinstance(event, Delivered)]


async def send(scene, group):
    """Send one message, and return its id as the sender sees it."""
    (tag,) = await scene.send(group, [0])
    return Message(b"", tag, scene.topic).id


async def converse(scene, **options):
    """Start all, let each send a message, and return the ids, on which all agree."""
    groups = await scene.start_all(**options)
    events = scene.read(*groups)
    sent = [await send(scene, group) for group in groups]
    await until(lambda: all(len(messages(each)) == len(NAMES) - 1 for each in events))
    for own, each in zip(sent, events, strict=True):
        assert {own, *(message.id for message in messages(each))} == set(sent)
        assert {message.tag.origin for message in messages(each)} < set(NAMES)
        assert all(pickle.loads(pickle.dumps(message)).id == message.id for message in messages(each))
    return sent


@promise()
async def test_a_group_that_is_founded_anew_has_the_same_dots_and_other_ids(scene):
    first = await converse(scene)
    await asyncio.gather(*(group.close() for group in scene.groups.values()))
    second = await converse(scene)
    assert len({*first, *second}) == 2 * len(NAMES)


@promise("journal")
async def test_ids_do_not_return_although_all_restart_before_their_first_message(scene):
    seen = set()
    for round_ in "12":
        scene.disks = {name: disk.with_name(name + round_) for name, disk in scene.disks.items()}
        for group in await scene.start_all(journal=True):
            await group.close()
        seen.update(await converse(scene, journal=True))
        await asyncio.gather(*(group.close() for group in scene.groups.values()))
    assert len(seen) == 2 * len(NAMES)


@promise("journal")
async def test_an_event_that_comes_again_has_its_id_after_a_kill_and_after_a_close(scene):
    _, sender, consumer = await scene.start_all(journal=True, last={"redeliver": True})
    sent = await send(scene, sender)
    assert (await next_message(consumer)).id == sent
    await consumer.commit()
    await scene.kill("r.b")
    for _ in range(2):
        consumer = await scene.start("r.b", journal=True, redeliver=True)
        assert (await next_message(consumer)).id == sent
        await consumer.close()


@promise("journal", "join")
async def test_a_late_joiner_agrees_on_the_ids_of_a_sender_that_has_restarted_often(scene):
    await scene.start("r", send_only=True)
    sender_names = set()
    for _ in range(40):
        sender = await scene.start("r.a", journal=True, send_only=True)
        sender_names.add((await send(scene, sender)).partition(":")[0])
        await asyncio.sleep(0.2)
        await sender.close()
    sender = await scene.start("r.a", journal=True, send_only=True)
    joiner = await scene.start("r.b")
    if scene.topic:
        await joiner.topic(scene.topic).subscribe()
    sent = await send(scene, sender)
    assert (await next_message(joiner)).id == sent
    assert sender_names == {sent.partition(":")[0]}


@promise("stability", "journal")
async def test_a_stable_event_names_the_id_of_its_message_after_a_restart(scene):
    first, sender, consumer = await scene.start_all(journal=True)
    sent = await send(scene, sender)
    await next_message(consumer)
    await consumer.close()
    events, *_ = scene.read(await scene.start("r.b", journal=True), first, sender)
    await until(lambda: any(isinstance(event, Stable) for event in events))
    assert [Message(b"", event.tag, event.topic).id for event in events if isinstance(event, Stable)] == [sent]
