"""Ordinary clients get in, each listener has its way to log in, and the operator learns who does not stay in."""

import asyncio
import contextlib
import ssl

import pytest

from causalcast.cli.members.mqtt import parse_ports
from causalcast.mqtt import incidents
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.storage import MqttStorage, MqttStorageError
from causalcast.support.client_tls import renewing_context
from harness.mqtt import mqtt_node, password_line
from harness.mqtt_packets import connect, field, framed, publish
from harness.ports import HOST, free_port
from tests.cli.command import run
from tests.mqtt.edits import replace
from tests.mqtt.nodes import PUBCOMP, PUBREC, PUBREL, login, play
from tests.runtime.certificates import Files
from tests.waiting import wait_until

OUT = None
HASHES = password_line("ann")


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("passwords", "method", "users"),
    [
        # The client shows: nothing, ann's password, a wrong one, a certificate, both, a certificate and a wrong one.
        (HASHES, "", (OUT, OUT, OUT, OUT, "ann", OUT)),
        (HASHES, "?login=password", (OUT, "ann", OUT, OUT, "ann", OUT)),
        (HASHES, "?login=certificate", (OUT, OUT, OUT, "pump", "pump", "pump")),
        (HASHES, "?login=anonymous", ("", "ann", OUT, "", "ann", OUT)),
        ("ann", "?login=password", (OUT, "ann", OUT, OUT, "ann", OUT)),
        ("ann", "?login=certificate", (OUT, OUT, OUT, "pump", "pump", "pump")),
        ("ann", "?login=anonymous", ("",) * 6),
    ],
    ids=lambda value: "hashes" if value is HASHES else None,
)
def test_a_listener_admits_those_who_show_what_it_asks_for(tmp_path, passwords, method, users):
    files = Files(tmp_path / "tls")
    server = files.tls("localhost")
    device = files.tls("pump", common=True)
    replace(tmp_path / "users", passwords)
    replace(tmp_path / "acl", "pattern #")

    async def user_of(node, has_certificate, shown):
        context = ssl.create_default_context(cafile=server.authority)
        if has_certificate:
            context.load_cert_chain(device.certificate, device.key)
        with contextlib.suppress(ssl.SSLError):
            client = await node.dial(ssl=context, server_hostname="localhost")
            name = str(len(node.clients))
            if await client.ask(connect(name, **shown)) == (0x20, b"\0\0"):
                return node.server.broker.sessions.find(None, name).user
        return OUT

    async def scene(start):
        node = await start(access=MqttAccess(tmp_path / "users", tmp_path / "acl"))
        ports = parse_ports(
            [f"{HOST}:{node.port}{method}"],
            renewing_context(server.certificate, server.key, server.authority),
            lambda: renewing_context(server.certificate, server.key, None),
            has_passwords=True,
            allows_anonymous=False,
        )
        node.settings = node.settings._replace(ports=ports)
        await node.crash()
        logins = ({}, login("ann"), {"user": b"ann", "password": b"wrong"})
        assert [await user_of(node, has, shown) for has in (False, True) for shown in logins] == [*users]

    play(scene, tmp_path)


def test_a_listener_for_passwords_stays_closed_when_anonymous_clients_are_allowed(tmp_path):
    replace(tmp_path / "users", HASHES)

    async def scene(start):
        node = await start(access=MqttAccess(tmp_path / "users", allow_anonymous=True))
        assert (await node.client("a")).connack == b"\0\0"
        node.settings = node.settings._replace(ports=[node.settings.ports[0]._replace(login="password")])
        await node.crash()
        assert (await node.client("a")).connack == b"\0\5"

    play(scene, tmp_path)


@pytest.mark.parametrize("flags", [0, 0b00101000, 0b11000000], ids=["plain", "no will", "no login"])
def test_a_client_of_mqtt_3_1_has_a_session_and_may_repeat_its_packets(tmp_path, flags):
    hello = framed(0x10, field(b"MQIsdp") + bytes([3, flags, 0, 0]) + field(b"old"))
    repeated = 8

    async def scene(start):
        node = await start()
        old = await node.dial()
        assert await old.ask(hello) == (0x20, b"\0\0")
        assert await old.ask(framed(0x82 | repeated, b"\0\1" + field(b"command") + b"\1")) == (0x90, b"\0\1\1")
        assert await old.ask(publish(b"reading", b"7", 2, retain=True)) == (PUBREC, b"\0\1")
        assert await old.ask(framed(PUBREL | repeated, b"\0\1")) == (PUBCOMP, b"\0\1")
        assert await old.ask(framed(0xE0)) is None
        new = await node.client("new", b"reading")
        assert await new.payloads(1) == [b"7"]
        await new.publish(b"command", b"wake")
        old = await node.dial()
        assert await old.ask(hello) == (0x20, b"\0\0")  # the byte of Session Present is reserved
        assert await old.payloads(1) == [b"wake"]

    play(scene, tmp_path)


def test_the_log_says_why_a_device_dropped_out_at_a_bounded_rate(tmp_path, caplog):
    def address(client):
        return "{}:{}".format(*client.writer.get_extra_info("sockname"))

    async def scene(start):
        node = await start()
        first, second = [await node.client("clone") for _ in range(2)]
        why = f"another connection has the same client id, from {address(second)}"
        assert f"disconnects 'clone' at {address(first)}: {why}" in caplog.text
        pump = address(await node.client("pump", keep_alive=10))
        for _ in range(50):
            await node.client("clone")
            await asyncio.sleep(1)
        assert f"disconnects 'pump' at {pump}: its keep-alive has expired" in caplog.text
        assert caplog.text.count("'clone'") == incidents.LINES_PER_CLIENT
        assert (node.server.incidents["dropouts"], node.server.incidents["refusals"]) == (52, 0)

    play(scene, tmp_path)


def test_the_lines_that_were_left_out_are_counted_and_a_client_is_named_again_later(caplog):
    log = incidents.IncidentLog("hq")
    for name in ["clone"] * 100 + [*map(str, range(100))]:
        log.report("dropouts", "drops out", name)
    for _ in range(incidents.CLIENT_TICKS):
        log.tick()
    log.report("dropouts", "again", "clone")
    lines = [each.removeprefix("hq: MQTT: ") for each in caplog.messages]
    assert lines == [*["drops out"] * 10, "and 93 more (dropouts)", "and 97 more (dropouts of 'clone')", "again"]


@pytest.mark.parametrize(
    ("name", "text", "words"),
    [("users", "ann", "users: line 1"), ("acl", "ann", "acl: line 1"), ("users", "# nobody yet", "has no users")],
)
def test_a_node_whose_files_admit_nobody_says_so_until_they_are_mended(tmp_path, name, text, words):
    good = {"users": HASHES, "acl": "pattern #"}

    async def scene(start):
        for each, content in good.items():
            replace(tmp_path / each, content)
        node = await start(access=MqttAccess(tmp_path / "users", tmp_path / "acl"))
        replace(tmp_path / name, text)
        await asyncio.sleep(2)
        assert words in node.server.lockout()
        replace(tmp_path / name, good[name])
        await asyncio.sleep(2)
        assert not node.server.lockout()

    play(scene, tmp_path)


def test_a_node_that_cannot_save_its_sessions_says_that_it_admits_nobody(tmp_path, monkeypatch):
    async def fail(_):
        raise MqttStorageError("the disk is full")

    async def scene(start):
        node = await start()
        with monkeypatch.context() as patch:
            patch.setattr(MqttStorage, "write", fail)
            client = asyncio.create_task(node.client("device"))
            await asyncio.sleep(3)
            assert node.server.lockout() == "MQTT refuses logins: the disk is full"
        await client
        assert not node.server.lockout()

    play(scene, tmp_path)


def test_a_node_that_admits_nobody_fails_the_check_of_readiness(tmp_path):
    def check_until(status):
        wait_until(lambda: run("status", str(tmp_path / "control"), "--check").returncode == status)

    async def main():
        replace(tmp_path / "users", HASHES)
        options = ("--mqtt-password-file", str(tmp_path / "users"), "--control", str(tmp_path / "control"))
        async with mqtt_node("hq", tmp_path, f"{HOST}:{free_port()}", *options):
            for text, status in ((HASHES, 0), ("damaged", 1), (HASHES, 0)):
                replace(tmp_path / "users", text)
                check_until(status)

    asyncio.run(main())
