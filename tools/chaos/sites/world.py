"""What a run needs of the machines on which its sites run."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import NamedTuple, Protocol, TypeAlias

Files: TypeAlias = dict[str, bytes]


class Exit(NamedTuple):
    """How a process has ended by itself."""

    status: int
    text: str


class World(Protocol):
    """Machines with a site each. An act on a process does nothing while the machine has none."""

    def now(self) -> float:
        """Return the seconds since the world began, by the checker's clock."""

    # What clients and operators can see

    async def dial(self, site: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the port for clients. Raises `OSError`."""

    def site_at(self, host: str, port: int) -> str:
        """Return the site whose port for clients has this address; empty if there is none."""

    async def why_not_ready(self, site: str) -> str:
        """Return the text with which `/readyz` fails; empty if the site is ready."""

    async def metrics(self, site: str) -> dict[str, float]:
        """Return the store's metrics as `causalcast.testing.Site.metrics` names them; none without an answer."""

    def log(self, site: str) -> list[tuple[float, str]]:
        """Return the time and the text of all that the site has logged."""

    def files(self, site: str) -> Files:
        """Return the files on the site's disk, all of one moment."""

    def has_received(self, site: str, marker: bytes) -> bool:
        """Whether `marker` was ever in the site's traffic or is in its files, as far as can be seen also sealed."""

    # Processes

    def is_running(self, site: str) -> bool: ...

    def last_exit(self, site: str) -> Exit | None:
        """Return how the last process has ended, unless it runs or was killed."""

    def start(self, site: str) -> None: ...

    def add_options(self, site: str, *options: str) -> None:
        """Put options at the end of the command line of a site's later processes."""

    def start_from_backup(self, site: str, files: Files, source: str) -> str:
        """Found a new store on a new machine, with the name `site`. Returns the machine's name.

        `source` is the one of the `files` that `--restore` names.
        """

    def run_beside(self, site: str, program: Callable[[Path], Coroutine[None, None, None]]) -> bool:
        """Have a site's processes also run `program` with their folder from now on. Returns whether this world can."""

    def terminate(self, site: str) -> None: ...

    def kill(self, site: str) -> None: ...

    def stop(self, site: str) -> None: ...

    def resume(self, site: str) -> None: ...

    # Machines

    def lose_power(self, site: str) -> None: ...

    def restore_disk(self, site: str, files: Files) -> None:
        """Kill the process, and replace all files."""

    def rename_file(self, site: str, old: str, new: str) -> None: ...

    def fill_disk(self, site: str, *, full: bool) -> None: ...

    def fail_syncs(self, site: str, count: int) -> None: ...

    def slow_disk(self, site: str, *, slow: bool) -> None: ...

    def hang_disk(self, site: str, *, hung: bool) -> None: ...

    def before_sync(self, site: str, call: Callable[[], object] | None) -> None:
        """Have `call` called at the beginning of each sync, as far as syncs can be seen."""

    def set_clock(self, site: str, ahead_s: float) -> None: ...

    # Links

    def cut(self, sender: str, receiver: str) -> None:
        """Let nothing pass until `mend` has been called as often."""

    def mend(self, sender: str, receiver: str) -> None: ...

    def reset(self, one: str, other: str) -> None:
        """Break the connections between two sites."""

    def add_latency(self, sender: str, receiver: str, seconds: float) -> bool:
        """Make a link slower, or with a negative time faster again. Returns whether this world can."""

    def limit_rate(self, site: str, bytes_per_s: float | None) -> bool:
        """Let all other sites together send a site only so much, or again any amount. Returns whether it can."""
