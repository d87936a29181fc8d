"""The part of `bench_mqtt` that has many devices at one broker. Each case starts Mosquitto and our node afresh.

A crowd dials all at once from one process. Each device has its own user and a persistent session, waits `PATIENCE_S`
for CONNACK, and tries again one to three seconds after a failure.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import re
import ssl
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trustme

from benchmarks.report import Case
from harness.mqtt import mosquitto, mqtt_node, password_line
from harness.mqtt_packets import connect, publish, subscribe
from harness.ports import HOST, free_port
from harness.processes import RunError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from harness.mqtt import BrokerChild
    from harness.processes import Child

DEVICES: Final = 10_000
IDLE_DEVICES: Final = 1_000
RETAINED_TOPICS: Final = 110_000
CROWDS: Final = {20_000: 1_200, 1_000: 3_000}
"""By the iterations of their hashes, the sizes of the crowds without TLS. Mosquitto 2.1 hashes with 1,000."""
PATIENCE_S: Final = 60
CROWD_S: Final = 300
"""Devices that are not in after so long count as locked out."""


def cpu_us(child: Child) -> float:
    """Return the CPU time of all threads of a process."""
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{child.pid}/task").glob("*/schedstat")) / 1e3


def _bytes(child: Child, kind: str) -> int:
    [kib] = re.findall(rf"{kind}:\s*(\d+)", Path(f"/proc/{child.pid}/status").read_text())
    return int(kib) * 1024


class FleetBench:
    """The cases for one of the two brokers."""

    def __init__(self, folder: Path, *, is_ours: bool) -> None:
        self._folder = folder
        self._is_ours = is_ours
        self._pem = folder / f"{'node' if is_ours else 'mosquitto'}.pem"
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority = trustme.CA()
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(self._pem)
        authority.configure_trust(self._tls)

    def _broker(self, *, has_tls: bool = False, iterations: int = 0) -> BrokerChild:
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        options = []
        settings = ["set_tcp_nodelay true", "connection_messages false"]
        if has_tls:
            options += ["--client-tls-certificate", str(self._pem)]
            settings += [f"certfile {self._pem}", f"keyfile {self._pem}"]
        if iterations:
            hashed = password_line("", "secret", iterations)
            users = folder / "users"
            users.touch(0o600)
            users.write_text("".join(f"d{number}{hashed}" for number in range(DEVICES)))
            options += ["--mqtt-password-file", str(users)]
            settings += [f"password_file {users}"]
        if self._is_ours:
            return mqtt_node("hq", folder, f"{HOST}:{free_port()}", *options)
        return mosquitto("one", folder, *settings)

    @contextlib.asynccontextmanager
    async def _crowd(self, port: int, size: int, *, has_tls: bool, at_once: int = DEVICES) -> AsyncIterator[int]:
        """Keep a crowd connected for the length of the block, and give the number of devices that got in."""
        places = asyncio.Semaphore(at_once)
        writers = []

        async def is_admitted(name: str) -> bool:
            with contextlib.suppress(OSError, EOFError), contextlib.ExitStack() as on_failure:
                async with places, asyncio.timeout(PATIENCE_S):
                    reader, writer = await asyncio.open_connection(HOST, port, ssl=self._tls if has_tls else None)
                    on_failure.callback(writer.transport.abort)
                    writer.write(connect(name, keep_alive=600, user=name.encode(), password=b"secret"))
                    if (await reader.readexactly(4))[3] == 0:
                        on_failure.pop_all()
                        writers.append(writer)
                        return True
            return False

        async def device(name: str) -> None:
            while not await is_admitted(name):
                await asyncio.sleep(random.uniform(1, 3))

        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(device(f"d{number}") for number in range(size))), CROWD_S)
        try:
            yield len(writers)
        finally:
            for writer in writers:
                writer.transport.abort()

    async def idle(self) -> dict[str, float]:
        async with self._broker(has_tls=True) as broker:
            before = _bytes(broker, "VmRSS")
            async with self._crowd(broker.port, IDLE_DEVICES, has_tls=True, at_once=50) as count:
                return {"memory of an idle TLS client (kB)": (_bytes(broker, "VmRSS") - before) / count / 1e3}

    async def retained(self) -> dict[str, float]:
        topics = [b"homeassistant/sensor/dev%d_%d/state" % divmod(number, 11) for number in range(RETAINED_TOPICS)]
        async with self._broker() as broker:
            reader, writer = await asyncio.open_connection(HOST, broker.port)
            writer.write(connect("writer", clean=True))
            writer.write(b"".join(publish(topic, b"21.5", 0, retain=True) for topic in topics) + publish(b"end", b""))
            await reader.readexactly(8)
            writer.close()
            await broker.terminate()
            await broker.start()
            reader, writer = await asyncio.open_connection(HOST, broker.port)
            writer.write(connect("reader", clean=True) + subscribe(topics[-1]))
            await asyncio.wait_for(reader.readuntil(b"21.5"), PATIENCE_S)
            writer.close()
            return {f"{RETAINED_TOPICS:,} retained topics after a restart (MiB)": _bytes(broker, "VmHWM") / 2**20}

    async def logins(self) -> dict[str, float]:
        figures = {}
        for iterations, size in CROWDS.items():
            async with self._broker(iterations=iterations) as broker:
                before = cpu_us(broker)
                async with self._crowd(broker.port, size, has_tls=False) as count:
                    name = f"logins for a CPU second, {size:,} devices, {iterations:,} iterations"
                    figures[name] = 1e6 * count / (cpu_us(broker) - before)
        return figures

    async def reconnection(self) -> dict[str, float]:
        """The devices have sessions, and return to a broker that was restarted."""
        async with self._broker(has_tls=True, iterations=101) as broker:
            async with self._crowd(broker.port, DEVICES, has_tls=True, at_once=50) as count:
                if count < DEVICES:
                    raise RunError(f"only {count:,} devices could connect one after another: raise `ulimit -Hn`")
                await broker.terminate()
            await broker.start()
            before = cpu_us(broker)
            async with self._crowd(broker.port, DEVICES, has_tls=True) as count:
                return {
                    f"{DEVICES:,} devices reconnect with TLS and passwords: admitted": count,
                    "the same: peak memory (MiB)": _bytes(broker, "VmHWM") / 2**20,
                    "the same: CPU (s)": (cpu_us(broker) - before) / 1e6,
                }


async def measure_fleet(folder: Path) -> list[Case]:
    """Run each case for both brokers in turn."""
    benches = [FleetBench(folder, is_ours=is_ours) for is_ours in (False, True)]
    cases = []
    for run in (FleetBench.idle, FleetBench.retained, FleetBench.logins, FleetBench.reconnection):
        theirs, ours = [await run(bench) for bench in benches]
        for name, figure in ours.items():
            ratio = figure / theirs[name]
            cases.append(Case(name, {"mosquitto": theirs[name], "mqtt_node": figure, "ratio_to_mosquitto": ratio}))
    return cases
