"""This module logs what happens to other members once for each machine, instead of once for each pair of members.

All members of a folder are `quiet`. One process at a time runs slot 0, and its reporter speaks for the folder.
"""

import time
from collections.abc import Iterable
from typing import Final

from causalcast.datatypes.hosting.host import GroupHost
from causalcast.datatypes.hosting.machines import machine_of
from causalcast.runtime import member_name
from causalcast.runtime.limits import CLOCK_TOLERANCE_S
from causalcast.support.printable import logger_named

STUCK_S: Final = 60.0
"""The silence after which single members of a running machine are reported. Vacant slots are taken over sooner."""
BURST_S: Final = 2.0
"""Evictions that follow each other within this time make one line."""

_log = logger_named("causalcast.datatypes")


class Reporter:
    """The reporter of one process. It says nothing unless that process runs slot 0."""

    def __init__(self) -> None:
        self._host: GroupHost | None = None
        self._absent: set[str] = set()
        """The machines that were reported as silent."""
        self._stuck: set[str] = set()
        """The members that were reported as silent one by one, and not with their machine."""
        self._wrong_clocks: set[str] = set()
        """The machines whose clocks were reported."""
        self._evicted: list[str] = []
        self._last_eviction = 0.0

    def follow(self, host: GroupHost) -> None:
        """Report what this member of slot 0 sees, once it has entered."""
        self._host = host

    def note_evictions(self, identities: Iterable[str]) -> None:
        """Keep evictions for the next report."""
        self._evicted += identities
        self._last_eviction = time.monotonic()

    def report(self) -> None:
        """Log what has changed since the last call."""
        if self._host is None or self._host.ended:
            return
        group = self._host.group
        here = machine_of(group.name)
        status = group.status()
        self._report_clocks(here, status.clock_offsets)
        silent = status.silent
        heard = {machine_of(each) for each in group.members if each not in silent}
        absent = set(map(machine_of, silent)) - heard
        for machine in sorted(absent - self._absent):
            _log.warning(
                "%s: the machine %s is unreachable, and its writes are buffered; if it is lost, call evict(%r)",
                here,
                machine,
                machine,
            )
        for machine in sorted(self._absent & heard):
            _log.warning("%s: the machine %s is reachable again", here, machine)
        self._absent = absent
        self._report_stuck(here, {each: seconds for each, seconds in silent.items() if machine_of(each) in heard})
        if self._evicted and time.monotonic() - self._last_eviction >= BURST_S:
            _log.warning("%s: these members were evicted: %s", here, ", ".join(sorted(self._evicted)))
            self._evicted = []

    def _report_clocks(self, here: str, offsets: dict[str, float]) -> None:
        wrong = {machine_of(peer): seconds for peer, seconds in offsets.items() if abs(seconds) > CLOCK_TOLERANCE_S}
        for machine in sorted(wrong.keys() - self._wrong_clocks):
            _log.warning(
                "%s: the clock of %s differs by %+.0f s; set the one that is wrong", here, machine, wrong[machine]
            )
        self._wrong_clocks = set(wrong)

    def _report_stuck(self, here: str, silent: dict[str, float]) -> None:
        stuck = {member_name(each) for each, seconds in silent.items() if seconds >= STUCK_S}
        if new := stuck - self._stuck:
            _log.warning(
                "%s: these members are unreachable although their machine runs: %s", here, ", ".join(sorted(new))
            )
        self._stuck = stuck
