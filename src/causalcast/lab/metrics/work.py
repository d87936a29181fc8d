"""The processing cost of an ordering algorithm, which Younes 2023 (section 8.3) calls its non-causal latency.

A measurement starts when a process receives a message, and stops at each result that this message unblocks: a
delivery, or a report of stability. Waiting for the network is therefore excluded. In virtual time both intervals are 0,
because a process handles a message instantly. So the probes measure inside the handler, either in operations, which the
ordering counts itself and which are reproducible from the seed, or in CPU time, which is not reproducible.
"""

import time
from abc import abstractmethod
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import ClassVar, override

from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe, numbers
from causalcast.lab.metrics.metadata import ordering_of
from causalcast.model import Message, ProcessId, Tag
from causalcast.protocols import WireMessage
from causalcast.protocols.ordering import Ordering
from causalcast.simulation import Simulator


class _Work(Probe):
    """What both ways to measure share. `at`: the numbers of the processes that are looked at."""

    unit: ClassVar[str]
    tallies = ("_prompt", "_released", "_stable")

    def __init__(self, at: Sequence[int] | None = None) -> None:
        self.at = numbers(at)
        self._inside = False
        """Whether a message is being handled: what timers and broadcasts bring about is not counted."""
        self._place = 0
        """How many deliveries the message has brought about. The first is its own."""
        self._prompt: Counter[float] = Counter()
        self._released: Counter[float] = Counter()
        self._stable: Counter[float] = Counter()

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        self._inside = True
        self._place = 0
        self._start(process)

    @override
    def handled(self, process: ProcessId) -> None:
        self._inside = False

    @override
    def delivered(self, process: ProcessId, message: Message) -> None:
        if self._inside:
            (self._released if self._place else self._prompt)[self._spent()] += 1
            self._place += 1

    @override
    def stable(self, process: ProcessId, tag: Tag) -> None:
        if self._inside:
            self._stable[self._spent()] += 1

    @abstractmethod
    def _start(self, process: ProcessId) -> None:
        """Begin to count."""

    @abstractmethod
    def _spent(self) -> int:
        """What has been spent since."""

    @override
    def result(self) -> Mapping[str, Measured]:
        return {
            f"delivery_{self.unit}": Histogram(self._prompt + self._released),
            f"released_{self.unit}": Histogram(self._released),
            f"stability_{self.unit}": Histogram(self._stable),
        }


class Operations(_Work):
    """Operations, as the ordering counts them, between a receive and what it brings about."""

    unit = "operations"
    metrics: ClassVar = (
        Metric(
            "delivery_operations", "operations", "from a receive to each delivery that it causes", distribution=True
        ),
        Metric(
            "released_operations",
            "operations",
            "the same, for messages that had waited: non-causal delivery latency",
            distribution=True,
        ),
        Metric("stability_operations", "operations", "from a receive to each dot it makes stable", distribution=True),
    )
    _ordering: Ordering
    _before: int

    @override
    def _start(self, process: ProcessId) -> None:
        self._ordering = ordering_of(self._simulator, process)
        self._before = self._ordering.operations

    @override
    def _spent(self) -> int:
        return self._ordering.operations - self._before


class Cpu(_Work):
    """CPU time between a receive and what it brings about.

    It is read from the thread's clock, which leaves out the worker's other threads.
    """

    unit = "cpu_ns"
    metrics: ClassVar = (
        Metric(
            "delivery_cpu_ns", "ns", "from a receive to each delivery that it causes", repeats=False, distribution=True
        ),
        Metric(
            "released_cpu_ns",
            "ns",
            "the same, for messages that had waited: non-causal delivery latency",
            repeats=False,
            distribution=True,
        ),
        Metric(
            "stability_cpu_ns", "ns", "from a receive to each dot it makes stable", repeats=False, distribution=True
        ),
    )
    _began: int

    @override
    def _start(self, process: ProcessId) -> None:
        self._began = time.thread_time_ns()

    @override
    def _spent(self) -> int:
        return time.thread_time_ns() - self._began
