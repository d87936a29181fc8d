"""Finds out before a run when its workload sends, by running each application alone, without a protocol."""

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final

from causalcast.lab.model.spec import RunSpec
from causalcast.lab.model.workloads import Recorded
from causalcast.model import ProcessId, Roster, Subscribed
from causalcast.simulation import NS_PER_MS, Application, Broadcasts, Publications, Stream, process_names

JOINING_NS: Final = 2_000_000_000
"""Members of an overlay join within this time and a millisecond for each, and their applications start only then."""


def last_broadcast_ns(spec: RunSpec, seeds: Sequence[int], enough_ns: int) -> int | None:
    """Return the time of the workload's last broadcast over all `seeds`, or that of any from `enough_ns` on.

    It is `None` for a workload that sends nothing, or whose times depend on what its applications receive.
    """
    if isinstance(spec.workload, Recorded):
        return None if spec.workload.think_ns else spec.workload.last_ns
    last_ns = None
    for time_ns in itertools.chain.from_iterable(broadcast_times_ns(spec, seed) for seed in seeds):
        last_ns = max(last_ns or 0, time_ns)
        if last_ns >= enough_ns:
            break
    return last_ns


def broadcast_times_ns(spec: RunSpec, seed: int, until_ns: float = math.inf) -> Iterator[int]:
    """Yield the time of each broadcast up to `until_ns`, in no order, as far as it is known before the run."""
    timetables: Iterable[Iterator[int]] = ()
    if isinstance(workload := spec.workload, Recorded):
        timetables = [workload.due_times_ns()]
    elif isinstance(workload, Broadcasts | Publications | Stream):
        members = Roster(process_names(spec.nodes))
        start_ns = JOINING_NS + spec.nodes * NS_PER_MS if spec.simulated_stack().session_links else 0
        timetables = (_LoneHost(name, workload.application(name, members, seed), start_ns).run() for name in members)
    for timetable in timetables:
        yield from itertools.takewhile(lambda time_ns: time_ns <= until_ns, timetable)


class _LoneHost:
    """Stands for the host of an application that receives no message. Subscriptions are complete at once."""

    leaving = False

    def __init__(self, name: ProcessId, application: Application, start_ns: int) -> None:
        self.name = name
        self._application: Any = application
        self._now_ns = start_ns
        self._has_sent = False
        self._calls: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count()

    def run(self) -> Iterator[int]:
        """Yield the times at which the application broadcasts, in order."""
        self.call_after(0, partial(self._application.start, self))
        while self._calls:
            self._now_ns, _, call = heappop(self._calls)
            self._has_sent = False
            call()
            if self._has_sent:
                yield self._now_ns

    def now_ns(self) -> int:
        return self._now_ns

    def call_after(self, delay_ns: int, call: Callable[[], None]) -> None:
        heappush(self._calls, (self._now_ns + max(delay_ns, 0), next(self._numbers), call))

    def filler(self, size: int) -> bytes:
        return b""

    def broadcast(self, payload: bytes, topic: str = "") -> None:
        self._has_sent = True

    def subscribe(self, topic: str) -> None:
        self.call_after(0, partial(self._application.receive, self, Subscribed(topic)))

    def unsubscribe(self, topic: str) -> None:
        """No application waits for this to be complete."""

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        if self.name in subscribers:
            self.subscribe(topic)
