"""Finds out before a run until when its workload sends, by running each application alone, without a protocol."""

from __future__ import annotations

import itertools
from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

from causalcast.lab.model.workloads import Recorded
from causalcast.model import Roster, Subscribed
from causalcast.simulation import NS_PER_MS, Broadcasts, Publications, Stream, process_names

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from causalcast.lab.model.spec import RunSpec
    from causalcast.model import ProcessId
    from causalcast.simulation import Application

JOINING_NS: Final = 2_000_000_000
"""Members of an overlay join within this time and a millisecond for each, and their applications start only then."""


def last_broadcast_ns(spec: RunSpec, seeds: Sequence[int], enough_ns: int) -> int | None:
    """Return the time of the workload's last broadcast over all `seeds`, or that of any from `enough_ns` on.

    It is `None` for a workload that sends nothing, or whose times depend on what its applications receive.
    """
    if isinstance(spec.workload, Recorded):
        return spec.workload.last_ns
    if not isinstance(spec.workload, Broadcasts | Publications | Stream):
        return None
    members = Roster(process_names(spec.nodes))
    start_ns = JOINING_NS + spec.nodes * NS_PER_MS if spec.simulated_stack().session_links else 0
    last_ns = -1
    for seed, name in itertools.product(seeds, members):
        application = spec.workload.application(name, members, seed)
        last_ns = max(last_ns, _LoneHost(name, application, start_ns).run(enough_ns))
        if last_ns >= enough_ns:
            break
    return last_ns if last_ns >= 0 else None


class _LoneHost:
    """Stands for the host of an application that receives no message. Subscriptions are complete at once."""

    leaving = False

    def __init__(self, name: ProcessId, application: Application, start_ns: int) -> None:
        self.name = name
        self._application: Any = application
        self._now_ns = start_ns
        self._last_ns = -1
        self._calls: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count()

    def run(self, enough_ns: int) -> int:
        """Return the time of the last broadcast, or of the first from `enough_ns` on; -1 without one."""
        self._application.start(self)
        while self._calls and self._last_ns < enough_ns:
            self._now_ns, _, call = heappop(self._calls)
            call()
        return self._last_ns

    def now_ns(self) -> int:
        return self._now_ns

    def call_after(self, delay_ns: int, call: Callable[[], None]) -> None:
        heappush(self._calls, (self._now_ns + max(delay_ns, 0), next(self._numbers), call))

    def filler(self, size: int) -> bytes:
        return b""

    def broadcast(self, payload: bytes, topic: str = "") -> None:
        self._last_ns = self._now_ns

    def subscribe(self, topic: str) -> None:
        self.call_after(0, partial(self._application.receive, self, Subscribed(topic)))

    def unsubscribe(self, topic: str) -> None:
        """No application waits for this to be complete."""

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        if self.name in subscribers:
            self.subscribe(topic)
