"""No path by which a site drops the keys of a place loses their last copy."""

import asyncio
import errno
import shutil
from itertools import permutations
from pathlib import Path

import pytest

from causalcast.cli.store.migration import open_file, read_state
from causalcast.daemon.health import why_not_ready
from causalcast.store.data.operations import Place
from causalcast.store.engine.places import custody, moving
from causalcast.store.engine.places.claims import best_of
from causalcast.store.migration.sources import KeySelection
from causalcast.store.rdb.reading import read_file
from causalcast.store.server.recovery import kept_copies
from tests import clock, compat
from tests.store.server.nearby import run
from tests.store.server.placed import THREE, placed, whole

pytestmark = pytest.mark.usefixtures("no_defects")

ONLY_PARIS = [Place(b"eu:*", ("paris",))]
EVERY_KIND = (
    "SET eu:text a EX 9000", "INCR eu:counter", "RPUSH eu:list a b", "SADD eu:set a", "ZADD eu:sorted 1 a",
    "HSET eu:hash f v g w", "HEXPIRE eu:hash 9000 FIELDS 1 f", "XADD eu:stream 1-1 f v", "XGROUP CREATE eu:stream g 0",
    "XREADGROUP GROUP g c STREAMS eu:stream >", f"SADD eu:large {' '.join(map(str, range(600)))}", "PFADD eu:hll a",
    "SELECT 3", "SET eu:other 1", "SELECT 0",
)  # fmt: skip
READS = (
    "MGET eu:text eu:counter", "PEXPIRETIME eu:text", "LRANGE eu:list 0 -1", "SMEMBERS eu:set", "ZSCORE eu:sorted a",
    "HPEXPIRETIME eu:hash FIELDS 2 f g", "XPENDING eu:stream g", "SCARD eu:large", "PFCOUNT eu:hll",
    "SELECT 3", "GET eu:other", "SELECT 0",
)  # fmt: skip


def files(sites):
    return sorted(sites.folder.glob("*.kept-*"))


def keys_in(path):
    return {entry.key: entry.value.content for entry in read_file(path.read_bytes())}


async def rejoined(sites, *names):
    """Wait until these sites are back under new identities, and all places have their listed holders."""
    await clock.until(lambda: all(sites.servers[x].ready and sites.engine(x).replica.identity != x for x in names), 100)
    await whole(sites)


async def evict(sites, at, *names):
    line = await sites.dial(at)
    for name in names:
        assert (await line(f"CAUSAL EVICT {name} FORCE")).startswith(("OK", "PENDING"))
    await clock.until(lambda: not set(names) & set(sites.engine(at).sites.others()))


def test_one_restored_disk_makes_both_holders_give_way_and_they_give_the_place_back(tmp_path):
    async def scenario(sites, paris, _london, tokyo):
        await paris.pipeline(*EVERY_KIND, "WAIT 1 0")
        before = await tokyo.pipeline(*READS)
        await sites.stop("london")
        restore = await sites.snapshot("paris")
        await paris.pipeline("SET later 1", "WAIT 1 0")
        await sites.kill("paris")
        await sites.stop("tokyo")
        restore()
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        await (await sites.dial("paris")).pipeline("SET again 1", "WAIT 1 0")
        await sites.start("tokyo")
        await rejoined(sites, "paris", "london")
        await clock.until(lambda: not files(sites))
        for name in ("paris", "london"):  # the keys are in the journals, and take writes as any others do
            await sites.kill(name)
            await sites.start(name)
            assert await (await sites.dial(name)).pipeline(*READS) == before
        paris, london = await sites.dial("paris"), await sites.dial("london")
        await asyncio.gather(*(each.pipeline(*EVERY_KIND, "WAIT 1 0") for each in (paris, london)))
        assert await paris("CAUSAL DIGEST eu:*") == await london("CAUSAL DIGEST eu:*")
        assert await paris.pipeline("GET eu:counter", "LLEN eu:list") == ["3", 6]

    placed(tmp_path, scenario)


@pytest.mark.parametrize("journal", [True, False])
def test_an_evicted_last_holder_gives_back_all_that_it_has_acknowledged_and_a_replay_adds_nothing(tmp_path, journal):
    holder = "paris"

    async def scenario(sites):
        await sites.start(holder, journal=journal)
        await whole(sites)
        line = await sites.dial(holder)
        await line("INCR eu:a")
        with sites.apart(holder):
            assert await line.pipeline("INCR eu:a", "INCR all") == [2, 1]
            await evict(sites, "tokyo", holder)
        await rejoined(sites, holder)
        await clock.until(lambda: not files(sites) and (tmp_path / f"{holder}.lost").exists())
        line = await sites.dial(holder)
        await line("CAUSAL LOST REPLAY UNPROVEN")
        assert await line.pipeline("GET eu:a", "GET all") == ["2", "1"]

    run(tmp_path, scenario, ["tokyo"], places=ONLY_PARIS)


def test_a_replay_adds_nothing_from_the_moment_at_which_the_keys_are_back(tmp_path, limits):
    limits(moving, REVIEW_S=3600)

    async def scenario(sites, paris, tokyo):
        with sites.apart("paris"):
            await paris("INCR eu:a")
            await evict(sites, "tokyo", "paris")
        await tokyo.until("GET eu:a", "1")
        await clock.until((tmp_path / "paris.lost").exists)
        assert files(sites)
        line = await sites.dial("paris")
        await line("CAUSAL LOST REPLAY UNPROVEN")
        assert await line("GET eu:a") == "1"

    placed(tmp_path, scenario, ("paris", "tokyo"), ONLY_PARIS)


def test_a_former_holder_keeps_its_copy_until_it_holds_the_place_again(tmp_path):
    async def scenario(sites, paris, _london, _tokyo):
        await paris.pipeline("SET eu:a 1", "WAIT 1 0")
        await sites.kill("paris")
        await evict(sites, "tokyo", "paris")
        await sites.kill("london")
        await sites.start("paris")
        await asyncio.sleep(custody.RETURN_S + 1)
        assert [keys_in(each) for each in files(sites)] == [{b"eu:a": b"1"}]
        assert why_not_ready(sites.servers["paris"].status())
        assert "may have the last copy" in await (await sites.dial("paris"))("CAUSAL LEAVE")
        await sites.stop("paris")  # the copy outlasts a restart, and a further life
        await evict(sites, "tokyo", *sites.engine("tokyo").sites.others())
        await sites.start("paris")
        await (await sites.dial("tokyo")).until("GET eu:a", "1")
        await clock.until(lambda: not files(sites))

    placed(tmp_path, scenario)


def test_of_two_copies_that_differ_the_later_is_given_back_and_the_other_is_left_to_the_operator(tmp_path, caplog):
    async def scenario(sites, paris, london, _tokyo):
        await paris.pipeline("SET eu:a old", "WAIT 1 0")
        await sites.kill("paris")
        await london.pipeline(*["SET eu:a new", "SET all 1"] * 20)
        await sites.kill("london")
        await evict(sites, "tokyo", "paris", "london")
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        await rejoined(sites, "paris", "london")
        assert await (await sites.dial("paris"))("GET eu:a") == "new"
        await clock.until(lambda: len(files(sites)) == 1 and f"{files(sites)[0]} has keys that" in caplog.text)
        assert keys_in(files(sites)[0]) == {b"eu:a": b"old"}
        assert sites.servers["paris"].figures()["places_in_conflict"] == 1
        files(sites)[0].unlink()
        await clock.until(lambda: not sites.servers["paris"].figures()["places_in_conflict"])

    placed(tmp_path, scenario)


@pytest.mark.parametrize(("stale", "fresh"), [("paris", "london"), ("london", "paris")])
def test_a_copy_does_not_win_because_its_site_ended_an_epoch_first(tmp_path, stale, fresh):
    def epoch(sites, name):
        return sites.engine(name).replica.timeline.epoch

    async def scenario(sites, *_):
        stale_line, fresh_line = await sites.dial(stale), await sites.dial(fresh)
        await stale_line.pipeline("SET eu:a old", "WAIT 1 0")
        while epoch(sites, stale) <= max(epoch(sites, fresh), epoch(sites, "tokyo")):
            await stale_line("INCR all")
            await asyncio.sleep(0.007)
        with sites.apart(stale):
            await stale_line("SET all 0")  # the journal then has the epoch
            await sites.kill(stale)
            await fresh_line.pipeline(*["SET eu:a new", "SET all 1"] * 40)
            await sites.kill(fresh)
        await evict(sites, "tokyo", "paris", "london")
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        await rejoined(sites, "paris", "london")
        assert await (await sites.dial("tokyo"))("GET eu:a") == "new"

    placed(tmp_path, scenario)


def test_a_copy_does_not_win_by_the_writes_of_a_site_that_the_store_went_on_without(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        with sites.apart("paris"):
            await paris.pipeline(*["SET eu:a apart", "SET all 1"] * 200)
            await sites.kill("paris")
            await evict(sites, "tokyo", "paris")  # before the link heals, which would deliver those writes
        await london("SET eu:a new")
        await asyncio.sleep(3)
        await sites.kill("london")
        await evict(sites, "tokyo", "london")
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        await rejoined(sites, "paris", "london")
        assert await tokyo("GET eu:a") == "new"

    placed(tmp_path, scenario)


def test_all_sites_choose_the_same_copy_although_pairs_of_copies_form_a_cycle():
    ages = {"a": (10, 100), "b": (11, 50), "c": (12, 10)}
    assert [best_of({name: ages[name] for name in pair}) for pair in ("ab", "bc", "ca")] == ["a", "b", "c"]
    assert {best_of(dict(order)) for order in permutations(ages.items())} == {"b"}
    assert {best_of(dict.fromkeys(order, (3, 7))) for order in permutations(ages)} == {"c"}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("change", ["eu:* tokyo", 'eu:* ""', "eu:a* tokyo"])
def test_a_place_that_was_begun_anew_is_no_reason_to_drop_a_copy(tmp_path, change):
    async def scenario(sites, paris, tokyo):
        await paris.pipeline("SET eu:a 1", "SET eu:b 1")
        await sites.kill("paris")
        await evict(sites, "tokyo", "paris")
        assert await tokyo.pipeline(f"CAUSAL PLACE {change}", "SET eu:a 2") == ["OK", "OK"]
        await sites.start("paris")
        await asyncio.sleep(5)
        assert [keys_in(each) for each in files(sites)] == [{b"eu:a": b"1", b"eu:b": b"1"}]
        assert sites.servers["paris"].figures()["places_in_conflict"] == 1
        assert await tokyo("GET eu:a") == "2"

    placed(tmp_path, scenario, ("paris", "tokyo"), ONLY_PARIS)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("places", [(), ONLY_PARIS])
def test_a_giver_keeps_the_keys_if_their_new_holder_is_lost_as_the_change_ends(tmp_path, places):
    async def scenario(sites, paris, _london, tokyo):
        await paris.pipeline("SET eu:a 1", "WAIT 2 500")
        paris.send("CAUSAL PLACE eu:* london")
        table = sites.engine("paris").places.directory
        while not any(each.sites == ("london",) for each in table.table.places):
            await asyncio.sleep(0.01)
        await sites.kill("london")
        sites.wipe("london")
        await clock.until(lambda: files(sites))
        await sites.start("london")
        await tokyo.until("GET eu:a", "1")
        await clock.until(lambda: not files(sites))
        assert [sites.engine(name).replica.keyspace.size > 0 for name in THREE] == [False, True, False]

    placed(tmp_path, scenario, places=places)


def test_an_operator_gives_a_kept_copy_to_other_sites_if_no_listed_one_comes_back(tmp_path):
    async def scenario(sites, paris, _london, tokyo):
        await paris("SET eu:a 1")
        paris.send("CAUSAL PLACE eu:* london")
        while sites.engine("paris").places.directory.table.places[0].sites != ("london",):
            await asyncio.sleep(0.01)
        await sites.kill("london")
        await evict(sites, "tokyo", "london")
        assert [await paris.read(), await paris("CAUSAL PLACE eu:* tokyo")] == ["OK", "OK"]
        assert await tokyo("GET eu:a") == "1"

    placed(tmp_path, scenario, places=ONLY_PARIS)


def test_a_copy_of_version_1_is_read(tmp_path):
    shutil.copy(Path(compat.__file__).with_name("kept-1.rdb"), tmp_path / "journal.kept-0.rdb")
    copies = kept_copies.KeptCopies(tmp_path / "journal", read_state)
    ((file, label),) = copies.labels().items()
    assert (label.claim.pattern, len(label.digest)) == (b"eu:*", 20)
    assert [(entry.key, entry.value.content) for entry in copies.entries(file)] == [(b"eu:a", b"1")]


def test_a_damaged_copy_is_reported_and_gives_back_nothing(tmp_path):
    async def scenario(sites, paris, _london, tokyo):
        await paris.pipeline("SET eu:a intact", "WAIT 1 0")
        await sites.kill("paris")
        await evict(sites, "tokyo", "paris")
        await sites.kill("london")
        await sites.start("paris")
        (file,) = files(sites)
        file.write_bytes(file.read_bytes().replace(b"intact", b"broken"))
        await evict(sites, "tokyo", "london")
        await clock.until(lambda: sites.servers["paris"].figures()["places_in_conflict"])
        await clock.until(lambda: not sites.engine("paris").replica.keyspace.size)
        assert (await tokyo("GET eu:a")).startswith("-PLACEDOWN")

    placed(tmp_path, scenario)


def test_a_site_that_cannot_write_its_copy_keeps_its_journal(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    async def scenario(sites, paris, tokyo):
        await paris("SET eu:a 1")
        with monkeypatch.context() as patch:
            patch.setattr(kept_copies, "publish", full)
            await evict(sites, "tokyo", "paris")
            with pytest.raises(Exception, match=r"cannot keep the keys of 'eu:\*' .* No space left"):
                await sites.tasks["paris"]
        await sites.start("paris")
        await tokyo.until("GET eu:a", "1")

    placed(tmp_path, scenario, ("paris", "tokyo"), ONLY_PARIS)


async def restore_the_holder_to_before_its_place(sites, before_the_join=None):
    """Paris comes back with keys from before their place, writes apart from tokyo, and then has to give way."""
    await (await sites.dial("paris")).pipeline("SET eu:a 1", "INCR eu:n", "WAIT 1 0")
    restore = await sites.snapshot("paris")
    assert await (await sites.dial("paris"))("CAUSAL PLACE eu:* paris") == "OK"
    assert await (await sites.dial("paris"))("CAUSAL PLACE empty:* paris") == "OK"
    await sites.kill("paris")
    await sites.stop("tokyo")
    restore()
    await sites.start("paris")
    line = await sites.dial("paris")
    await line("INCR eu:n")
    await line("INCR all")
    if before_the_join:
        before_the_join()
    await sites.start("tokyo")
    await clock.until(lambda: sites.servers["paris"].ready and sites.engine("paris").replica.identity != "paris", 100)


def test_keys_from_before_their_place_are_given_back_and_a_replay_adds_nothing(tmp_path):
    async def scenario(sites):
        await restore_the_holder_to_before_its_place(sites)
        await clock.until(lambda: not files(sites) and (tmp_path / "paris.lost").exists(), 100)
        line = await sites.dial("paris")
        await line("CAUSAL LOST REPLAY UNPROVEN")
        assert await line.pipeline("MGET eu:a eu:n", "GET all") == [["1", "2"], "1"]
        assert "PLACEDOWN" in str(await line("GET empty:a"))  # nothing was kept, so nothing pretends to be back

    run(tmp_path, scenario, ["tokyo", "paris"])


def test_without_room_for_keys_from_before_their_place_the_previous_journal_is_kept(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def scenario(sites):
        await restore_the_holder_to_before_its_place(sites, lambda: monkeypatch.setattr(kept_copies, "publish", full))
        (kept,) = files(sites)
        assert sites.engine("paris").places.duties.causal_fields()["places_in_conflict"] == 1
        source = open_file(kept, KeySelection())
        assert {key for _, keys in source.batches() for key in keys} >= {b"eu:a", b"eu:n"}

    run(tmp_path, scenario, ["tokyo", "paris"])
