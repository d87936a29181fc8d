"""A broker that strangers can reach: passwords, TLS, limits, slow clients and malformed packets."""

import asyncio
import itertools
import random
import ssl

import pytest

from causalcast.cli.common.errors import CommandError
from causalcast.cli.members.mqtt import parse_ports
from causalcast.mqtt import limits as bounds
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.filters import FilterTree, is_filter
from causalcast.support.client_tls import renewing_context
from fuzz import mqtt as fuzzed
from harness.mqtt_packets import connect, field, framed, publish, subscribe
from tests.cli.command import assert_one_line, run
from tests.mqtt.nodes import PUBACK, play
from tests.runtime.certificates import Files


def test_a_password_is_demanded_over_tls_and_can_be_renewed(tmp_path):
    files = Files(tmp_path / "tls")
    tls = files.tls("localhost")
    secret = tmp_path / "password"
    secret.touch(0o600)
    secret.write_text("first\n")

    async def scene(start):
        async def answer(**options):
            context = ssl.create_default_context(cafile=tls.authority)
            client = await node.dial(ssl=context, server_hostname="localhost")
            return (await client.ask(connect("a", **options)))[1][1]

        node = await start(access=MqttAccess(secret), tls=renewing_context(tls.certificate, tls.key, None))
        assert [await answer(password=each) for each in (None, b"wrong", b"first")] == [4, 4, 0]
        secret.write_text("the second\n")
        assert await answer(password=b"first", properties=b"") == 0x86
        assert await answer(password=b"the second") == 0
        assert await (await node.dial()).ask(connect("plain", password=b"the second")) is None
        silent = await node.dial()
        slow = await node.dial(ssl=ssl.create_default_context(cafile=tls.authority), server_hostname="localhost")
        await asyncio.sleep(40)
        assert await slow.ask(connect("slow", password=b"the second")) == (0x20, b"\0\0")
        assert await silent.read() is None

    play(scene, tmp_path)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--stack", "locamu", "--mqtt", "0.0.0.0:0"], "--mqtt-password-file"),
        (["--stack", "locamu", "--mqtt", "http://127.0.0.1:0"], "none of mqtt, mqtts, ws, wss"),
        (["--stack", "locamu", "--mqtt", "wss://127.0.0.1:0"], "needs --client-tls-certificate"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0", "--mqtt-up", "a#"], "'a#' is invalid"),
        (["--stack", "locamu(routed=true)", "--mqtt", "127.0.0.1:0", "--mqtt-up", "#"], "not routed"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0?login=token"], "none of login=password"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0?login=password"], "needs --mqtt-password-file"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0?login=certificate"], "--client-tls-authority"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0", "--mqtt-prefix", "oslo"], "ends with /"),
        (["--stack", "locamu", "--mqtt", "127.0.0.1:0", "--mqtt-prefix", "+/"], "'+/' is invalid"),
        (["--stack", "locamu", "--mqtt-prefix", "oslo/"], "need --mqtt"),
        (["--stack", "locamu", "--mqtt-qos0-max-age", "10"], "need --mqtt"),
        (["--stack", "locamu", "--mqtt-window", "5"], "need --mqtt"),
        (["--mqtt", "127.0.0.1:0"], "--stack locamu"),
        (["--stack", "locamu", "--mqtt-allow-anonymous"], "need --mqtt"),
        (["--stack", "locamu", "--journal", "was"], "was.mqtt has MQTT sessions"),
    ],
)
def test_the_command_refuses_an_open_port_and_options_that_do_not_fit(options, words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "was.mqtt").touch()
    assert_one_line(run("node", "hq", "--listen", "127.0.0.1:0", *options), 2, words)


def test_client_certificates_guard_only_the_listeners_with_tls():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.verify_mode = ssl.CERT_REQUIRED
    closed = {"has_passwords": False, "allows_anonymous": False}
    ports = parse_ports([":1", "wss://:2", "ws://[::1]:3", "mqtt://localhost:4"], tls, lambda: None, **closed)
    expected = [("", 1, tls, False), ("", 2, tls, True), ("::1", 3, None, True), ("localhost", 4, None, False)]
    assert ports == [(*each, None) for each in expected]
    with pytest.raises(CommandError, match="ws://:2 would be open"):
        parse_ports([":1", "ws://:2"], tls, lambda: None, **closed)


def test_each_limit_has_a_clear_refusal(tmp_path, limits):
    limits(bounds, CONNECTIONS=3, SUBSCRIPTIONS=4)

    async def scene(start):
        node = await start(retained_bytes=1_000)
        old = await node.client("old")
        new = await node.client("new", properties=b"")
        assert await old.subscribe(b"a", b"b/#/c", b"b", b"c", b"a") == [2, 0x80, 2, 2, 2]
        assert await new.subscribe(b"$share/x/y", b"x+", b"x", b"y", properties=b"") == [0x9E, 0x8F, 2, 0x97]
        await new.publish(b"r", bytes(600), retain=True, properties=b"")
        assert await new.ask(publish(b"s", bytes(600), retain=True, properties=b"")) == (PUBACK, b"\0\1\x97")
        await new.publish(b"r", bytes(500), retain=True, properties=b"")
        third = await node.client("third")
        assert (await node.client("fourth")).connack == b"\0\3"
        assert (await node.client("third")).connack == b"\1\0"
        assert await third.read() is None
        assert await old.ask(publish(b"s", bytes(600), retain=True)) is None
        first, body = await new.ask(b"\x30\xff\xff\x7f")
        assert (first, body[0]) == (0xE0, 0x95)

    play(scene, tmp_path)


def test_connections_that_say_nothing_end_and_displace_no_client(tmp_path, limits):
    limits(bounds, HANDSHAKES=2)

    async def scene(start):
        node = await start()
        client = await node.client("good")
        strangers = [await node.dial() for _ in range(5)]
        assert await strangers[0].read() is None
        assert (await node.client("later")).connack == b"\0\0"
        for byte in connect("a client that is much too slow")[:12]:
            strangers[-1].send(bytes([byte]))
            await asyncio.sleep(1)
        assert [await each.read() for each in strangers] == [None] * 5
        assert await client.is_idle()

    play(scene, tmp_path)


@pytest.mark.parametrize("limit", ["SESSION_BYTES", "BACKLOG_BYTES"])
def test_a_slow_client_delays_no_other_and_learns_that_its_session_has_ended(tmp_path, limits, caplog, limit):
    limits(bounds, **{limit: 300_000})

    async def scene(start):
        node = await start()
        await node.client("slow", b"t")
        (await node.client("away", b"t")).send(framed(0xE0))
        quick = await node.client("quick", b"t")
        writer = await node.client("writer")
        for _ in range(50):
            await writer.publish(b"t", bytes(10_000))
            assert await quick.payloads(1) == [bytes(10_000)]
            assert node.server.broker.ledger.size < 320_000
        assert [(await node.client(name)).connack[0] for name in ("slow", "away", "quick")] == [0, 0, 1]
        assert node.server.incidents["sessions_ended"] == 2

    play(scene, tmp_path)
    assert "ends the session of 'slow': more than 300,000 bytes wait" in caplog.text


def test_a_client_that_does_not_read_loses_only_messages_with_qos_0(tmp_path, limits):
    limits(bounds, SESSION_BYTES=4_000_000)

    async def scene(start):
        node = await start()
        await node.client("deaf", b"t")
        writer = await node.client("writer")
        for _ in range(60):
            writer.send(publish(b"t", bytes(500_000), 0))
            await writer.publish(b"other", b"")
        assert node.server.broker.ledger.size < 2_600_000
        assert node.server.incidents["dropped"]
        await writer.publish(b"t", b"counts")
        assert await (await node.client("deaf")).payloads(1) == [b"counts"]

    play(scene, tmp_path)


def test_a_burst_of_subscriptions_lets_other_clients_have_their_turn(tmp_path):
    async def scene(start):
        node = await start()
        greedy = await node.client("greedy", clean=True)
        other = await node.client("other", clean=True)
        greedy.send(b"".join(subscribe(b"%d/#" % number) for number in range(200)))
        assert await other.ask(framed(0xC0)) == (0xD0, b"")
        assert node.server.broker.subscriptions < 100
        assert [(await greedy.read())[0] for _ in range(200)] == [0x90] * 200

    play(scene, tmp_path)


MALFORMED = {
    "a second CONNECT": connect("again"),
    "a length of five bytes": b"\x30\xff\xff\xff\xff\x01",
    "QoS 3": framed(0x36, field(b"t") + b"\0\1"),
    "a wildcard in a topic": publish(b"a/+", b""),
    "an empty topic": publish(b"", b""),
    "a long topic": publish(b"t" * 1_025, b""),
    "no UTF-8": publish(b"\xff", b""),
    "a control character": publish(b"a\nb", b""),
    "the identifier 0": publish(b"t", b"", 1, 0),
    "a topic beyond the packet": framed(0x30, b"\0\x09t"),
    "no filter": subscribe(),
    "wrong flags": framed(0x80, b"\0\1" + field(b"t") + b"\0"),
    "a packet of servers": framed(0x20, b"\0\0"),
}


def test_a_malformed_packet_ends_only_its_connection(tmp_path):
    async def scene(start):
        node = await start()
        reader = await node.client("reader", b"#")
        for name, packet in MALFORMED.items():
            assert await (await node.client(name, clean=True)).ask(packet) is None, name
        assert await (await node.dial()).ask(b"GET / HTTP/1.1\r\n\r\n") is None
        assert await (await node.dial()).ask(framed(0x10, field(b"MQIsdp") + b"\2")) == (0x20, b"\0\1")
        await node.group.broadcast(b"of another program")
        assert await reader.is_idle()
        assert node.server.incidents["refusals"] == len(MALFORMED) + 2

    play(scene, tmp_path)


def test_the_fuzzers_conversations_are_borne_with_any_byte_changed():
    chance = random.Random(1)
    for seed in fuzzed.seeds():
        fuzzed.run(seed)
        for _ in range(20):
            at = chance.randrange(len(seed))
            fuzzed.run(seed[:at] + chance.randbytes(1) + seed[at + 1 :])


def test_the_tree_of_filters_matches_as_the_specification_does():
    def matches(pattern, topic):
        if topic[0].startswith(b"$") and pattern[0] in (b"+", b"#"):
            return False
        if pattern[-1] == b"#":
            return all(map(fits, pattern[:-1], topic)) and len(topic) >= len(pattern) - 1
        return all(map(fits, pattern, topic)) and len(topic) == len(pattern)

    def fits(wanted, level):
        return wanted in (b"+", level)

    def words(*levels):
        return [each for size in (1, 2, 3) for each in itertools.product(levels, repeat=size) if each != (b"",)]

    patterns = [each for each in words(b"a", b"", b"$s", b"+", b"#") if is_filter(b"/".join(each))]
    tree = FilterTree()
    for pattern in patterns:
        tree.add(b"/".join(pattern), pattern, 0)
    for pattern in patterns[::3]:
        tree.remove(b"/".join(pattern), pattern)
    for topic in words(b"a", b"b", b"", b"$s"):
        found = sorted(pattern for each in tree.matches(b"/".join(topic)) for pattern in each)
        assert found == sorted(each for each in patterns if each not in patterns[::3] and matches(each, topic)), topic
