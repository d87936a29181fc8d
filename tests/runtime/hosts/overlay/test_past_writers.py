"""The counts of past writers cost a join one copy, and a link or a save nothing."""

from asyncio import sleep

import msgspec
import pytest

from causalcast import Gap, JournalError
from causalcast.protocols.overlay.history.archive import CountArchive, StagedCounts
from causalcast.runtime.journal.database import JournalFile, owner_of
from harness.past_writers import MESSAGES, plant_past_writers
from tests.runtime.hosts.overlay.counters import counting, each_stack, lose_power, start, total
from tests.runtime.hosts.overlay.fleet import play

WRITERS = 10_000
COPY_BYTES = 39 * WRITERS
SMALL_FRAMES = {"frame_limit": 65_536, "compression": "never"}


def dormant(peer):
    return peer.group.status().tables["dormant"]


@each_stack
def test_a_joiner_gets_the_counts_once_and_a_new_link_not_at_all(stack):
    async def story(fleet):
        peers = [await fleet.start("seed", with_options=counting, **SMALL_FRAMES)]
        plant_past_writers(peers[0].group, WRITERS)
        for name in "ab":
            peers[-1].send(b"k ")
            await sleep(200)  # so that each member archives a writer at another time
            peers.append(await fleet.start(name, with_options=counting, **SMALL_FRAMES))
        for _ in range(12):
            fleet.apart("b")
            peers[1].send(b"k ")
            await sleep(1)
            fleet.apart()
            await sleep(120)
        assert [(total(peer), peer.gaps, dormant(peer)) for peer in peers] == [(14, [], WRITERS + 1)] * 3
        assert fleet.network.carried.total() < 3 * COPY_BYTES

    play(story, stack)


@each_stack
@pytest.mark.parametrize("writers", [(3, 3), (0, 2), (3000, 2000)], ids=str)
def test_sides_whose_past_writers_differ_merge_while_writes_go_on(stack, writers):
    async def story(fleet):
        peers = await fleet.begin(*"abc", with_options=counting, **SMALL_FRAMES)
        fleet.apart("b", "c")
        await sleep(5)
        for side, count, service in zip((peers[:2], peers[2:]), writers, ("near", "far"), strict=True):
            for peer in side:
                plant_past_writers(peer.group, count, service)
                if count:
                    peer.group.state[service] = b"%d " % count
        fleet.apart()
        for number in range(200):
            peers[number % 4].send(b"k ")
            await sleep(0.2)
        await sleep(5)
        assert [total(peer) for peer in peers] == [200 + sum(writers)] * 4
        assert [sum(gap.last == MESSAGES for gap in peer.gaps) for peer in peers[1:3]] == [*reversed(writers)]

    play(story, stack)


@each_stack
def test_a_large_gap_names_each_message_once_also_of_writers_that_wrote_again(stack):
    async def story(fleet):
        seed, near, far = await fleet.begin("near", "far", with_options=counting)
        near.send(b"k ")
        await sleep(1)
        fleet.apart("far")
        near.send(b"k ")
        seed.send(b"k ")
        await sleep(1300)
        for peer in (seed, near):
            plant_past_writers(peer.group, 1500)
        seed.send(b"k ")
        fleet.apart()
        await sleep(60)
        near.send(b"k ")
        await sleep(5)
        assert (total(far), len(far.gaps)) == (5, 1502)
        assert {Gap(near.group.identity, 2, 2), Gap(seed.group.identity, 1, 2)} < set(far.gaps)

    play(story, stack)


def test_staged_counts_take_effect_together_and_keep_what_has_changed_meanwhile():
    mine, theirs = CountArchive(), CountArchive()
    mine.assign([("behind", 2), ("ahead", 9)])
    theirs.assign((origin, 5) for origin in ("behind", "ahead", "new", "overtaken", "raised", "active"))
    staged = StagedCounts(mine)
    for number, data in theirs.buckets_unlike(mine.digests()):
        staged.add(number, data)
    assert (len(staged), staged.count("new"), staged.count("ahead"), mine.count("new")) == (5, 5, 0, 0)
    mine.assign([("overtaken", 7), ("raised", 3)])
    assert set(staged.commit(unreported=["active"])) == {Gap("behind", 3, 5), Gap("new", 1, 5), Gap("raised", 4, 5)}
    theirs.assign([("ahead", 9), ("overtaken", 7)])
    assert mine.summary(()) == theirs.summary(())


def test_the_counts_of_recent_writers_may_exceed_a_frame():
    async def story(fleet):
        seed, a = await fleet.begin("a", with_options=counting, **SMALL_FRAMES)
        fleet.apart("a")
        plant_past_writers(a.group, 1000, "x" * 60)
        fleet.apart()
        await sleep(20)
        assert seed.group.status().tables["origins"] == 1000
        b = await fleet.start("b", with_options=counting, **SMALL_FRAMES)
        b.send(b"k ")
        await sleep(1)
        assert total(a) == 1

    play(story, "cptcast")


def test_a_save_and_a_restart_cost_what_has_changed(disks, monkeypatch):
    written = []

    def replace(self, number, counts, rows, original=JournalFile.replace):
        written.append(len(counts) + sum(map(len, rows[0].values())))
        original(self, number, counts, rows)

    monkeypatch.setattr(JournalFile, "replace", replace)

    async def story(fleet):
        seed = await fleet.start("seed", with_options=counting, **SMALL_FRAMES)
        plant_past_writers(seed.group, WRITERS)
        for _ in range(3):
            a = await start(fleet, disks, "a", **SMALL_FRAMES)
            a.send(b"k ")
            await sleep(6)
            lose_power(fleet, a)
        assert written[0] >= COPY_BYTES > 100 * sum(written[1:]) > 0
        assert fleet.network.carried.total() < 1.5 * COPY_BYTES
        alone = await start(fleet, disks, "a", join=(), host="elsewhere", **SMALL_FRAMES)
        assert (alone.loaded, len(alone.group.state), dormant(alone)) == (3, 3, WRITERS)
        assert alone.group.status().tables["origins"] == 3

    play(story, "pc")


def test_a_journal_with_a_later_layout_of_its_counts_is_refused(disks):
    async def story(fleet):
        seed = await start(fleet, disks, "seed")
        await seed.do(seed.group.close())
        seed.process.call(lambda: rewrite(disks["seed"].folder / "journal"))
        with pytest.raises(JournalError, match="layout 3"):
            await start(fleet, disks, "seed")

    def rewrite(path):
        file = JournalFile(path, owner_of(path))
        file.replace(0, msgspec.msgpack.encode([3, {}]), [])
        file.close()

    play(story, "pc")
