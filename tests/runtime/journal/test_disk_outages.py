"""While a member's disk is full or hangs, the member says so and confirms nothing. Afterwards it goes on."""

import asyncio
import contextlib
import errno
import logging
import os
import random

import pytest

import causalcast
from causalcast import Delivered, JournalError
from causalcast.runtime.envelope import BATCH, batch_body
from causalcast.runtime.hosts.recorder import FAILING_S
from causalcast.runtime.journal import volume
from causalcast.runtime.journal.journal import HUNG_S, SYNC_INTERVAL_S
from causalcast.testing import Cluster
from causalcast.virtual.disk import Disk
from causalcast.virtual.process import VirtualMachine, VirtualProcess
from tests.runtime.contract.scene import next_message
from tests.runtime.internals import host_of, send_envelope


class Pair:
    """The member `a`, whose journal is on a simulated disk, and its peer `b`, which is a bus unless `a` has `apply`."""

    def __init__(self, cluster, folder, log):
        self.cluster = cluster
        self.disk = Disk(folder, random.Random(1))
        self.machines = {"a": VirtualMachine("a", self.disk), "b": VirtualMachine("b", Disk(folder / "b", None))}
        self.log = log

    def write_at(self, file, data, offset):
        """Refuse every write while the disk is full, as a file system does that never overwrites in place."""
        if self.disk.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.pwrite(file, data, offset)

    def run(self, story, **options):
        async def main():
            loop = asyncio.get_running_loop()
            contexts = {name: VirtualProcess(machine).context() for name, machine in self.machines.items()}
            await loop.create_task(self._start_peer(options), context=contexts["b"])
            await loop.create_task(self._tell(story, options), context=contexts["a"])

        self.cluster.run(main())

    async def _start_peer(self, options):
        if "apply" in options:
            self.b = await causalcast.open("b", listen="b:7400", apply=repr).__aenter__()
        else:
            self.b = await causalcast.Bus("b", listen="b:7400", join=[]).__aenter__()

    async def _tell(self, story, options):
        self.a = await self.open(**options).__aenter__()
        try:
            await asyncio.sleep(1.5)
            await story()
        finally:
            self.disk.full = False
            self.disk.hung = False
            await self.a.close(0)
            await self.b.close(0)

    def open(self, **options):
        """Return `a`, which is alone if `options` have `peers`."""
        way_in = {} if "peers" in options else {"join": ["b:7400"]}
        return causalcast.open("a", listen="a:7400", journal=self.disk.folder / "j", **way_in, **options)

    async def publish(self, *payloads):
        send_envelope(self.b, "t", BATCH, len(payloads), batch_body(payloads))
        await asyncio.sleep(0.05)

    def levels(self, text):
        """Return the levels of the lines in the log that have `text`."""
        return [each.levelno for each in self.log.records if text in each.getMessage()]

    @property
    def is_connected(self):
        return self.a.links()[0].connected


@pytest.fixture
def pair(tmp_path, monkeypatch, caplog):
    with Cluster(1) as cluster:
        pair = Pair(cluster, tmp_path, caplog)
        monkeypatch.setattr(volume, "overwrites_in_place", lambda _: False)
        monkeypatch.setattr(volume, "write_at", pair.write_at)
        with contextlib.closing(pair.disk):
            yield pair


async def broadcast(group, events):
    with contextlib.suppress(JournalError):
        group.send(b"own")


async def take(group, events):
    await anext(group)


async def finish_batch(group, events):
    group.done(events.pop(0))


async def finish_publication(group, events):
    group.done(events.pop(2))


async def commit(group, events):
    group.done(events.pop(0))
    with contextlib.suppress(JournalError):
        await group.commit()


@pytest.mark.parametrize("step", [broadcast, take, finish_batch, finish_publication, commit])
def test_the_first_write_that_fails_is_reported_at_once_and_so_is_the_first_that_works(pair, step):
    async def story():
        group = pair.a
        await anext(group)
        for payloads in ([b"1"], [b"2"], [b"3", b"4", b"5"], [b"6"], [b"7"]):
            await pair.publish(*payloads)
        events = []
        while len(events) < 5:
            if isinstance(event := await anext(group), Delivered):
                events.append(event)
        if step is finish_publication:
            group.done(events[1])
        await asyncio.sleep(0.1)
        pair.disk.full = True
        await step(group, events)
        assert pair.levels("cannot be written") == [logging.ERROR]
        assert "free space on the disk" in group.status().obstacle
        await asyncio.sleep(FAILING_S / 4)
        assert pair.levels("can be written again") == []
        pair.disk.full = False
        await asyncio.sleep(FAILING_S / 2)
        await step(group, events)
        assert pair.levels("can be written again") == [logging.WARNING]
        assert group.status().obstacle == ""
        await asyncio.sleep(2 * FAILING_S)
        assert pair.levels("link to") == []

    pair.run(story, redeliver=True)


@pytest.mark.parametrize("options", [{}, {"apply": repr}], ids=["iterates", "applies"])
def test_a_member_whose_disk_stays_full_confirms_nothing_and_disconnects(pair, options):
    async def story():
        group = pair.a
        pair.disk.full = True
        await (pair.b.broadcast(b"1") if options else pair.publish(b"1"))
        await asyncio.sleep(0.05)
        with pytest.raises(JournalError):
            await group.commit()
        assert pair.is_connected
        await asyncio.sleep(2 * FAILING_S)
        assert not pair.is_connected
        assert pair.levels("cannot be written (No space left on device), so nothing is sent") == [logging.ERROR]
        pair.disk.full = False
        await asyncio.sleep(10)
        assert pair.is_connected
        assert (pair.levels("can be written again"), group.status().obstacle) == ([logging.WARNING], "")

    pair.run(story, **options)


def test_a_member_whose_disk_hangs_says_so_and_disconnects_until_the_sync_ends(pair):
    async def story():
        group = pair.a
        pair.disk.hung = True
        group.send(b"own")
        committing = asyncio.create_task(group.commit())
        await asyncio.sleep(HUNG_S + 1.1)
        assert pair.levels("a sync of the journal") == [logging.ERROR]
        assert "a sync does not end" in group.status().obstacle
        for _ in range(20):
            assert not pair.is_connected
            await asyncio.sleep(0.1)
        assert not committing.done()
        pair.disk.hung = False
        await committing
        await asyncio.sleep(10)
        assert pair.levels("the sync of the journal") == [logging.WARNING]
        assert (pair.is_connected, group.status().obstacle) == (True, "")

    pair.run(story, durability="every-message")


@pytest.mark.parametrize("fault", ["full", "hung"])
def test_an_own_message_waits_for_the_disk_and_a_message_of_another_member_does_not(pair, fault):
    options = {"redeliver": True, "echo": True, "durability": "interval"}

    async def story():
        await pair.publish(b"1")
        await pair.publish(b"2")
        await next_message(pair.a)
        await pair.a.close()
        group = pair.a = await pair.open(**options).__aenter__()
        await asyncio.sleep(0.1)
        for own in (b"first", b"second"):
            if fault == "hung":
                pair.disk.hung = True
            group.send(own)
            setattr(pair.disk, fault, True)
            if own == b"first":
                assert (await asyncio.wait_for(next_message(group), 0.1)).payload == b"1"
            reading = asyncio.create_task(next_message(group))
            await asyncio.sleep(0.5)
            assert not reading.done()
            setattr(pair.disk, fault, False)
            assert (await reading).payload == own

    pair.run(story, **options)


def test_a_broadcast_that_waits_for_the_disk_goes_on_as_soon_as_there_is_space(pair):
    async def story():
        group = pair.a
        pair.disk.full = True
        group.send(b"1")
        await asyncio.sleep(0.1)
        waiting = asyncio.create_task(group.broadcast(b"2"))
        await asyncio.sleep(0.1)
        assert not waiting.done()
        pair.disk.full = False
        while group.status().obstacle:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.01)
        assert waiting.result().counter == 2

    pair.run(story, peers={}, apply=repr)


def test_an_idle_member_reports_that_its_syncs_fail(pair):
    async def story():
        pair.a.send(b"1")
        pair.disk.failing_syncs = 10**6
        await asyncio.sleep(5)
        assert "Input/output error" in pair.a.status().obstacle
        pair.disk.failing_syncs = 0

    pair.run(story, peers={}, durability="interval")


@pytest.mark.parametrize("options", [{"stack": "vcube-ps"}, {"apply": repr}], ids=["iterates", "applies"])
def test_with_interval_a_commit_does_not_wait_for_the_disk_and_every_write_is_synced_soon(pair, options):
    async def story():
        group = pair.a
        syncs = []
        pair.disk.before_sync = lambda: syncs.append(True)
        for commits in (False, True):
            await asyncio.sleep(2 * SYNC_INTERVAL_S)
            syncs.clear()
            if "apply" in options:
                group.state["row"] = b"%d" % commits
            elif commits:
                await anext(group)
            else:
                group.subscribe("t")
            if commits:
                pair.disk.hung = True
                await asyncio.wait_for(group.commit(), 0.1)
                pair.disk.hung = False
            await asyncio.sleep(SYNC_INTERVAL_S + 0.1)
            assert syncs

    pair.run(story, peers={}, durability="interval", **options)


def test_a_joiner_has_the_state_of_its_group_in_its_files_when_its_start_returns(pair):
    async def story():
        await pair.a.leave()
        await pair.a.close()
        pair.disk.restore({})
        pair.b.state["row"] = b"1"
        pair.disk.mean_sync_s = 0.2
        pair.a = await pair.open(apply=repr).__aenter__()
        files = pair.disk.snapshot()
        await pair.a.close(0)
        pair.disk.restore(files)
        pair.a = await pair.open(apply=repr).__aenter__()
        assert dict(pair.a.state) == {"row": b"1"}

    pair.run(story, apply=repr)


def test_a_commit_that_works_again_wakes_the_broadcast_that_waits_for_the_disk(pair):
    async def story():
        group = pair.a
        pair.disk.full = True
        group.send(b"1")
        await asyncio.sleep(0.1)
        waiting = asyncio.create_task(group.broadcast(b"2"))
        await asyncio.sleep(0.1)
        assert not waiting.done()
        pair.disk.full = False
        while group.status().obstacle:
            await asyncio.sleep(0.003)
            with contextlib.suppress(JournalError):
                group.try_commit(bool)
        await asyncio.sleep(1e-6)
        assert waiting.result().counter == 2

    pair.run(story, peers={}, apply=repr, durability="interval")


def test_nothing_is_durable_and_no_frame_may_leave_while_a_sync_hangs(pair):
    async def story():
        host = host_of(pair.a)
        pair.disk.hung = True
        pair.a.send(b"1")
        waiting = asyncio.create_task(host.storage.recorder.durable())
        await asyncio.sleep(HUNG_S + 1.1)
        assert (waiting.done(), host.may_write()) == (False, False)
        pair.disk.hung = False
        await waiting
        assert host.may_write()

    pair.run(story, peers={}, durability="interval")
