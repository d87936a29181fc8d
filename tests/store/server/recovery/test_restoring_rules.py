"""A backup carries the homes and places of its store, and a copy that lacks a place says so."""

import asyncio
from pathlib import Path

import pytest

import causalcast
from causalcast import JoinError
from causalcast.cli.app import _run
from causalcast.cli.store.migration import open_file
from causalcast.store.data.operations import Place
from causalcast.store.errors import StoreError
from causalcast.store.migration.rules import FIELD, rules_in
from causalcast.store.migration.sources import Combined, KeySelection
from causalcast.store.server.recovery.restoring import Restore
from harness.ports import free_port
from harness.redis_data import contents
from harness.store_sites import Cluster, connect, redis_server
from tests import clock
from tests.runtime.internals import with_store_options
from tests.store.engine import internals
from tests.store.server.nearby import run
from tests.store.server.placed import whole

STORED = Path(__file__).parents[3] / "compat" / "rules-1.rdb"
KEYS = {"paris": {b"all", b"lock:a", b"eu:1"}, "tokyo": {b"all", b"lock:a", b"jp:1", b"jp:secret:1"}}


def keys_of(path):
    return {key for _, batch in open_file(path, KeySelection()).batches() for key in batch}


def restore_of(founder, *files, partial=False, chosen=KeySelection()):  # noqa: B008
    sources = [open_file(file, chosen) for file in files]
    source = Combined(sources) if sources[1:] else sources[0]
    return Restore(source, chosen, founder, None, 2**20, partial=partial)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Two running sites whose rules were made by commands, each with its backup."""
    with Cluster(tmp_path_factory.mktemp("store"), direct=True) as cluster:
        paris, tokyo = (cluster.add(name, f"--set=dbfilename={name}.rdb") for name in KEYS)
        for rule in ("PLACE eu:* paris STRICT", "PLACE jp:* tokyo", "PLACE jp:secret:* tokyo STRICT"):
            paris.causal(*rule.split())
        paris.causal("HOME", "lock:*", "paris,tokyo")
        for site in cluster.sites:
            for key in sorted(KEYS[site.name]):
                site.client.set(key, site.name)
        connect(tokyo.port, db=2).hset("jp:2", "f", "v")
        cluster.converge()
        for site in cluster.sites:
            site.client.save()
        yield paris, tokyo


@pytest.fixture
def files(store):
    return [site.folder / f"{site.name}.rdb" for site in store]


def test_every_kind_of_copy_says_that_the_homes_cover_tags(store, files, tmp_path):
    exported = tmp_path / "exported.rdb"
    assert _run(["store", "export", str(exported), f"--port={store[0].port}", "--partial"]) == 0
    covering = [open_file(file, KeySelection()).rules.covers_tags for file in (exported, *files, STORED)]
    assert covering == [True, True, True, False]


def test_export_gets_the_places_of_other_sites_and_its_status_tells_of_strict_ones(store, tmp_path, capsys):
    paris, file = store[0], tmp_path / "all.rdb"
    expected = KEYS["paris"] | {b"jp:1", b"jp:2"}
    line = ["store", "export", str(file), f"--port={paris.port}"]
    for options, status in (([], 1), (["--partial"], 0)):
        assert _run([*line, *options]) == status
        assert "'jp:secret:*'=tokyo (strict) are not in the copy" in capsys.readouterr().err
        assert keys_of(file) == expected
    assert open_file(file, KeySelection()).rules.lacking == [b"jp:secret:*"]
    with redis_server("--dir", str(tmp_path), "--dbfilename", file.name) as port:
        loaded = contents(port)
        assert {key for _, key in loaded} == expected
        connect(port).flushall()
        assert _run(["store", "export", f"redis://127.0.0.1:{port}", f"--port={paris.port}"]) == 1
        assert contents(port) == loaded
    assert _run([*line, "--match=eu:*"]) == 0


def test_a_restore_says_what_it_needs(files):
    paris, tokyo = files
    with pytest.raises(StoreError, match=r"'jp:\*'=tokyo are not in .*add --restore"):
        restore_of("paris", paris)
    with pytest.raises(StoreError, match=r"paris must not have the keys of 'jp:secret:\*'"):
        restore_of("paris", paris, tokyo)
    with pytest.raises(StoreError, match="different stores"):
        restore_of("paris", paris, STORED)
    with pytest.raises(StoreError, match="no table of places"):
        restore_of("paris", paris, Path(__file__).parents[2] / "rdb" / "redis-7.rdb")
    with pytest.raises(StoreError, match="both a place and a home"):
        restore_of("paris", paris, chosen=KeySelection(patterns=[b"eu:*"])).bootstrap_places([], [(b"jp:*", "paris")])


def test_the_files_of_two_sites_give_a_store_with_its_rules_whatever_the_options_say(files, tmp_path):
    async def scenario(sites):
        await sites.start("paris", restore_of("paris", *files, partial=True))
        await sites.stop("paris")
        for name in ("paris", "lima", "tokyo"):
            await sites.start(name)
        await whole(sites)
        paris, lima, tokyo = [await sites.dial(name) for name in sites.servers]
        await paris.until("KEYS jp:*", [])
        assert await tokyo.pipeline("KEYS jp:*", "GET jp:1") == [["jp:1"], "tokyo"]
        assert sorted(await lima("KEYS *")) == ["all", "lock:a"]
        assert (await lima("GET eu:1")).startswith("-ELSEWHERE")
        assert (await paris("GET eu:1"), await lima("SET lock:a me NX")) == ("paris", None)
        assert [(row[1], row[3]) for row in await lima("CAUSAL HOMES")] == [("lock:*", "paris,tokyo"), ("q", "lima")]

    stale = [Place(b"eu:*", ("paris", "lima"))]
    run(tmp_path, scenario, (), homes=[(b"lock:*", "lima"), (b"q", "lima")], places=stale)


def test_a_restore_founds_its_store_beside_a_list_of_sites_unless_one_of_them_has_a_store(tmp_path):
    async def scenario(sites):
        await sites.stop("lima")
        await sites.start("paris", restore_of("paris", STORED, partial=True))
        assert await (await sites.dial("paris"))("GET eu:1") == "paris"
        starting = asyncio.create_task(sites.start("tokyo", restore_of("tokyo", STORED, partial=True)))
        await clock.until(lambda: "tokyo" in sites.tasks and sites.tasks["tokyo"].done())
        starting.cancel()
        with pytest.raises(JoinError, match="a group runs at paris"):
            await sites.stop("tokyo")

    run(tmp_path, scenario, ("lima",))


def test_a_backup_that_a_change_of_places_overtakes_has_the_keys_that_its_table_says(tmp_path):
    async def scenario(sites):
        await whole(sites)
        paris = await sites.dial("paris")
        await paris.pipeline("SET jp:1 a", "SET all a")
        changes = ["CAUSAL PLACE jp:* paris"]

        async def overtaken(*arguments):
            is_done = await encode(*arguments)
            if changes:
                assert await (await sites.dial("tokyo"))(changes.pop()) == "OK"
            return is_done

        with pytest.MonkeyPatch.context() as patch:
            encode = internals.replace_encoding_of_snapshots(patch, overtaken)
            assert await paris("SAVE") == "OK"

    run(tmp_path, scenario, places=[Place(b"jp:*", ("tokyo",))], dir=tmp_path)
    assert keys_of(tmp_path / "dump.rdb") == {b"jp:1", b"all"}


def test_an_import_does_not_spread_a_strict_place_and_a_journal_has_its_rules(cluster, files, capsys):
    lima = cluster.add("lima")
    line = ["store", "import", str(files[0]), f"--port={lima.port}"]
    assert (_run(line), lima.client.dbsize()) == (2, 0)
    assert "'eu:*'=paris (strict), and the store has not" in capsys.readouterr().err
    lima.causal("PLACE", "eu:*", "lima", "STRICT")
    assert (_run(line), _run([*line, "--partial"]), set(lima.client.keys())) == (1, 0, KEYS["paris"])
    assert "has the home 'lock:*'=paris,tokyo" in capsys.readouterr().err
    lima.kill()
    rules = open_file(lima.folder / "lima.journal", KeySelection()).rules
    assert (rules.places, rules.lacking) == ([Place(b"eu:*", ("lima",), strict=True)], [])


def test_stored_rules_are_read_and_later_ones_refused():
    rules = open_file(STORED, KeySelection()).rules
    assert (rules.homes, rules.lacking) == ([(b"lock:*", "paris,tokyo")], [b"jp:secret:*", b"jp:*"])
    assert rules.places[0] == Place(b"eu:*", ("paris",), strict=True)
    with pytest.raises(StoreError, match="upgrade causalcast"):
        rules_in({FIELD: b"\2"}, "the file")


def test_a_founder_that_prepares_does_not_wait_for_itself_in_the_list_of_all():
    async def main():
        own, absent = (f"127.0.0.1:{free_port()}" for _ in range(2))
        group = causalcast.open("paris", listen=own, join=[own, absent])
        async with asyncio.timeout(60), with_store_options(group, bootstraps=True, preparing=lambda: True):
            assert list(group.members.names) == ["paris"]

    clock.run(main())
