"""The part of `bench_mqtt` that has many devices at one broker. Each case starts Mosquitto and our node afresh."""

import asyncio
import re
import tempfile
from pathlib import Path
from typing import Final

import trustme

from benchmarks.mqtt_crowd import PASSWORD, PATIENCE_S, crowd
from benchmarks.report import Case
from harness.mqtt import BrokerChild, mosquitto, mqtt_node, password_line
from harness.mqtt_packets import connect, publish, subscribe
from harness.ports import HOST, free_port
from harness.processes import Child, RunError

DEVICES: Final = 10_000
IDLE_DEVICES: Final = 500
RETAINED_TOPICS: Final = 110_000
CROWD: Final = 3_000
LOGINS_S: Final = 15
"""The logins of a crowd without TLS are counted for at most so long."""
ITERATIONS: Final = (20_000, 1_000)
"""Those of that crowd's hashes. Mosquitto 2.1 hashes with 1,000."""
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
        trustme.CA().issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(self._pem)

    def _broker(self, folder: Path | None = None, *, has_tls: bool = False, iterations: int = 0) -> BrokerChild:
        folder = folder or Path(tempfile.mkdtemp(dir=self._folder))
        options = []
        settings = ["set_tcp_nodelay true", "connection_messages false"]
        if has_tls:
            options += ["--client-tls-certificate", str(self._pem)]
            settings += [f"certfile {self._pem}", f"keyfile {self._pem}"]
        if iterations:
            hashed = password_line("", PASSWORD, iterations)
            users = folder / "users"
            users.touch(0o600)
            users.write_text("".join(f"d{number}{hashed}" for number in range(DEVICES)))
            options += ["--mqtt-password-file", str(users)]
            settings += [f"password_file {users}"]
        if self._is_ours:
            return mqtt_node("hq", folder, f"{HOST}:{free_port()}", *options)
        return mosquitto("one", folder, *settings)

    async def idle(self) -> dict[str, float]:
        async with self._broker(has_tls=True) as broker:
            before = _bytes(broker, "VmRSS")
            with crowd(broker.port, IDLE_DEVICES, CROWD_S, has_tls=True, at_once=50) as count:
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
        for iterations in ITERATIONS:
            async with self._broker(iterations=iterations) as broker:
                before = cpu_us(broker)
                with crowd(broker.port, CROWD, LOGINS_S, has_tls=False) as count:
                    name = f"logins for a CPU second, {CROWD:,} devices, {iterations:,} iterations"
                    figures[name] = 1e6 * count / (cpu_us(broker) - before)
        return figures

    async def reconnection(self) -> dict[str, float]:
        """The devices have sessions, and return to a broker that was restarted. Their first visit needs no TLS."""
        async with self._broker(iterations=101) as broker:
            with crowd(broker.port, DEVICES, CROWD_S, has_tls=False, at_once=50) as count:
                if count < DEVICES:
                    raise RunError(f"only {count:,} devices could connect one after another: raise `ulimit -Hn`")
                await broker.terminate()
        async with self._broker(broker.log.parent, has_tls=True, iterations=101) as broker:
            before = cpu_us(broker)
            with crowd(broker.port, DEVICES, CROWD_S, has_tls=True) as count:
                return {
                    f"{DEVICES:,} devices reconnect with TLS and passwords: admitted": count,
                    "the same: peak memory (MiB)": _bytes(broker, "VmHWM") / 2**20,
                    "the same: CPU (s)": (cpu_us(broker) - before) / 1e6,
                }


async def measure_fleet(folder: Path) -> list[Case]:
    """Run each case for both brokers in turn."""
    benches = [FleetBench(folder, is_ours=is_ours) for is_ours in (True, False)]
    cases = []
    for run in (FleetBench.idle, FleetBench.retained, FleetBench.logins, FleetBench.reconnection):
        ours, theirs = [await run(bench) for bench in benches]
        for name, figure in ours.items():
            ratio = figure / theirs[name]
            cases.append(Case(name, {"mosquitto": theirs[name], "mqtt_node": figure, "ratio_to_mosquitto": ratio}))
    return cases
