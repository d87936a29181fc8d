"""The ids of the fixed stack `tcb`, which `stack="TCB"` with `peers` selects, never return either."""

import asyncio

import pytest

import causalcast
from causalcast import Message
from causalcast.testing import Cluster
from tests.runtime.contract.scene import NAMES, Scene, next_message


class FixedScene(Scene):
    def open(self, name, **options):
        peers = {each: f"{each}:7400" for each in NAMES if each != name}
        journal = self.disks[name] / "journal" if options.pop("journal", False) else None
        self.disks[name].mkdir(exist_ok=True)
        options = {"stack": "TCB", "peers": peers, "journal": journal} | options
        self.groups[name] = causalcast.open(name, listen=f"{name}:7400", **options)
        return self.groups[name]

    async def close_all(self):
        await asyncio.gather(*(group.close() for group in self.groups.values()))
        self.groups.clear()


def play(story, folder):
    async def main():
        scene = FixedScene("tcb", folder, cluster.network, None, None)
        try:
            await story(scene)
        finally:
            await scene.close_all()

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


async def send(group, topic=""):
    return Message(b"", await group.broadcast(b"x", topic), topic).id


@pytest.mark.parametrize("topic", ["", "orders"])
@pytest.mark.parametrize("journal", [False, True])
def test_a_group_that_is_founded_anew_has_other_ids(journal, topic, tmp_path):
    async def story(scene):
        seen = set()
        for round_ in "12":
            scene.disks = {name: disk.with_name(name + round_) for name, disk in scene.disks.items()}
            sender, *others = await scene.start_all(journal=journal)
            assert sender.status().stack == "tcb"
            sent = await send(sender, topic)
            assert [(await next_message(each)).id for each in others] == [sent] * 2
            seen.add(sent)
            await scene.close_all()
        assert len(seen) == 2

    play(story, tmp_path)


@pytest.mark.parametrize("topic", ["", "orders"])
def test_a_member_that_never_met_the_sender_has_the_id_from_the_relay_and_keeps_it(topic, tmp_path):
    async def story(scene):
        scene.network.cut("r", "r.b")
        scene.network.cut("r.b", "r")
        sender, relay, consumer = await scene.start_all(journal=True, last={"redeliver": True})
        sent = await send(sender, topic)
        await next_message(relay)
        await scene.kill("r")
        assert (await next_message(consumer)).id == sent
        await consumer.commit()
        await scene.kill("r.b")
        for _ in range(2):
            consumer = await scene.start("r.b", journal=True, redeliver=True)
            assert (await next_message(consumer)).id == sent
            await consumer.close()

    play(story, tmp_path)


@pytest.mark.parametrize("has_sent", [False, True])
def test_a_sender_keeps_its_suffix_through_restarts_and_a_change_to_the_default_stack(has_sent, tmp_path):
    async def story(scene):
        sender, _, _ = await scene.start_all(journal=True)
        ids = [await send(sender)] if has_sent else []
        await asyncio.sleep(1)
        await scene.kill("r")
        sender = await scene.start("r", journal=True)
        ids += [await send(sender)] if has_sent else []
        await asyncio.sleep(1)
        await scene.close_all()
        sender, *others = await scene.start_all(journal=True, stack="tcb-dynamic")
        ids.append(await send(sender))
        for each in others:
            assert [(await next_message(each)).id for _ in ids] == ids
        scene.read(sender, *others)
        async with causalcast.open("late", listen="late:7400", join="r.a:7400") as joiner:
            ids.append(await send(sender))
            assert (await next_message(joiner)).id == ids[-1]
        (name,) = {each.partition(":")[0] for each in ids}
        assert name.startswith("r+")

    play(story, tmp_path)
