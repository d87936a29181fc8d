"""The part of `bench_mqtt` that counts the bytes which a quiet home's broker sends to its disk."""

import asyncio
import contextlib
import os
import re
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.report import Case
from harness.mqtt import BrokerChild, mosquitto, mqtt_node
from harness.mqtt_packets import connect, publish, subscribe
from harness.ports import HOST, free_port
from harness.processes import RunError

SECONDS: Final = 120
"""The length of a run. It has two of a node's saves."""
SETTLE_S: Final = 70
"""By then a node has saved what its start has changed."""
READINGS_A_SECOND: Final = 5
PAYLOAD_BYTES: Final = 100
DAY_S: Final = 86_400
CASES: Final = {
    "the readings stay at the site (MB a day)": ("--mqtt-local", "#"),
    "they go to the hub (MB a day)": ("--mqtt-up", "#"),
}


def written(pid: int) -> int:
    """Return the bytes that a process has sent to its disks."""
    [count] = re.findall(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)
    return int(count)


async def _megabytes_a_day(hub: BrokerChild, site: BrokerChild, *, is_local: bool) -> float:
    """Return what the site writes, once a subscriber has had all readings."""
    async with hub, site, contextlib.AsyncExitStack() as exits:
        reader, subscriber = await asyncio.open_connection(HOST, (site if is_local else hub).port)
        _, sensors = await asyncio.open_connection(HOST, site.port)
        exits.callback(subscriber.close)
        exits.callback(sensors.close)
        subscriber.write(connect("home", clean=True) + subscribe(b"zigbee2mqtt/#", options=0))
        sensors.write(connect("sensors", clean=True))
        await asyncio.sleep(SETTLE_S)
        before = written(site.pid)
        for number in range(READINGS_A_SECOND * SECONDS):
            payload = b"%0*d" % (PAYLOAD_BYTES, number)
            sensors.write(publish(b"zigbee2mqtt/sensor%d" % (number % 40), payload, 0))
            await asyncio.gather(asyncio.wait_for(reader.readuntil(payload), 60), asyncio.sleep(1 / READINGS_A_SECOND))
        return (written(site.pid) - before) / SECONDS * DAY_S / 1e6


async def _case(folder: Path, name: str) -> Case:
    is_local = "--mqtt-local" in CASES[name]
    ours = Path(tempfile.mkdtemp(dir=folder))
    address = f"{HOST}:{free_port()}"
    root = mqtt_node("hq", ours, address)
    node = mqtt_node("hq.home", ours, f"{HOST}:{free_port()}", "--join", address, *CASES[name])
    theirs = Path(tempfile.mkdtemp(dir=folder))
    hub = mosquitto("hub", theirs)
    bridge = () if is_local else ("connection up", f"address {HOST}:{hub.port}", "topic # out 0")
    pairs = {"mosquitto": (hub, mosquitto("home", theirs, *bridge)), "mqtt_node": (root, node)}
    figures = await asyncio.gather(*(_megabytes_a_day(*pair, is_local=is_local) for pair in pairs.values()))
    return Case(name, dict(zip(pairs, figures, strict=True)))


async def measure_disk(folder: Path) -> list[Case]:
    """Run all cases at once, since they mostly sleep."""
    before = written(os.getpid())
    (folder / "probe").write_bytes(bytes(2**16))
    if written(os.getpid()) == before:
        raise RunError(f"the file system of {folder} counts no writes: set TMPDIR to a folder on a disk")
    return await asyncio.gather(*(_case(folder, name) for name in CASES))
