"""This module runs a `Comparison` on a group, in short slices, and raises its alarm.

A slice takes about 2 ms, and a comparison at most a tenth of one core. If a comparison took longer than the interval,
the pause after it is as long as that comparison was. While no client writes, a long comparison slows down to 45 ms of
CPU for each interval, and takes at most 20 minutes longer than at full speed. It runs at full speed while clients
write, while a difference is known, and with an interval of 400 ms or less.

Data that nobody writes can come to differ only by damage. So each round without a write since the one before doubles
the pause, up to `MAX_IDLE_INTERVALS`. Otherwise the rounds would be most of an idle group's traffic.

A round makes about 6 n² deliveries among n members. So beyond `SMALL_GROUP` members the pause grows with n².
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from causalcast.datatypes.comparing.comparison import STEP_S, Comparison
from causalcast.model import CausalcastError, Tag
from causalcast.runtime import Group, member_name

COMPARE_S: Final = 15.0
"""The default rest between two rounds. It is never shorter than the last round was, at full pace."""
SLICE_S: Final = 0.002
REST_FACTOR: Final = 9
"""A slice of work is followed by a rest so many times as long as the CPU time that it took."""
SLOW_WORK_S: Final = 0.045
"""The CPU time that a member spends on a round for each `interval`, while nothing is written."""
SLOW_REST_FACTOR: Final = COMPARE_S / SLOW_WORK_S
"""The most by which that may lengthen a rest."""
MAX_SLOWING_S: Final = STEP_S / 3
"""The most that slowing down adds to one round, so that no other member gives up waiting for this one."""
MAX_IDLE_INTERVALS: Final = 16
"""The longest pause between two rounds while nothing is written and nothing differs, in intervals."""
SMALL_GROUP: Final = 7
"""The most members among which rounds follow each other at the plain interval."""
IDLE_S: Final = 0.1
"""The rest of a comparer that has no work: between two rounds, or while a round waits for other members."""
SHOWN_NAMES: Final = 5
"""The most names that the alarm lists for each other member."""

_log = logging.getLogger("causalcast")


class Comparer:
    """The comparer drives one member's comparison.

    `prepare` ends any open batch, and returns whether it could. `show` turns a value's name into text for people, and
    `remedy` tells them what to do about a difference.
    """

    def __init__(
        self, group: Group, comparison: Comparison, prepare: Callable[[], bool], show: Callable[[str], str], remedy: str
    ) -> None:
        self.comparison = comparison
        self.interval = 0.0
        """Seconds between rounds. With 0 this member takes no part."""
        self.among: Collection[str] = ()
        """The members that have this data, unless all do."""
        self.tell: Callable[[str], object] = partial(setattr, group, "difference")
        """The function that gets the text of the alarm. An empty text ends the alarm."""
        self.sharing = 1
        """The number of comparers at this member that share `interval`. Each rests that many times as long."""
        self.idle_s = IDLE_S
        self.may_begin: Callable[[], bool] = lambda: True
        """Says whether this member may begin a round that is due. It still takes part in those of others."""
        self._group = group
        self._prepare = prepare
        self._show = show
        self._remedy = remedy
        self._reported: dict[str, set[str]] = {}
        self._worked = 0.0
        """The seconds of CPU that the present round has taken."""
        self._slowed = 0.0
        """The seconds that slowing down has added to the present round."""
        self._batches = 0
        """`Comparison.batches` at the end of the last slice."""
        self._intervals = 1
        """The length of the present pause between rounds, in intervals."""

    @property
    def is_resting(self) -> bool:
        """Whether nothing has been written since before the last round but one."""
        return self._intervals > 1

    def hear(self, tag: Tag, note: bytes) -> None:
        """Take the note of a batch that has just been applied and recorded."""
        if self.interval:
            self.comparison.hear(tag, note)
            if self._prepare():
                self.comparison.check()

    async def run(self) -> None:
        """Take part in rounds, and begin one when it is due, until cancelled."""
        comparison = self.comparison
        clock = asyncio.get_running_loop().time
        ended = clock()
        took = 0.0
        while True:
            await asyncio.sleep(self.idle_s)
            if comparison.is_written or comparison.differences:
                self._intervals = 1
            rested = clock() - ended
            if self.interval and not comparison.active and rested >= took and self._has_rested(rested):
                ended = clock()
                if self._present() and self.may_begin():
                    comparison.begin()
            if comparison.active:
                began = clock()
                self._intervals = 1 if comparison.is_written else min(2 * self._intervals, MAX_IDLE_INTERVALS)
                comparison.is_written = False
                self._worked = 0.0
                self._slowed = 0.0
                while comparison.active and self.interval:
                    await asyncio.sleep(self._slice(clock()))
                    self._report()
                comparison.abandon()
                ended = clock()
                took = clock() - began - self._slowed
            self._report()

    def forget(self) -> None:
        """Take back the alarm about data that this member has no longer."""
        self.comparison.differences.clear()
        self._report()

    def _has_rested(self, seconds: float) -> bool:
        """Return whether `seconds` are a long enough pause for the group's size, and for how long it has been idle."""
        intervals = seconds / (self.interval * self.sharing)
        return intervals >= self._intervals and intervals >= (len(self.among or self._group.members) / SMALL_GROUP) ** 2

    def _present(self) -> list[str]:
        if not self.among:
            return self._group.reachable()
        # The notes about such data are multicasts, whose payloads no relay carries.
        return [peer for peer in self._group.reachable() if peer in self.among and peer in self._group.connected()]

    def _slice(self, now: float) -> float:
        """Work for a moment, and return how long to rest."""
        used = time.thread_time()
        end = time.perf_counter() + SLICE_S
        with contextlib.suppress(CausalcastError):  # a note could not be sent, and the round has ended
            if self._prepare():
                present = self._present()
                while self._group.has_room and self.comparison.step(now, present):
                    if time.perf_counter() > end:
                        used = time.thread_time() - used
                        return REST_FACTOR * used + self._slowing(used)
        return IDLE_S + self._slowing(time.thread_time() - used)

    def _slowing(self, used: float) -> float:
        """Return how much longer to rest after a slice of `used` seconds, if nothing was written since the last one.

        Data that nobody writes can come to differ only by damage, so a long round may take its time. Writes bring the
        pace back, since what is written during a round is mostly left out of it. So does a known difference.
        """
        comparison = self.comparison
        is_idle = comparison.batches == self._batches and not comparison.differences
        self._batches = comparison.batches
        self._worked += used
        if not is_idle or self._worked < SLOW_WORK_S or self._slowed > MAX_SLOWING_S:
            return 0.0
        factor = min(self.interval / SLOW_WORK_S, SLOW_REST_FACTOR)
        rest = max(factor - REST_FACTOR, 0) * min(used, 2 * SLICE_S)
        self._slowed += rest
        return rest

    def _report(self) -> None:
        differences = self.comparison.differences
        group = self._group
        for gone in differences.keys() - set(group.members) if differences else ():
            del differences[gone]
        if differences == self._reported:
            return
        grown = any(names - self._reported.get(peer, set()) for peer, names in differences.items())
        self._reported = {peer: set(names) for peer, names in differences.items()}
        self.tell(text := "; ".join(self._describe(peer, sorted(names)) for peer, names in sorted(differences.items())))
        if grown:
            _log.error("%s: after the same writes, %s. %s", group.name, text, self._remedy)
        elif not group.difference:
            _log.warning("%s knows of no difference from the others any more", group.name)

    def _describe(self, peer: str, names: list[str]) -> str:
        more = " and more" if len(names) > SHOWN_NAMES else ""
        return f"{member_name(peer)} differs in {', '.join(map(self._show, names[:SHOWN_NAMES]))}{more}"
