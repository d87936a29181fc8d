"""The manual's move from bridges to a tree, with its own commands. Only their addresses are replaced."""

import asyncio
import contextlib
import re
import shlex
import sys
from collections import defaultdict

import pytest

from harness.mqtt import MOSQUITTO, BrokerChild, mosquitto, password_line
from harness.mqtt_packets import connect, publish
from harness.ports import HOST, free_port
from harness.processes import ROOT
from tests.mqtt.edits import replace
from tests.mqtt.nodes import RawClient, login

STEPS = (ROOT / "docs/addons/mqtt.md").read_text("utf-8").split("## Move one site at a time")[1].split("\n## ")[0]


def nodes_of_the_manual(folder):
    ports = defaultdict(free_port)
    for command in re.findall(r"^causalcast node .*", STEPS.replace("\\\n", ""), re.MULTILINE):
        words = shlex.split(re.sub(r"\S+:\d+", lambda found: f"{HOST}:{ports[found[0]]}", command))
        port = int(words[words.index("--mqtt") + 1].rpartition(":")[2])
        yield BrokerChild(words[2], [sys.executable, "-m", *words], folder, port)


@contextlib.asynccontextmanager
async def client_of(broker, *patterns):
    client = RawClient(*await asyncio.open_connection(HOST, broker.port))
    with contextlib.closing(client.writer):
        assert await client.ask(connect("", clean=True, **login("ann"))) == (0x20, b"\0\0")
        if patterns:
            await client.subscribe(*patterns, options=0)
        yield client


async def crossing(source, target):
    """Which topics get from one broker to the other."""
    async with client_of(source) as writer, client_of(target, b"+/x") as reader:
        writer.send(b"".join(publish(each + b"/x", each, 0) for each in (b"lamp", b"tele", b"cmnd", b"alarm")))
        got = []
        while b"alarm" not in got:
            got += await reader.payloads(1)
        return got


needs_mosquitto = pytest.mark.skipif(MOSQUITTO is None, reason="needs Debian's mosquitto")


@pytest.mark.parametrize("is_moved", [True, pytest.param(False, marks=needs_mosquitto)])
def test_the_same_topics_cross_before_and_after_a_site_has_moved(tmp_path, monkeypatch, is_moved):
    monkeypatch.chdir(tmp_path)
    replace(tmp_path / "secret", "a secret that all nodes of this tree share")
    replace(tmp_path / "passwd", password_line("ann"))
    root, hub, site = nodes_of_the_manual(tmp_path)
    [state] = re.findall(r"`(\$SYS/\S+)`", STEPS)
    if not is_moved:
        bridge = ("connection up", f"address {HOST}:{hub.port}", "remote_username ann", "remote_password ann")
        site = mosquitto("oslo", tmp_path, *bridge, *re.findall("^topic .*", STEPS, re.MULTILINE))

    async def main():
        async with root, hub, site, client_of(hub) as office, client_of(site, b"alarm/ready") as lamp:
            await office.publish(b"alarm/ready", b"1", retain=True)
            await lamp.message()
            if is_moved:
                await office.subscribe(state.encode())
                while await office.payloads(1) != [b"1"]:
                    pass
            assert await crossing(site, hub) == [b"tele", b"alarm"]
            assert await crossing(hub, site) == [b"cmnd", b"alarm"]

    asyncio.run(main())
