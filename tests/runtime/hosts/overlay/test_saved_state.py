"""`journal` with `merge` on an overlay. Random faults judge it in `tests/groups`."""

import asyncio
import itertools
from asyncio import sleep

import pytest

import causalcast
from causalcast import ApplyError, JournalError
from causalcast.runtime.journal.database import JournalFile
from tests.runtime.hosts.overlay.counters import counting, each_stack, lose_power, start, total
from tests.runtime.hosts.overlay.fleet import play


@each_stack
@pytest.mark.parametrize("order", list(itertools.permutations(("seed", "a", "b")))[::2], ids=" ".join)
def test_after_a_total_outage_the_group_has_what_any_member_had_saved(stack, order, disks):
    async def story(fleet):
        seed, a, b = peers = [await start(fleet, disks, name) for name in disks]
        for peer in peers:
            peer.send(b"k ")
        await sleep(1)
        fleet.network.divide({"a": 1, "b": 2})
        seed.send(b"k saved by time")
        await sleep(6)
        a.send(b"k committed")
        await a.do(a.group.commit())
        lose_power(fleet, seed, a)
        b.send(b"k saved at the close")
        await b.do(b.group.close(1))
        lose_power(fleet, b)
        fleet.apart()
        peers = []
        for name in order:
            peers.append(await start(fleet, disks, name, order[:1]))
            assert peers[-1].loaded >= 4
            peers[-1].send(b"k ")
        await sleep(30)
        assert [total(peer) for peer in peers] == [9] * 3
        lose_power(fleet, *peers)
        alone = await start(fleet, disks, "seed")
        await sleep(1)
        assert (alone.loaded, alone.gaps) == (9, [])

    play(story, stack)


def test_messages_that_were_not_applied_are_not_saved_as_counted(disks):
    async def story(fleet):
        seed, a = [await start(fleet, disks, name) for name in ("seed", "a")]
        # A save is under way, so that the last one begins after the closing member has received more.
        disks["seed"].hung = True
        await sleep(6)
        seed.send(b"k ")
        a.send(b"k ")
        closing = seed.do(seed.group.close())
        await sleep(1)
        disks["seed"].hung = False
        await closing
        await a.do(a.group.close())
        seed, a = [await start(fleet, disks, name) for name in ("seed", "a")]
        await sleep(20)
        assert (seed.loaded, total(seed), total(a)) == (1, 2, 2)

    play(story, "pc")


def test_a_restart_in_a_running_group_saves_only_what_differs(disks, monkeypatch):
    saved = []

    def replace(self, number, counts, rows, original=JournalFile.replace):
        saved.extend(rows[0])
        original(self, number, counts, rows)

    async def story(fleet):
        seed = await fleet.start("seed", with_options=counting)
        for number in range(50):
            seed.send(b"k%d " % number)
        a = await start(fleet, disks, "a")
        await a.do(a.group.close())
        seed.send(b"k7 ")
        monkeypatch.setattr(JournalFile, "replace", replace)
        a = await start(fleet, disks, "a")
        await sleep(20)
        assert (a.loaded, saved, a.gaps, seed.gaps) == (51, [f"k7 of {seed.group.identity}"], [], [])

    play(story, "cptcast")


def test_commit_reports_no_success_while_the_disk_is_full_hung_or_gone(disks):
    async def story(fleet):
        disk = disks["seed"]
        seed = await start(fleet, disks, "seed")
        disk.full = True
        for key in (b"k ", b"l "):
            seed.send(key)
            with pytest.raises(JournalError, match="full"):
                await seed.do(seed.group.commit())
        assert "full" in seed.group.status().obstacle
        disk.full = False
        disk.hung = True
        ended = asyncio.get_running_loop().create_future()
        assert not seed.process.call(lambda: seed.group.try_commit(ended.set_result))
        await sleep(60)
        assert not ended.done()
        disk.hung = False
        assert await ended
        assert not seed.group.status().obstacle
        lose_power(fleet, seed)
        seed = await start(fleet, disks, "seed")
        assert seed.loaded == 2
        (disk.folder / "journal").unlink()
        with pytest.raises(JournalError, match="deleted"):
            await seed.do(seed.group.commit())
        disk.hung = True
        await asyncio.wait_for(seed.do(seed.group.close()), 11)
        disk.hung = False
        await sleep(1)

    play(story, "pc")


def test_a_merge_that_raises_during_the_join_leaves_the_journal_as_it_was(disks):
    async def story(fleet):
        seed = await start(fleet, disks, "seed")
        seed.send(b"k ")
        a = await start(fleet, disks, "a")
        await a.do(a.group.close())
        for key in (b"j ", b"k ", b"l "):
            seed.send(key)
        with pytest.raises(ApplyError, match=r"journal.*KeyError"):
            await start(fleet, disks, "a", merge=lambda key, *_: {}[key])
        assert (await start(fleet, disks, "a", join=())).loaded == 1

    play(story, "pc")


@pytest.mark.parametrize(
    ("change", "options", "reason"),
    [
        (lambda data: data[: len(data) // 2], {}, "malformed|damaged"),
        (lambda data: data.replace(b"precious", b"previous"), {}, "checksum"),
        (lambda data: b"some notes\n" * 100, {}, "not a causalcast journal"),
        (lambda data: data[:63] + b"\x63" + data[64:], {}, "version 99"),
        (bytes, {"group": "other"}, "another member"),
    ],
    ids=["torn", "changed", "foreign", "newer", "of another group"],
)
def test_a_file_that_is_in_use_or_unfit_is_refused_and_kept(change, options, reason, disks):
    async def story(fleet):
        seed = await start(fleet, disks, "seed")
        seed.send(b"k precious")
        with pytest.raises(JournalError, match="has it open"):
            await start(fleet, disks, "seed", host="twin")
        await seed.do(seed.group.close())
        path = disks["seed"].folder / "journal"
        data = change(path.read_bytes())
        path.write_bytes(data)
        with pytest.raises(JournalError, match=reason):
            await start(fleet, disks, "seed", **options)
        assert path.read_bytes() == data

    play(story, "pc")


@pytest.mark.parametrize("option", ["redeliver", "pin_address"])
def test_options_that_need_a_log_of_messages_are_refused(option):
    with pytest.raises(ValueError, match=option):
        causalcast.open("a", listen="127.0.0.1:0", stack="pc", journal="j", apply=print, merge=max, **{option: True})
