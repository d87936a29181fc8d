"""Sites that are killed, evicted, secured, scraped and filled from a Redis."""

import asyncio
import contextlib
import os
import resource
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import redis
import trustme

import causalcast
from causalcast.cli.app import _run
from harness.ports import free_port
from harness.processes import SyncChild
from harness.store_sites import Cluster, SiteProcess, connect, redis_server, until
from tests.cli.command import get

EVERY_TYPE = r"""
set "\x00\xff" "a b\r\n"
set brief 1 exat 4000000000
incrby count 5
incrbyfloat real 1.5
append text abc
setbit text 1 0
hset hash f 1 g 2
hincrby hash f 2
hdel hash g
expireat hash 4000000000
select 3
sadd set a b
zadd zset -inf a 0.1 b
zincrby zset 2 b
rpush list c d
lpush list b a
function load "#!lua name=l\nredis.register_function('f', function() end)"
"""
STREAMS = "xadd s 1-1 f 1 f 2\nxadd s 2-1 f 3\nxdel s 2-1\nxadd empty maxlen 0 5-5 f 1\n"


def feed(port, text):
    done = subprocess.run(["redis-cli", "-p", str(port)], input=text, text=True, capture_output=True, check=True)
    assert "ERR" not in done.stdout


def test_acknowledged_writes_survive_kills_and_reach_a_joiner_with_a_wrong_clock(cluster):
    paris = cluster.add("paris", "--home=lock=tokyo")
    feed(paris.port, EVERY_TYPE + STREAMS)
    digest = cluster.converge()
    tokyo = cluster.add("tokyo", "--home=lock=tokyo", "--durability=none", clock_ahead_s=3600)
    assert cluster.converge() == digest
    until(lambda: paris.client.info("causal")["clocks_off"] == 1)
    assert paris.client.set("lock", 1, nx=True)
    with cluster.apart(tokyo):
        paris.client.delete("hash")
        acknowledged = tokyo.client.incr("n")
        threading.Timer(0.3, tokyo.process.kill).start()
        with contextlib.suppress(redis.ConnectionError):
            while True:
                acknowledged = tokyo.client.pipeline().incr("n").rpush("log", "x").execute()[0]
        tokyo.kill()
        paris.client.shutdown()
        assert paris.process.wait() == 0
    paris.start()
    tokyo.start()
    cluster.converge()
    assert acknowledged <= int(paris.client.get("n")) == paris.client.llen("log") + 1 <= acknowledged + 1
    assert not tokyo.client.exists("hash")
    tokyo.causal("LEAVE")
    assert tokyo.process.wait() == 0
    until(lambda: paris.client.info("causal")["sites"] == 1)


def test_an_evicted_founder_comes_back_and_its_writes_can_be_replayed(cluster):
    paris, tokyo = cluster.add("paris"), cluster.add("tokyo")
    cluster.converge()
    with cluster.apart(paris):
        feed(paris.port, EVERY_TYPE)
        digest = paris.causal("DIGEST").decode()
        tokyo.causal("EVICT", "paris")
        until(lambda: tokyo.client.info("causal")["sites"] == 1)
    until(lambda: paris.client.info("causal")["identity"] != "paris" and paris.client.info("causal")["lost_commands"])
    assert int(cluster.converge(), 16) == 0
    for site in (paris, tokyo):
        feed(site.port, (paris.folder / "paris.journal.lost").read_text())
        assert cluster.converge() == digest


def test_a_site_that_differs_is_named_and_resyncs_and_its_lost_writes_count_once(cluster):
    def lost(word):
        return tokyo.causal("LOST", word)

    paris, tokyo = cluster.add("paris", "--set=compare-interval=50"), cluster.add("tokyo")
    paris.client.mset({"damaged": 1, "sold": 1})
    cluster.converge()
    tokyo.damage("damaged")
    until(lambda: paris.causal("DIFFERENCES") == [[b"tokyo", 0, b"damaged"]])
    until(lambda: 'paris differs in "damaged" (db 0)' in tokyo.client.info("causal")["causal_difference"])
    with pytest.raises(redis.ResponseError, match="lima"):
        tokyo.causal("RESYNC", "lima")
    assert tokyo.causal("RESYNC", "paris") == b"OK"
    until(lambda: tokyo.log.read_text().count("is ready") == 2 and not paris.client.info("causal")["differing_keys"])
    assert tokyo.client.get("damaged") == b"1"
    with cluster.apart(tokyo):
        tokyo.client.incr("sold", 10)
        tokyo.client.set("k", "old")
        time.sleep(0.01)  # of concurrent writes within one millisecond, either may count as the newer
        paris.client.set("k", "new")
        paris.causal("EVICT", "tokyo")
    until(lambda: tokyo.client.info("causal")["lost_commands"])
    assert (lost("LIST")[b"certain"], lost("LIST")[b"unproven"]) == (2, 0)
    first, second = lost("REPLAY"), lost("REPLAY")
    assert (first[b"replayed"], first[b"withheld-newer"], second[b"replayed-before"]) == (2, 1, 2)
    assert paris.client.mget("sold", "k") == [b"11", b"new"]
    assert (tokyo.folder / "tokyo.journal.lost.withheld").read_text() == 'SELECT 0\n"SET" "k" "old"\n'


def test_a_site_without_a_journal_proves_what_it_has_lost(tmp_path):
    with Cluster(tmp_path, journaled=False) as cluster:
        paris, tokyo = cluster.add("paris"), cluster.add("tokyo")
        with cluster.apart(tokyo):
            tokyo.client.incr("n")
            paris.causal("EVICT", "tokyo")
        until(lambda: tokyo.client.info("causal")["lost_commands"] and tokyo.causal("LOST", "LIST")[b"certain"])
        feed(tokyo.port, (tmp_path / "tokyo.lost").read_text())
        assert paris.client.get("n") == b"1"


def test_a_site_that_waits_to_join_answers_info_and_resync_to_those_who_may_ask(tmp_path):
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("secret")
    site = SiteProcess("paris", tmp_path, ["--password-file=password"])
    line = [*site.line, "--no-journal", f"--join={site.address},127.0.0.1:{free_port()}"]
    with SyncChild(line, cwd=tmp_path, stderr=subprocess.DEVNULL) as process:
        try:
            clients = [connect(site.port, password="secret", protocol=protocol) for protocol in (2, 3)]
            until(lambda: clients[0].info()["waiting"])
            for client in clients:
                assert (client.info()["loading"], client.info()["causal_conflict"]) == (1, "")
                with pytest.raises(redis.ResponseError, match="no state to replace"):
                    client.execute_command("CAUSAL", "RESYNC", "tokyo")
                with pytest.raises(redis.BusyLoadingError):
                    client.get("k")
            for words in (["INFO"], ["CAUSAL", "FOUND"], ["CAUSAL", "RESYNC", "tokyo"]):
                with pytest.raises(redis.AuthenticationError):
                    connect(site.port, protocol=2).execute_command(*words)
            clients[0].execute_command("CAUSAL", "FOUND")
            until(lambda: clients[0].set("k", 1))
        finally:
            process.kill()


def test_a_site_that_becomes_ready_serves_the_clients_that_are_connected_already(tmp_path):
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("secret")
    site = SiteProcess("paris", tmp_path, ["--password-file=password"])
    line = [*site.line, "--no-journal", f"--join={site.address},127.0.0.1:{free_port()}"]
    # What a client sends before, how many lines it gets for that, what it sends afterwards, and the reply.
    stories = [
        (b"", 0, b"auth secret\r\nincr n\r\n", b"+OK\r\n:1\r\n"),
        (b"auth wrong\r\n", 1, b"get k\r\n", b"-NOAUTH"),
        (b"auth secret\r\nclient setname ada\r\n", 2, b"client getname\r\n", b"$3\r\nada\r\n"),
        (b"hello 3 auth default secret\r\n", 12, b"get k\r\n", b"_\r\n"),
        (b"auth secret\r\nget", 1, b" k\r\n", b"-LOADING"),
    ]
    with SyncChild(line, cwd=tmp_path, stderr=subprocess.DEVNULL) as process, contextlib.ExitStack() as stack:
        stack.callback(process.kill)
        operator = connect(site.port, password="secret")
        until(lambda: operator.info()["waiting"])
        links = [stack.enter_context(socket.create_connection(("127.0.0.1", site.port), 60)) for _ in stories]
        readers = [stack.enter_context(link.makefile("rb")) for link in links]
        for link, reader, (before, lines, _, _) in zip(links, readers, stories, strict=True):
            link.sendall(before)
            assert all(reader.readline() for _ in range(lines))
        operator.execute_command("CAUSAL", "FOUND")
        until(lambda: not operator.info()["loading"])
        for link, reader, (_, _, after, reply) in zip(links, readers, stories, strict=True):
            link.sendall(after)
            assert reader.read(len(reply)) == reply


def test_a_handshake_that_outlasts_an_eviction_reaches_no_stale_data(cluster, tmp_path):
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    paris = cluster.add("paris")
    paris.client.set("k", "stale")
    tokyo = cluster.add("tokyo", "--client-tls-certificate=pem")
    with socket.create_connection(("127.0.0.1", tokyo.port), timeout=60) as early:
        paris.causal("EVICT", "tokyo")
        paris.client.set("k", "fresh")
        until(lambda: tokyo.log.read_text().count("is ready") == 2)
        with context.wrap_socket(early, server_hostname="127.0.0.1") as link:
            link.sendall(b"get k\r\n")
            assert link.recv(100).startswith(b"-LOADING")


@contextlib.contextmanager
def full_disk(site):
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.prlimit(site.process.pid, resource.RLIMIT_FSIZE, (100_000, before[1]))
    yield
    resource.prlimit(site.process.pid, resource.RLIMIT_FSIZE, before)


def test_on_a_full_disk_reads_go_on_and_writes_are_refused_until_there_is_room(cluster):
    site = cluster.add("paris")
    writer, acknowledged, errors = connect(site.port, socket_timeout=60), [], []

    def refused():
        try:
            acknowledged.append(
                writer.eval("redis.call('set', 'ballast', ARGV[1]) return redis.call('incr', 'n')", 0, bytes(2**20))
            )
        except redis.ResponseError as error:
            errors.append(str(error))
        return errors and "MISCONF writes wait" in errors[-1]

    site.client.set("k", 1)
    with full_disk(site):
        until(refused)
        assert "may still take effect" in errors[0]
        assert site.client.get("k") == site.client.eval("return redis.call('get', 'k')", 0) == b"1"
        assert site.client.pipeline().get("k").execute() == [b"1"]
        with pytest.raises(redis.ResponseError, match="MISCONF"):
            site.client.eval("return redis.call('incr', 'n')", 0)
    until(lambda: site.client.info("causal")["accepts_writes"])
    last = site.client.incr("n")
    site.kill()
    site.start()
    assert int(site.client.get("n")) == last > len(acknowledged)


FAILING_SYNCS = """\
import errno, os
from causalcast.runtime.journal import tail
def sync(file, real=tail.sync_data):
    if os.path.exists("broken"):
        raise OSError(errno.EIO, os.strerror(errno.EIO))
    real(file)
tail.sync_data = sync
"""


def test_while_syncs_fail_the_write_under_way_gets_an_error_and_reads_go_on(cluster):
    site = cluster.add("paris")
    site.kill()
    site.line[2] = FAILING_SYNCS + site.line[2]
    site.start()
    site.client.set("k", 1)
    (site.folder / "broken").touch()
    with connect(site.port, socket_timeout=20) as writer, pytest.raises(redis.ResponseError, match="may still take"):
        writer.set("under way", 1)
    assert site.client.get("k") == b"1"
    (site.folder / "broken").unlink()
    until(lambda: site.client.info("causal")["accepts_writes"])
    site.client.incr("k")
    site.kill()
    site.start()
    assert site.client.mget("k", "under way") == [b"2", b"1"]


def test_export_and_import_keep_all_types_and_deadlines(cluster, capsys):
    site = cluster.add("paris")
    feed(site.port, EVERY_TYPE + STREAMS)
    site.client.rpush("long", *range(2500))
    digest = cluster.converge()
    with redis_server() as port:
        line = [f"redis://127.0.0.1:{port}", "--port", str(site.port)]
        assert _run(["store", "export", *line]) == 0
        assert connect(port).expiretime("hash") == 4_000_000_000
        feed(site.port, "flushall\nfunction flush\nrpush long stale\n")
        assert _run(["store", "import", *line]) == 0
        assert (cluster.converge(), capsys.readouterr().out) == (digest, "exported 12 keys\nimported 12 keys\n")
        source, copy = connect(port, db=3), connect(site.port, db=3)
        source.xgroup_create("s", "group", 0)
        source.xadd("s", {"f": "deleted while it is pending"})
        source.xdel("s", source.xreadgroup("group", "worker", {"s": ">"})[0][1][-1][0])
        source.xgroup_createconsumer("s", "group", "idle")
        expected = source.xinfo_groups("s"), source.xpending("s", "group")
        assert _run(["store", "import", *line]) == 0
        assert (copy.xinfo_groups("s"), copy.xpending("s", "group")) == expected
        source.flushall()
        assert _run(["store", "export", *line]) == 0
        assert source.xpending("s", "group") == expected[1]
    assert _run(["store", "import", site.url, "--site", site.url]) == 2


def test_a_copy_takes_the_sites_password_from_its_file(cluster, tmp_path):
    file = tmp_path / "password"
    file.touch(0o600)
    file.write_text("s@/:%41é\n", "utf-8")
    site = cluster.add("paris", f"--password-file={file}")
    with redis_server() as port:
        connect(port).set("k", 1)
        line = ["store", "import", f"redis://127.0.0.1:{port}", f"--port={site.port}"]
        assert (_run(line), _run([*line, f"--password-file={file}"])) == (2, 0)
    assert connect(site.port, password="s@/:%41é").get("k") == b"1"


def test_tls_passwords_and_metrics(cluster, tmp_path):
    authority, port = trustme.CA(), free_port()
    authority.cert_pem.write_to_path(tmp_path / "ca")
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("secret\n")
    for name, more in (("paris", [f"--metrics=127.0.0.1:{port}"]), ("tokyo", [])):
        authority.issue_cert(name, "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / name)
        files = [f"--{option}={name}" for option in ("tls-certificate", "tls-key", "client-tls-certificate")]
        cluster.direct = True  # the proxy reads what passes
        site = cluster.add(name, *files, "--tls-authority=ca", "--password-file=password", *more)
        secured = partial(connect, site.port, ssl=True, ssl_ca_certs=str(tmp_path / "ca"))
        site.client = secured(password="secret")
        site.client.incr("k")
    cluster.converge()
    assert site.client.get("k") == b"2"
    for stranger in (secured(), secured(protocol=2), secured(password="wrong")):
        with pytest.raises(redis.AuthenticationError):
            stranger.get("k")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/metrics") as page:
        lines = page.read().decode().splitlines()
    assert 'causalcast_store_link_up{peer="tokyo",site="paris"} 1.0' in lines
    assert 'causalcast_store_keys{db="0",site="paris"} 1.0' in lines


def test_a_site_that_builds_its_keys_is_alive_and_not_ready(cluster, tmp_path):
    port = free_port()
    site = cluster.add("paris", f"--metrics=127.0.0.1:{port}")
    site.kill()
    os.mkfifo(gate := tmp_path / "gate")
    held = (
        "from causalcast.store.data.keys.storage import KeyStorage; KeyStorage.load = lambda *_: open('gate').read()\n"
    )
    site.line[2] = held + site.line[2]
    with ThreadPoolExecutor() as pool:
        started = pool.submit(site.start)
        with gate.open("w"):
            assert (get(port, "/livez"), get(port, "/readyz")) == ((200, "ok"), (503, "loading its data"))
        started.result()
    assert get(port, "/readyz") == (200, "ok")


def test_a_site_that_cannot_start_says_why_in_one_line(cluster, tmp_path):
    def refused(text, *words):
        line = [sys.executable, "-m", "causalcast", "store", "--port=0", *words]
        done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=90)
        assert (done.returncode, done.stderr.count("\n"), text in done.stderr) == (2, 1, True), done.stderr

    async def write_later_format():
        journal = tmp_path / "later"
        async with causalcast.open("lima", listen="127.0.0.1:0", group="store", journal=journal, apply=print) as group:
            group.state["!format"] = b"3"

    paris = cluster.add("paris")
    refused(f"{paris.port}: Address already in use", "tokyo", f"--port={paris.port}")
    refused(f"{paris.listen}: Address already in use", "tokyo", f"--listen=127.0.0.1:{paris.listen}")
    paris.kill()
    refused("paris", "tokyo", "--journal=paris.journal")
    asyncio.run(write_later_format())
    refused("causalcast: the data is in store format 3", "lima", "--journal=later")
    (tmp_path / "password").write_text("secret")
    (tmp_path / "password").chmod(0o644)
    refused("chmod 600", "tokyo", "--password-file=password")
