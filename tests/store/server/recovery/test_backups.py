"""Backups of real sites, and stores that are founded or mended from them."""

import os
import random
import resource
import subprocess
import threading

import pytest
import redis

from causalcast.cli.app import _run
from causalcast.store.migration.files import publish
from causalcast.store.rdb.model import RdbKey
from causalcast.store.rdb.reading import read_file
from harness.processes import RunError
from harness.redis_data import FAR_MS, contents, fill
from harness.store_sites import Cluster, connect, redis_server, until
from tests.store.rdb.samples import FILES, KEPT


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("site"), direct=True) as cluster:
        yield cluster.add("paris")


@pytest.fixture
def site(running):
    running.client.pipeline().flushall().function_flush().config_set("save", "").execute()
    return running


def keys_in(path):
    return {each.key: each.value.content for each in read_file(path.read_bytes()) if isinstance(each, RdbKey)}


def loaded(path):
    with redis_server("--dir", str(path.parent), "--dbfilename", path.name) as port:
        return contents(port)


def test_every_way_gives_a_private_file_that_redis_loads_and_info_describes(site, tmp_path):
    fill(site.port, random.Random(1), 12)
    site.client.rpush("large", *range(5000))
    expected, file, before = contents(site.port), site.folder / "dump.rdb", site.client.lastsave()
    assert site.client.bgsave(schedule=False)
    until(lambda: site.client.lastsave() > before)
    about = site.client.info("persistence")
    assert (about["rdb_last_save_keys"], about["rdb_last_save_bytes"]) == (13, file.stat().st_size)
    assert (about["rdb_changes_since_last_save"], about["rdb_bgsave_in_progress"]) == (0, 0)
    assert (loaded(file), file.stat().st_mode & 0o777, b"paris" in file.read_bytes()) == (expected, 0o600, False)
    subprocess.run(["redis-cli", "-p", str(site.port), "--rdb", tmp_path / "a.rdb"], check=True, capture_output=True)
    assert _run(["store", "export", str(tmp_path / "b.rdb"), f"--port={site.port}"]) == 0
    assert keys_in(tmp_path / "a.rdb") == keys_in(tmp_path / "b.rdb") == keys_in(file)


def test_an_export_says_that_it_lacks_a_place_and_no_pattern_gets_two(tmp_path, capsys):
    assert _run(["store", "lima", "--place=eu:*=lima", "--strict-place=eu:*=paris"]) == 2
    assert "'eu:*' is given twice" in capsys.readouterr().err
    with Cluster(tmp_path, direct=True) as cluster, redis_server() as port:
        site = cluster.add("lima", "--place=eu:*=paris")
        for target in (str(tmp_path / "part.rdb"), f"redis://127.0.0.1:{port}"):
            assert _run(["store", "export", target, f"--port={site.port}"]) == 1
            assert "the keys of 'eu:*'=paris are not in the copy" in capsys.readouterr().err


def test_no_transaction_is_torn_in_a_backup_under_writes(site):
    site.client.mset(dict.fromkeys(range(4000), 0))
    done = threading.Event()

    def transfer():
        rng, client = random.Random(1), connect(site.port)
        while not done.is_set():
            client.pipeline().decr(rng.randrange(4000)).incr(rng.randrange(4000)).execute()

    (writer := threading.Thread(target=transfer)).start()
    try:
        for _ in range(4):
            site.client.save()
            assert sum(map(int, keys_in(site.folder / "dump.rdb").values())) == 0
    finally:
        done.set()
        writer.join()


def test_a_scheduled_backup_after_a_flush_leaves_the_one_before_to_undo_it(site, capsys):
    site.client.mset({"order:1": "paid", "order:2": "open", "cache": 1})
    site.client.save()
    site.client.pipeline().flushall().set("order:2", "paid").config_set("save", "3600 1 0 2").execute()
    until(lambda: keys_in(site.folder / "dump.rdb") == {b"order:2": b"paid"})
    line = ["store", "import", str(max(site.folder.glob("dump-*.rdb"))), f"--port={site.port}"]
    assert _run([*line, "--match=order:*", "--only-missing"]) == 0
    assert (site.client.mget("order:1", "order:2", "cache"), capsys.readouterr().out[:11]) == (
        [b"paid", b"paid", None],
        "imported 1 ",
    )


def test_a_backup_that_cannot_be_written_says_so_and_leaves_the_last(tmp_path):
    (file := tmp_path / "dump.rdb").write_bytes(FILES["redis-7"].read_bytes())
    with Cluster(tmp_path, direct=True, journaled=False) as cluster:
        site = cluster.add("paris")
        assert site.client.info("persistence")["rdb_last_save_time"] == 0
        with pytest.raises(redis.ResponseError, match="no site wrote that file"):
            site.client.save()
        file.unlink()
        site.client.save()
        files, limits = {*tmp_path.iterdir()}, resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(site.process.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
        for elements in ([bytes(200_000)], range(5000)):  # a forked process writes the long list
            site.client.rpush("list", *elements)
            for words in (["SAVE"], ["SHUTDOWN", "SAVE"], ["SYNC"]):
                with pytest.raises(redis.ResponseError, match="File too large"):
                    site.client.execute_command(*words)
        assert site.client.info("persistence")["rdb_last_bgsave_status"] == "err"
        assert ({*tmp_path.iterdir()}, keys_in(tmp_path / "dump.rdb")) == (files, {})
        resource.prlimit(site.process.pid, resource.RLIMIT_FSIZE, limits)
        site.client.shutdown(save=True)
        assert (site.process.wait(), [*keys_in(tmp_path / "dump.rdb")]) == (0, [b"list"])


def test_clients_cannot_aim_a_backup_at_another_file_and_replicas_are_turned_away(site):
    for setting in (("dir", "/"), ("dbfilename", "../x.rdb"), ("dbfilename", "paris.journal"), ("save", "60")):
        with pytest.raises(redis.ResponseError, match="CONFIG SET failed"):
            site.client.config_set(*setting)
    assert site.client.config_get("dir") == {"dir": str(site.folder)}
    with pytest.raises(redis.ResponseError, match="no replicas"):
        connect(site.port).execute_command("PSYNC", "?", -1)


def test_only_so_many_backups_stay_and_a_draft_that_fails_leaves_nothing(tmp_path):
    def failing():
        yield b"half"
        raise OSError

    path = tmp_path / "dump.rdb"
    for number in range(5):
        publish(path, [b"%d" % number], kept=3)
        os.utime(path, (number, number))
    (killed := tmp_path / ".dump.rdb.abc.draft").touch()
    os.utime(killed, (0, 0))
    with pytest.raises(OSError):  # noqa: PT011
        publish(path, failing(), kept=3)
    assert [each.read_bytes() for each in sorted(tmp_path.iterdir())] == [b"2", b"3", b"4"]


def test_nothing_is_written_of_a_file_that_is_damaged_or_cannot_be_kept_whole(site, tmp_path, capsys):
    data, file = FILES["redis-8"].read_bytes(), tmp_path / "file.rdb"
    for content, text in ((data[:-20], "cut short"), (data[:-1] + b"?", "checksum"), (data, "no type 'vectorset'")):
        file.write_bytes(content)
        assert _run(["store", "import", str(file), f"--port={site.port}"]) == 2
        assert (text in capsys.readouterr().err, contents(site.port)) == (True, {})
    assert _run(["store", "import", str(file), f"--port={site.port}", "--db=15"]) == 0
    assert _run(["store", "import", str(file), f"--port={site.port}", "--partial"]) == 1
    assert "no type 'vectorset'" in capsys.readouterr().err
    assert connect(site.port, db=1).hpexpiretime("small", "a", "b", "c") == [FAR_MS, FAR_MS + 5, -1]
    assert {(each.database, each.key) for each in KEPT} < contents(site.port).keys()


def test_a_store_is_founded_from_a_backup_and_from_a_killed_journal_which_stay_as_they_are(cluster, tmp_path, capsys):
    def unchanged():
        return {path: path.read_bytes() for path in tmp_path.glob("paris.journal*")}

    line = ["store", "export", str(tmp_path / "out.rdb"), f"--from-journal={tmp_path / 'paris.journal'}"]
    paris = cluster.add("paris", f"--restore={FILES['redis-7']}", "--partial", "--home=large*=paris,a,b")
    assert connect(paris.port, db=1).xpending("grouped", "g")["pending"] == 2
    paris.client.set("later", 1)
    expected = contents(paris.port)
    assert len(expected) == len(KEPT) + 5
    assert (_run(line), "stop it first" in capsys.readouterr().err) == (2, True)
    paris.kill()
    files = unchanged()
    assert (_run(line), loaded(tmp_path / "out.rdb")) == (0, expected)
    cluster.sites.clear()
    (tmp_path / "lima.journal.restoring").touch()
    with pytest.raises(RunError, match="was interrupted"):
        cluster.add("lima")
    lima = cluster.add("lima", "--restore=paris.journal")
    assert (contents(lima.port), unchanged(), (tmp_path / "lima.journal.restoring").exists()) == (
        expected,
        files,
        False,
    )
    lima.kill()
    lima.start()
    assert contents(lima.port) == expected


def test_a_bitmap_larger_than_a_message_reaches_other_sites_a_joiner_and_a_restored_store(cluster, tmp_path):
    bits = [5, 150_000_000]
    paris = cluster.add("paris")
    london = cluster.add("london")
    for site, bit in zip((london, paris), bits, strict=True):
        site.client.setbit("filter", bit, 1)
    cluster.add("tokyo")
    london.kill()
    london.start()

    def has_all(site):
        return [site.client.getbit("filter", bit) for bit in bits] == [1, 1] and site.client.bitcount("filter") == 2

    until(lambda: all(map(has_all, cluster.sites)))
    assert _run(["store", "export", str(tmp_path / "out.rdb"), f"--port={paris.port}"]) == 0
    for site in cluster.sites:
        site.kill()
    cluster.sites.clear()
    assert has_all(cluster.add("lima", "--restore=out.rdb"))


def test_two_sites_in_one_folder_keep_a_backup_each(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        paris = cluster.add("paris", "--place=eu:*=paris")
        paris.client.set("eu:user", "Lovelace")
        paris.client.save()
        tokyo = cluster.add("tokyo")
        for number in range(4):
            tokyo.client.set("visits", number)
            tokyo.client.save()
        assert keys_in(tmp_path / "dump.rdb") == {b"eu:user": b"Lovelace"}
        (tmp_path / "dump.rdb").unlink()
        tokyo.client.save()
        paris.client.save()
        assert b"eu:user" in keys_in(tmp_path / "dump.rdb")
        assert keys_in(tmp_path / "dump-tokyo.rdb") == {b"visits": b"3"}
        names = [site.client.config_get("dbfilename")["dbfilename"] for site in (paris, tokyo)]
        assert names == ["dump.rdb", "dump-tokyo.rdb"]


def test_a_successor_in_the_folder_of_a_dead_site_keeps_the_usual_backup_fresh(tmp_path):
    for name in "london", "berlin":
        with Cluster(tmp_path, direct=True) as cluster:
            client = cluster.add(name).client
            assert client.config_get("dbfilename") == {"dbfilename": "dump.rdb"}
            for _ in range(4 if name == "berlin" else 1):
                client.set("site", name)
                client.save()
    assert keys_in(tmp_path / "dump.rdb") == {b"site": b"berlin"}
    assert [keys_in(each) for each in tmp_path.glob("dump-predecessor-*.rdb")] == [{b"site": b"london"}]
