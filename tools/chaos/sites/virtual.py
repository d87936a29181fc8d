"""The simulated world: all sites in this process, on the virtual machines of `causalcast.testing`."""

import asyncio
import hashlib
import math
import traceback
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Final

from causalcast.store.engine.places.ciphers import Sealer
from causalcast.testing import Cluster
from causalcast.testing.site import KILLED
from causalcast.virtual.bottleneck import Bottleneck
from causalcast.virtual.disk import MEAN_SYNC_S
from chaos.sites.plan import Plan
from chaos.sites.world import Exit, Files

TIME_OF_DAY: Final = 1_800_000_000
SLOW_SYNC_S: Final = 0.3
SEAL_BYTES: Final = 16
"""A sealed batch is known by so many of its last bytes, which are its tag."""
SOCKET_BYTES: Final = 8 * 1024
"""Small, so that a peer which reads nothing is soon felt."""


class VirtualWorld:
    """A `World` in an open cluster. `digest` covers every byte that was sent, with its time."""

    def __init__(self, cluster: Cluster, plan: Plan) -> None:
        self.digest = hashlib.sha256()
        self._cluster = cluster
        self._network = cluster.network
        self._network.socket_bytes = SOCKET_BYTES
        self._network.observer = self._observe
        self._traffic = {name: bytearray() for name in plan.sites}
        self._sites = {name: cluster.site(name, *plan.options(), start=False) for name in plan.sites}
        for site in self._sites.values():
            site.options += ["--set", f"sentinel-announce={site.host}:{site.port}"]
            site.options += ["--join", ",".join(each.address for each in self._sites.values())]
        self._temporary_folder = bytes(site.disk.folder.parent.parent)
        self._programs: dict[str, list[Callable[[Path], Coroutine[None, None, None]]]] = {}
        self._sealed: dict[bytes, bytes] = {}
        """By the end of each sealed batch, what it contains."""
        self._note_seals()

    def _note_seals(self) -> None:
        """Let the checker look into every sealed batch. This changes the store of this process for good."""
        seal = Sealer.seal

        def noted(sealer: Sealer, batch: bytes) -> bytes:
            sealed = seal(sealer, batch)
            self._sealed[sealed[-SEAL_BYTES:]] = batch
            return sealed

        Sealer.seal = noted  # type: ignore[method-assign, assignment]

    def _observe(self, sender: str, receiver: str, data: bytes) -> None:
        self.digest.update(f"{self.now()!r} {sender}>{receiver} ".encode())
        self.digest.update(data.replace(self._temporary_folder, b""))  # errors name files
        if receiver in self._traffic:
            self._traffic[receiver] += data

    def now(self) -> float:
        return self._network.loop.time()

    async def dial(self, site: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection(self._sites[site].host, self._sites[site].port)

    def site_at(self, host: str, port: int) -> str:
        return next((name for name, site in self._sites.items() if (site.host, site.port) == (host, port)), "")

    async def why_not_ready(self, site: str) -> str:
        return self._sites[site].why_not_ready()

    async def metrics(self, site: str) -> dict[str, float]:
        return self._sites[site].metrics()

    def log(self, site: str) -> list[tuple[float, str]]:
        return self._sites[site].log

    def files(self, site: str) -> Files:
        return self._sites[site].disk.snapshot()

    def has_received(self, site: str, marker: bytes) -> bool:
        forms = [marker, *(end for end, batch in self._sealed.items() if marker in batch)]
        return any(form in data for data in (bytes(self._traffic[site]), *self.files(site).values()) for form in forms)

    def is_running(self, site: str) -> bool:
        return self._sites[site].is_running

    def last_exit(self, site: str) -> Exit | None:
        status = self._sites[site].exit_status
        error = self._sites[site].error
        if status is None or status == KILLED:
            return None
        return Exit(status, "".join(traceback.format_exception(error, limit=-4)) if error else "")

    def start(self, site: str) -> None:
        self._sites[site].start()
        for program in self._programs.get(site, ()):
            self._run_in_process(site, program)

    def _run_in_process(self, site: str, program: Callable[[Path], Coroutine[None, None, None]]) -> None:
        if (process := self._sites[site]._process) is not None:
            self._network.loop.create_task(program(self._sites[site].disk.folder), context=process.context())

    def add_options(self, site: str, *options: str) -> None:
        self._sites[site].options += options

    def run_beside(self, site: str, program: Callable[[Path], Coroutine[None, None, None]]) -> bool:
        self._programs.setdefault(site, []).append(program)
        self._run_in_process(site, program)
        return True

    def start_from_backup(self, site: str, files: Files, source: str) -> str:
        machine = f"restored {len(self._sites)}"
        restored = self._sites[machine] = self._cluster.site(machine, start=False)
        restored.restore_disk({f"backup/{name}": data for name, data in files.items()})
        restored.name = site
        restored.options += ["--join", "", "--partial", "--restore", str(restored.disk.folder / "backup" / source)]
        restored.start()
        return machine

    def terminate(self, site: str) -> None:
        self._sites[site].terminate()

    def kill(self, site: str) -> None:
        self._sites[site].kill()

    def stop(self, site: str) -> None:
        self._sites[site].stop()

    def resume(self, site: str) -> None:
        self._sites[site].resume()

    def lose_power(self, site: str) -> None:
        self._sites[site].lose_power()

    def restore_disk(self, site: str, files: Files) -> None:
        self._sites[site].restore_disk(files)

    def rename_file(self, site: str, old: str, new: str) -> None:
        folder = self._sites[site].disk.folder
        (folder / old).rename(folder / new)

    def fill_disk(self, site: str, *, full: bool) -> None:
        self._sites[site].disk.full = full

    def fail_syncs(self, site: str, count: int) -> None:
        self._sites[site].disk.failing_syncs = count

    def slow_disk(self, site: str, *, slow: bool) -> None:
        self._sites[site].disk.mean_sync_s = SLOW_SYNC_S if slow else MEAN_SYNC_S

    def hang_disk(self, site: str, *, hung: bool) -> None:
        self._sites[site].disk.hung = hung

    def before_sync(self, site: str, call: Callable[[], object] | None) -> None:
        self._sites[site].disk.before_sync = call

    def set_clock(self, site: str, ahead_s: float) -> None:
        self._sites[site].set_clock(ahead_s)

    def cut(self, sender: str, receiver: str) -> None:
        self._network.cut(sender, receiver)

    def mend(self, sender: str, receiver: str) -> None:
        self._network.mend(sender, receiver)

    def reset(self, one: str, other: str) -> None:
        self._network.reset(one, other)

    def add_latency(self, sender: str, receiver: str, seconds: float) -> bool:
        latency_s = self._network.latency_s
        latency_s[sender, receiver] = max(latency_s.get((sender, receiver), 0) + seconds, 0)
        return True

    def limit_rate(self, site: str, bytes_per_s: float | None) -> bool:
        bottlenecks = self._network.bottlenecks
        links = [(other, site) for other in self._sites if other != site]
        for link in links:
            if (former := bottlenecks.pop(link, None)) is not None:
                former.bytes_per_s = math.inf  # a busy connection stays in it until it is empty
        if bytes_per_s is not None:
            bottlenecks |= dict.fromkeys(links, Bottleneck(asyncio.get_running_loop(), bytes_per_s, SOCKET_BYTES))
        return True
