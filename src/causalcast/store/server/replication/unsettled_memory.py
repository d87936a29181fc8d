"""This module decides when a site measures its unsettled memory, and whether that has reached `backlog-memory`."""

import contextlib
import functools
import os
import resource
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from causalcast.store.config import Config
from causalcast.store.data.keys import unsettled
from causalcast.store.data.replication.replica import SiteReplica

LEAST_LIMIT: Final = 4 * 2**20
SIZES_PER_TURN: Final = 2000
STALL_S: Final = 1.0
"""A measurement is due when nothing has become stable for so long."""
REST_FACTOR: Final = 50
"""Unless writes call for one earlier, the next measurement waits so many times as long as the last one took."""
GROWTH_FACTOR: Final = 32
"""About the most bytes of unsettled memory that one byte of a batch leaves."""
SMALL_SHARE: Final = 8
"""An estimate below the limit divided by this is not renewed while writes become stable."""
SHRUNK_FROM_KEYS: Final = 10_000
"""Tables that have had so many unsettled keys are rebuilt when a tenth of these is left."""
_CONTAINER_LIMITS: Final = "/sys/fs/cgroup{}/memory.max", "/sys/fs/cgroup/memory{}/memory.limit_in_bytes"


@functools.cache
def available_memory() -> int:
    """Return the bytes that this process may use: the least of the machine's, its control group's and its own limit."""
    limits = [os.sysconf("SC_PHYS_PAGES") * resource.getpagesize(), resource.getrlimit(resource.RLIMIT_AS)[0]]
    groups = [""]  # in a container, the process's own group is mounted as the root
    with contextlib.suppress(OSError):
        groups += [line.split(":", 2)[2] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    for file in (template.format(group) for template in _CONTAINER_LIMITS for group in groups):
        with contextlib.suppress(OSError, ValueError):  # "max" is no limit
            limits.append(int(Path(file).read_text()))
    return min(limit for limit in limits if limit > 0)


class UnsettledMemory:
    """The estimate of the memory that one incarnation keeps until writes are stable.

    A site whose writes become stable soon measures nothing, and reports 0.
    """

    def __init__(self, replica: SiteReplica, config: Config) -> None:
        self.bytes = 0
        self._replica = replica
        self._config = config
        self._horizon = replica.timeline.horizon
        self._due = time.monotonic() + STALL_S
        self._traffic = 0
        """Bytes of batches since the last measurement began, or since the estimate was last reset."""
        self._walk: Iterator[int] | None = None
        """The measurement that is under way, which gives the sizes of the unsettled keys."""
        self._sum = 0
        self._took = 0.0
        self._measured_keys = 0
        """The unsettled keys when the last measurement began."""
        self._most_keys = 0

    @property
    def limit(self) -> int:
        """The setting `backlog-memory`, or else half of `maxmemory`, or else a quarter of the available memory."""
        config = self._config
        return config.backlog_memory or max(config.maxmemory // 2 or available_memory() // 4, LEAST_LIMIT)

    @property
    def is_full(self) -> bool:
        """Whether the estimate has reached its limit."""
        return self.bytes >= self.limit

    def count_traffic(self, size: int) -> None:
        """Count a batch of so many bytes that was sent or applied."""
        self._traffic += size

    def causal_fields(self) -> dict[str, int]:
        """Return the figures of unsettled memory for the section `causal` of INFO."""
        keys = len(self._replica.keyspace.unsettled)
        return {"unsettled_keys": keys, "unsettled_bytes": self.bytes, "unsettled_limit": self.limit}

    def step(self) -> bool:
        """Go on with a measurement, or begin one that is due; returns whether more steps are due."""
        began = time.monotonic()
        self._give_back()
        if self._walk is None:
            if not self._is_due(began):
                return False
            self._walk = unsettled.sizes(self._replica.keyspace)
            self._measured_keys = len(self._replica.keyspace.unsettled)
            self._traffic = 0
            self._sum = 0
            self._took = 0.0
        sizes = list(islice(self._walk, SIZES_PER_TURN))
        self._sum += sum(sizes)
        self._took += time.monotonic() - began
        if sizes:
            self.bytes = max(self.bytes, self._sum)
            return True
        self.bytes = self._sum
        self._walk = None
        self._due = time.monotonic() + max(REST_FACTOR * self._took, STALL_S)
        return False

    def _is_due(self, now: float) -> bool:
        """Whether to measure now: the estimate may have reached its limit, may have fallen, or is old."""
        small = self.limit // SMALL_SHARE
        if self._horizon != self._replica.timeline.horizon:
            self._horizon = self._replica.timeline.horizon
            if self.bytes >= small:
                return True  # settling has freed some, and writes may be waiting for that
            self.bytes = 0
            self._traffic = 0
            self._due = now + STALL_S
        may_be_full = self._traffic * GROWTH_FACTOR >= max(self.limit - self.bytes, small)
        has_shrunk = self.bytes > 0 and 2 * len(self._replica.keyspace.unsettled) < self._measured_keys
        return may_be_full or has_shrunk or now >= self._due

    def _give_back(self) -> None:
        """Rebuild the tables of unsettled keys once most have settled, since a dict does not shrink by itself."""
        count = len(self._replica.keyspace.unsettled)
        self._most_keys = max(self._most_keys, count)
        if self._most_keys >= max(SHRUNK_FROM_KEYS, 10 * count):
            unsettled.shrink_tables(self._replica.keyspace)
            self._most_keys = count
