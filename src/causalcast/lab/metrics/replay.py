"""One member's run, repeated on another ordering: the graph against vectors on equal input (Younes 2023, chapter 8).

What a member keeps and computes depends only on the messages that reach it, and on their order. So the group is
simulated with `tcb`, whose simulation is the cheapest, and only the watched members run the ordering under study. Every
ordering gets the same messages in the same order, and none gets phantoms, as in the thesis's experiments.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple, cast, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe, numbers
from causalcast.lab.metrics.metadata import Entries, Memory
from causalcast.lab.metrics.readings import REPLAYED_READINGS
from causalcast.lab.metrics.work import Cpu, Operations
from causalcast.model import Delivered, Event, Message, ProcessId, RawDot, Roster, Stable, Tag
from causalcast.protocols import STACKS, Port, Timer, WireMessage
from causalcast.protocols.ordering.cbcast import CBCAST, VectorMessage
from causalcast.protocols.ordering.fixed_tcb_graph import TaggedMessage
from causalcast.protocols.ordering.vv import TwoVectorMessage
from causalcast.protocols.port import BroadcastMessage
from causalcast.protocols.twin_stacks import TWIN_STACKS
from causalcast.simulation import Simulator

SIMULATED_STACK: Final = "tcb"
REPLAYED_STACKS: Final = {each.name: each for each in (STACKS[SIMULATED_STACK], *TWIN_STACKS, *REPLAYED_READINGS)}

_MESSAGE_OF_TAG: Final[dict[type[BroadcastMessage], Callable[[Tag], BroadcastMessage]]] = {
    TaggedMessage: lambda tag: TaggedMessage(tag.origin, tag.counter, tag.context, b""),
    VectorMessage: lambda tag: VectorMessage(tag.origin, tag.counts, b""),
    # Applications take each message at once, so the middleware's vector equals the application's.
    TwoVectorMessage: lambda tag: TwoVectorMessage(tag.origin, tag.counts, b"", tag.counts),
}
"""For each ordering's type of message, what the origin of a tag would have sent."""


class MemberReplay(Probe):
    """The metadata and the work of `stack` at the members `at`, given the messages of a run of `tcb`."""

    metrics: ClassVar = (
        *Entries.metrics,
        *Memory.metrics,
        Metric(
            "printed_words", "words", "the same memory, as Younes 2023 counts it (section 8.3.1)", distribution=True
        ),
        *Operations.metrics,
        *Cpu.metrics,
    )
    times_the_run = False

    def __init__(self, stack: str = SIMULATED_STACK, at: Sequence[int] = (0,)) -> None:
        if stack not in REPLAYED_STACKS:
            raise ValueError(f"stack: {stack!r} is none of {', '.join(REPLAYED_STACKS)}")
        self.at = numbers(at)
        self._stack = stack
        self._tags: dict[RawDot, Tag] = {}
        self.histories: dict[ProcessId, list[Tag]] = {}
        """For each watched member, the tags of its broadcasts and of the messages that arrived, in their order."""
        self._warmup_lengths: dict[ProcessId, int] = {}

    @override
    def reset(self) -> None:
        """The histories so far are replayed, since they make the members' state, but they are not measured."""
        self._warmup_lengths = {name: len(history) for name, history in self.histories.items()}

    @override
    def begin(self, simulator: Simulator) -> None:
        if simulator.stack.name != SIMULATED_STACK or simulator.thinking is not None:
            raise MeasurementError(f"the probe replay needs a run of the stack {SIMULATED_STACK!r} without `thinking`")
        watched = (name for number, name in enumerate(simulator.roster) if number in (self.at or ()))
        self.histories = {name: [] for name in watched}

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        if topic:
            raise MeasurementError(f"the probe replay needs broadcasts to the group, not to the topic {topic!r}")
        self._tags[tag.origin, tag.counter] = tag
        if process in self.histories:
            self.histories[process].append(tag)

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, TaggedMessage):
            self.histories[process].append(self._tags[message.origin, message.counter])

    @override
    def result(self) -> Mapping[str, Measured]:
        samples = self._samples(lists_dots=True)
        if any(issubclass(kind, VectorMessage) for kind in REPLAYED_STACKS[self._stack].wire_types):
            # The printed algorithms build no dots for a tag. Only the memory is that of the stack as it is.
            timed = self._samples(lists_dots=False)
            samples.update({metric.name: timed[metric.name] for metric in Cpu.metrics})
        return {metric.name: Histogram(samples[metric.name]) for metric in self.metrics}

    def _samples(self, *, lists_dots: bool) -> defaultdict[str, Counter[float]]:
        samples: defaultdict[str, Counter[float]] = defaultdict(Counter)
        for name, history in self.histories.items():
            if history:
                member = _ReplayedMember(name, self._stack, history[0].roster, lists_dots=lists_dots)
                warmup_length = self._warmup_lengths.get(name, 0)
                member.run(history[:warmup_length], defaultdict(Counter))
                member.run(history[warmup_length:], samples)
        return samples


class _MeteredEvent(NamedTuple):
    """An event for the application, with the ordering's count of operations and the CPU clock when it was queued."""

    event: Event
    operations: int
    cpu_ns: int


class _ReplayedMember:
    """The port and the application of one member. What it sends goes nowhere, and its timers never fire."""

    def __init__(self, name: ProcessId, stack: str, roster: Roster, *, lists_dots: bool) -> None:
        self.name = name
        self._queue: list[_MeteredEvent] = []
        self._ordering: Any = REPLAYED_STACKS[stack].process(cast("Port", self), roster).ordering
        if isinstance(self._ordering, CBCAST):
            self._ordering.lists_dots = lists_dots

    def run(self, history: Sequence[Tag], samples: Mapping[str, Counter[float]]) -> None:
        """Repeat `history`, and add to `samples`. Memory is sampled at each broadcast of this member."""
        ordering = self._ordering
        message_of = _MESSAGE_OF_TAG[ordering.wire_types[0]]
        for tag in history:
            message = message_of(tag)
            samples["entries"][ordering.entries(message)] += 1
            if tag.origin == self.name:
                ordering.broadcast(b"")
                samples["words"][ordering.words()] += 1
                samples["printed_words"][ordering.printed_words()] += 1
            else:
                self._receive(message, samples)
            for queued in self._queue:
                ordering.take(queued.event)
            self._queue.clear()

    def _receive(self, message: BroadcastMessage, samples: Mapping[str, Counter[float]]) -> None:
        operations = self._ordering.operations
        cpu_ns = time.thread_time_ns()  # see `work.Cpu` for the choice of clock
        self._ordering.receive(message)
        # The first delivery is of the message itself; the later ones had waited for it.
        delivery_kinds: tuple[str, ...] = ("delivery",)
        for queued in self._queue:
            is_delivery = isinstance(queued.event, Delivered)
            for kind in delivery_kinds if is_delivery else ("stability",):
                samples[f"{kind}_operations"][queued.operations - operations] += 1
                samples[f"{kind}_cpu_ns"][queued.cpu_ns - cpu_ns] += 1
            if is_delivery:
                delivery_kinds = ("delivery", "released")

    def deliver(self, message: Message) -> None:
        self._queue.append(_MeteredEvent(Delivered(message), self._ordering.operations, time.thread_time_ns()))

    def stable(self, tag: Tag, topic: str = "") -> None:
        self._queue.append(_MeteredEvent(Stable(tag, topic), self._ordering.operations, time.thread_time_ns()))

    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        """The history already has what the others did with this member's messages."""

    def set_timer(self, delay_ns: int, timer: Timer) -> None:
        """The only timer is that of phantoms."""

    def cancel_timer(self, timer: Timer) -> None:
        """See `set_timer`."""
