"""The real world: each site is a process of `causalcast store`, and a proxy lies on every link.

Some faults need the simulator, and are weaker here. A loss of power is a kill, a cut works in both directions, and a
disk is full by a limit on the size of files. Syncs do not fail, and neither disks nor links are slow.
"""

import asyncio
import contextlib
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Final, Self

from prometheus_client.parser import text_string_to_metric_families

from causalcast.testing.site import metric_values
from causalcast.virtual.disk import files_in
from chaos.sites.plan import FIXED_LIMITS, Plan
from chaos.sites.world import Exit, Files
from harness.network import Network
from harness.ports import HOST, free_port
from harness.processes import ROOT, SyncChild

PROBE_S: Final = 3.0


class _Machine:
    """The folder, the ports and the process of one site."""

    def __init__(self, name: str, root: Path, options: list[str]) -> None:
        self.disk = root / "disk"
        self.disk.mkdir(parents=True)
        self.clock_file = root / "clock"
        self.clock_file.write_text("0")
        self.client_port = free_port()
        self.site_port = free_port()
        self.metrics_port = free_port()
        self.process: SyncChild | None = None
        self.is_stopped = False
        self.file_size_limit = resource.RLIM_INFINITY
        self.log: list[tuple[float, str]] = []
        self.arguments = [name, "--journal", str(self.disk / "journal"), "--port", str(self.client_port), *options]
        self.arguments += ["--listen", f"{HOST}:{self.site_port}", "--metrics", f"{HOST}:{self.metrics_port}"]

    @property
    def pid(self) -> int | None:
        """That of the process, while one runs."""
        return self.process.pid if self.process is not None and self.process.poll() is None else None

    def send(self, number: int) -> None:
        """Send a signal, if a process runs."""
        if self.process is not None:
            self.process.send_signal(number)

    def limit_files(self) -> None:
        """Give the process the present limit on the size of its files."""
        if (pid := self.pid) is not None:
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_FSIZE, (self.file_size_limit, resource.RLIM_INFINITY))


class RealWorld:
    """A `World` of child processes. Use it with `async with`; nothing of it is left afterwards."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._began = time.monotonic()
        self._folder = Path(tempfile.mkdtemp(prefix="causalcast-sites-"))
        self._network = Network(plan.latency_s / 2)
        self._network.heard = defaultdict(bytearray)
        self._machines = {name: _Machine(name, self._folder / name, plan.options()) for name in plan.sites}

    async def __aenter__(self) -> Self:
        ports = {name: await self._network.add(name, each.site_port) for name, each in self._machines.items()}
        addresses = {name: f"{HOST}:{port}" for name, port in ports.items()}
        for name, machine in self._machines.items():
            machine.arguments += ["--advertise", addresses[name], "--join", ",".join(addresses.values())]
        return self

    async def __aexit__(self, *_: object) -> None:
        for name in self._machines:
            self.kill(name)
        await self._network.__aexit__()
        shutil.rmtree(self._folder)

    def now(self) -> float:
        return time.monotonic() - self._began

    async def dial(self, site: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection(HOST, self._machines[site].client_port)

    def site_at(self, host: str, port: int) -> str:
        return next((site for site, each in self._machines.items() if (HOST, each.client_port) == (host, port)), "")

    async def why_not_ready(self, site: str) -> str:
        text = (await self._get(site, "/readyz")).strip()
        return "" if text == "ok" else text or "no answer"

    async def metrics(self, site: str) -> dict[str, float]:
        return metric_values(text_string_to_metric_families(await self._get(site, "/metrics")))

    async def _get(self, site: str, path: str) -> str:
        machine = self._machines[site]
        if machine.is_stopped:
            return ""
        with contextlib.suppress(OSError):
            async with asyncio.timeout(PROBE_S):
                reader, writer = await asyncio.open_connection(HOST, machine.metrics_port)
                with contextlib.closing(writer):
                    writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                    return (await reader.read()).partition(b"\r\n\r\n")[2].decode()
        return ""

    def log(self, site: str) -> list[tuple[float, str]]:
        return self._machines[site].log

    def files(self, site: str) -> Files:
        machine = self._machines[site]
        if (pid := machine.pid) is not None and not machine.is_stopped:
            machine.send(signal.SIGSTOP)
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        files = {name: path.read_bytes() for name, path in files_in(machine.disk).items()}
        if not machine.is_stopped:
            machine.send(signal.SIGCONT)
        return files

    def has_received(self, site: str, marker: bytes) -> bool:
        assert self._network.heard is not None
        return marker in self._network.heard[site] or any(marker in data for data in self.files(site).values())

    def run_beside(self, site: str, program: Callable[[Path], Coroutine[None, None, None]]) -> bool:
        return False

    def is_running(self, site: str) -> bool:
        return self._machines[site].pid is not None

    def last_exit(self, site: str) -> Exit | None:
        machine = self._machines[site]
        status = machine.process.poll() if machine.process is not None else None
        # A SIGTERM before the site has its handler ends the process at once.
        if status is None or status in (-signal.SIGKILL, -signal.SIGTERM):
            return None
        return Exit(status, machine.log[-1][1] if machine.log else "")

    def start(self, site: str) -> None:
        machine = self._machines[site]
        orders = json.dumps({"limits": FIXED_LIMITS | self._plan.limits, "clock_file": str(machine.clock_file)})
        line = [sys.executable, "-m", "chaos.sites.real_site", orders, "store", *machine.arguments]
        # The log goes through a pipe, which the limit on files does not touch.
        machine.process = SyncChild(line, cwd=ROOT, stderr=subprocess.PIPE)
        machine.is_stopped = False
        machine.limit_files()
        pipe = machine.process.stderr
        assert pipe is not None
        loop = asyncio.get_running_loop()

        def read_log() -> None:
            if data := os.read(pipe.fileno(), 2**16):
                machine.log += [(self.now(), text) for text in data.decode(errors="replace").splitlines()]
            else:
                loop.remove_reader(pipe)
                pipe.close()

        loop.add_reader(pipe, read_log)

    def add_options(self, site: str, *options: str) -> None:
        self._machines[site].arguments += options

    def start_from_backup(self, site: str, files: Files, source: str) -> str:
        name = f"restored-{len(self._machines)}"
        folder = self._folder / f"{name}-backup"
        folder.mkdir()
        for file, data in files.items():
            (folder / file).write_bytes(data)
        self._machines[name] = _Machine(site, self._folder / name, ["--partial", "--restore", str(folder / source)])
        self.start(name)
        return name

    def terminate(self, site: str) -> None:
        self._machines[site].send(signal.SIGTERM)

    def kill(self, site: str) -> None:
        if (process := self._machines[site].process) is not None:
            process.kill()
            process.wait()

    def stop(self, site: str) -> None:
        self._machines[site].is_stopped = True
        self._machines[site].send(signal.SIGSTOP)

    def resume(self, site: str) -> None:
        self._machines[site].is_stopped = False
        self._machines[site].send(signal.SIGCONT)

    def lose_power(self, site: str) -> None:
        self.kill(site)

    def restore_disk(self, site: str, files: Files) -> None:
        self.kill(site)
        disk = self._machines[site].disk
        shutil.rmtree(disk)
        disk.mkdir()
        for name, data in files.items():
            (disk / name).parent.mkdir(exist_ok=True)
            (disk / name).write_bytes(data)

    def rename_file(self, site: str, old: str, new: str) -> None:
        disk = self._machines[site].disk
        (disk / old).rename(disk / new)

    def fill_disk(self, site: str, *, full: bool) -> None:
        self._machines[site].file_size_limit = 0 if full else resource.RLIM_INFINITY
        self._machines[site].limit_files()

    def fail_syncs(self, site: str, count: int) -> None:
        """Only the simulator can."""

    def slow_disk(self, site: str, *, slow: bool) -> None:
        """Only the simulator can."""

    def hang_disk(self, site: str, *, hung: bool) -> None:
        """Only the simulator can."""

    def before_sync(self, site: str, call: Callable[[], object] | None) -> None:
        """Only the simulator can."""

    def set_clock(self, site: str, ahead_s: float) -> None:
        machine = self._machines[site]
        draft = machine.clock_file.with_suffix(".new")
        draft.write_text(str(ahead_s))
        draft.replace(machine.clock_file)

    def cut(self, sender: str, receiver: str) -> None:
        self._network.cut([frozenset((sender, receiver))])

    def mend(self, sender: str, receiver: str) -> None:
        self._network.heal([frozenset((sender, receiver))])

    def reset(self, one: str, other: str) -> None:
        self._network.reset(frozenset((one, other)))

    def add_latency(self, sender: str, receiver: str, seconds: float) -> bool:
        return False  # all links have the plan's mean latency

    def limit_rate(self, site: str, bytes_per_s: float | None) -> bool:
        return False
