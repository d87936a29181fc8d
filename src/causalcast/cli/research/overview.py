"""The figures that `causalcast simulate` prints of any run: reach, latency, copies, and broadcasts before a join."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import ClassVar, override

from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Probe
from causalcast.model import Delivered, Event, MembershipChanged, ProcessId, Tag
from causalcast.protocols import WireMessage
from causalcast.simulation import NS_PER_MS, Simulator


class RunOverview(Probe):
    """A probe for every stack. It keeps one number for each broadcast."""

    metrics: ClassVar = ()

    def __init__(self) -> None:
        self._sent_at: dict[tuple[str, ProcessId, int], int] = {}
        self._latency: Counter[float] = Counter()
        self._copies = 0
        self._has_topics = False
        self._joined: set[ProcessId] = set()
        self._before_last_join = 0

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        self._has_topics |= bool(topic)
        self._sent_at[topic, tag.origin, tag.counter] = self._simulator.queue.now

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        self._copies += len(destinations) * len(message.carries(self._simulator.members))

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered):
            tag = event.message.tag
            sent_at = self._sent_at.get((event.message.topic, tag.origin, tag.counter))
            if sent_at is not None and tag.origin != process:
                self._latency[self._simulator.queue.now - sent_at] += 1
        elif isinstance(event, MembershipChanged) and process in event.joined and process not in self._joined:
            self._joined.add(process)
            self._before_last_join = self._simulator.counters.broadcasts

    @override
    def result(self) -> dict[str, float | None]:
        """Return the figures, with `None` for one that this run does not have.

        Reach is the share of all other processes that deliver a broadcast, so a run with topics has none. Copies need
        a stack whose frames declare what they carry.
        """
        latency = Histogram(self._latency)
        median, p99 = (latency.statistic(name) for name in ("median", "p99"))
        possible = self._simulator.counters.broadcasts * (len(self._simulator.roster) - 1)
        return {
            "reach_percent": 100 * latency.count / possible if possible and not self._has_topics else None,
            "median_latency_ms": None if median is None else median / NS_PER_MS,
            "p99_latency_ms": None if p99 is None else p99 / NS_PER_MS,
            "copies_per_delivery": self._copies / latency.count if self._copies and latency.count else None,
            "broadcasts_before_last_join": self._before_last_join,
        }

    def rows(self) -> Iterator[tuple[str, str]]:
        """Yield a label and a text for each figure that this run has."""
        found = self.result()
        if (reach := found["reach_percent"]) is not None:
            # Rounded down, so that only a complete delivery is shown as 100 %.
            yield "reach", f"{int(reach * 10) / 10:g} % of the other processes deliver a broadcast"
        if (median := found["median_latency_ms"]) is not None:
            yield "latency", f"median {median:,.1f} ms, 99th percentile {found['p99_latency_ms']:,.1f} ms"
        if (copies := found["copies_per_delivery"]) is not None:
            yield "copies", f"{copies:,.2f} sent for each delivery"
        if self._before_last_join:
            early = (
                f"{self._before_last_join:,} broadcasts preceded the last join, and later members need not deliver them"
            )
            # Only those who join by a fault are outside of `members`, and the flag does not wait for them.
            helps = len(self._simulator.roster) == len(self._simulator.members)
            yield "joins", early + "; --after-joins waits for all" * helps
