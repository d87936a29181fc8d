"""The part of `bench_mqtt` that shows what one home and the hub pay for the other homes.

The hub, the root above it and the measured home are processes. The other homes of causalcast run in this process.
"""

import asyncio
import contextlib
import re
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.mqtt_disk import written
from benchmarks.mqtt_fleet import cpu_us
from benchmarks.report import Case
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.directory import interest_of
from causalcast.mqtt.server import MqttServer
from causalcast.mqtt.settings import MqttPort, MqttSettings
from causalcast.runtime.api.opening import open_member
from harness.mqtt import BrokerChild, mosquitto, mqtt_node
from harness.mqtt_packets import connect, publish, subscribe
from harness.ports import HOST, free_port

SECONDS: Final = 15
SETTLE_S: Final = 6
ARRIVAL_S: Final = 60
PAYLOAD_BYTES: Final = 100
CASES: Final = {"2 homes": (2, 1), "50 homes": (50, 1), "2 homes with the traffic of 50": (2, 25)}
"""The homes, and how many messages each sends in a second. Each gets as many."""


def _on_line(home: BrokerChild) -> int:
    """Return the payload of TCP in both directions, on all connections of a broker but those of its clients."""
    table = subprocess.run(["ss", "-tinpOH"], capture_output=True, text=True, check=True).stdout
    rows = (row for row in table.splitlines() if f"pid={home.pid}," in row and f":{home.port} " not in row)
    return sum(int(count) for row in rows for count in re.findall(r"bytes_(?:acked|received):(\d+)", row))


async def _start_inner_home(exits: contextlib.AsyncExitStack, name: str, hub: str) -> int:
    """Run a home in this process, without a journal, and return its port."""
    port = free_port()
    prefix = f"{name}/".encode()
    group = open_member(
        f"hq.hub.{name}", listen=f"{HOST}:{free_port()}", join=hub, stack="locamu", interest=interest_of(prefix)
    )
    await exits.enter_async_context(group)
    server = MqttServer(group, MqttSettings([MqttPort(HOST, port)], prefix=prefix), MqttAccess(), None)
    exits.callback(asyncio.create_task(server.run()).cancel)
    await asyncio.wait_for(server.is_serving.wait(), ARRIVAL_S)
    return port


async def _run(folder: Path, homes: int, rate: int, *, is_ours: bool) -> dict[str, float]:
    """Return the first home's bytes for each of its messages, and the hub's CPU time for each message."""
    names = [f"home{number:02}" for number in range(homes)]
    async with contextlib.AsyncExitStack() as exits:
        if is_ours:
            above = f"{HOST}:{free_port()}"
            address = f"{HOST}:{free_port()}"
            await exits.enter_async_context(mqtt_node("hq", folder, above))
            hub = await exits.enter_async_context(mqtt_node("hq.hub", folder, address, "--join", above))
            options = ("--join", address, "--mqtt-prefix", f"{names[0]}/")
            home = mqtt_node(f"hq.hub.{names[0]}", folder, f"{HOST}:{free_port()}", *options)
            await exits.enter_async_context(home)
            ports = [home.port, *[await _start_inner_home(exits, name, address) for name in names[1:]]]
        else:
            hub = await exits.enter_async_context(mosquitto("hub", folder))
            bridges = []
            for name in names:
                lines = (f"connection {name}", f"address {HOST}:{hub.port}", f'topic # both 1 "" {name}/')
                bridges.append(await exits.enter_async_context(mosquitto(name, folder, *lines)))
            home = bridges[0]
            ports = [each.port for each in bridges]
        clients = [await asyncio.open_connection(HOST, port) for port in (hub.port, *ports)]
        for _, writer in clients:
            exits.callback(writer.close)
            writer.write(connect("client", clean=True) + subscribe(b"command", b"+/reading", options=0))
        await asyncio.sleep(SETTLE_S)

        async def talk(index: int) -> None:
            """Send a home's readings and commands. The homes' turns are spread evenly."""
            reader, writer = clients[index + 1]
            await asyncio.sleep(index / homes / rate)
            for number in range(SECONDS * rate):
                payload = b"%0*d" % (PAYLOAD_BYTES, number)
                writer.write(publish(b"reading", payload, 1, number + 1))
                topic = f"{names[index]}/command".encode()
                clients[0][1].write(publish(topic, payload, 1, number * homes + index + 1))
                await asyncio.gather(asyncio.wait_for(reader.readuntil(payload), ARRIVAL_S), asyncio.sleep(1 / rate))

        async def collect() -> None:
            for _ in range(SECONDS * rate * homes):
                await asyncio.wait_for(clients[0][0].readuntil(b"/reading"), ARRIVAL_S)

        line = _on_line(home)
        disk = written(home.pid)
        cpu = cpu_us(hub)
        await asyncio.gather(collect(), *map(talk, range(homes)))
        messages = 2 * SECONDS * rate
        return {
            "hub_us": (cpu_us(hub) - cpu) / messages / homes,
            "line_bytes": (_on_line(home) - line) / messages,
            "disk_bytes": (written(home.pid) - disk) / messages,
        }


async def measure_homes(folder: Path) -> list[Case]:
    """Run each case with nodes, and with Mosquitto's bridges."""
    cases = []
    for name, (homes, rate) in CASES.items():
        ours = await _run(Path(tempfile.mkdtemp(dir=folder)), homes, rate, is_ours=True)
        theirs = await _run(Path(tempfile.mkdtemp(dir=folder)), homes, rate, is_ours=False)
        cases.append(Case(name, ours | {f"mosquitto_{key}": value for key, value in theirs.items()}))
    return cases
