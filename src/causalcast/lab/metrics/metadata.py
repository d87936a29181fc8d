"""What a message carries and a process keeps for the sake of causality (Younes 2023, sections 8.3.1 and 8.4)."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import ClassVar, override

import msgspec

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Copies, Measured, MessageName, Metric, Probe, numbers
from causalcast.model import ProcessId, Tag
from causalcast.protocols import WireMessage
from causalcast.protocols.ordering import Ordering
from causalcast.protocols.port import BroadcastMessage
from causalcast.protocols.wire import FRAME_HEADER_BYTES
from causalcast.simulation import Simulator


class Entries(Probe):
    """The metadata entries of each message that an application broadcasts, as its ordering counts them."""

    metrics: ClassVar = (
        Metric(
            "entries",
            "entries",
            "metadata entries of a broadcast message: predecessors, or places of vectors",
            distribution=True,
        ),
    )
    tallies = ("_entries",)

    def __init__(self) -> None:
        self._entries: Counter[float] = Counter()
        self._simulator: Simulator
        self._sent: BroadcastMessage | None = None

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        if isinstance(message, BroadcastMessage):
            self._sent = message

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        """What was sent last is the message that has just been broadcast; what went out alone went nowhere."""
        if self._sent is not None:
            self._entries[ordering_of(self._simulator, process).entries(self._sent)] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"entries": Histogram(self._entries)}


class MetadataBytes(Probe):
    """The bytes that travel beside each copy of a payload. Control frames carry no payload, and are left out.

    The messages of one frame have equal shares of its bytes.

    `first_copies`: only the first copy that is sent to each receiver counts as a payload. An older payload in the same
    frame is metadata of the new ones, and a frame without a new one is left out. So further copies never lower the
    result. This keeps the receivers of each message in memory.
    """

    metrics: ClassVar = (
        Metric("metadata_bytes", "B", "bytes besides the payload of each copy, its frame included", distribution=True),
    )
    tallies = ("_bytes",)

    def __init__(self, first_copies: bool = False) -> None:
        self._first_copies = first_copies
        self._bytes: Counter[float] = Counter()
        self._holders: dict[MessageName, set[ProcessId]] = {}
        """For each message, its origin and all to whom it has been sent."""

    @override
    def begin(self, simulator: Simulator) -> None:
        self._roster = simulator.members
        self._copies = Copies(simulator)

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        payloads = [each.payload_bytes for each in message.carries(self._roster)]
        if not payloads:
            return
        size = FRAME_HEADER_BYTES + len(msgspec.msgpack.encode(message))
        if not self._first_copies:
            self._count(size, payloads, len(destinations))
            return
        holders = [self._holders_of(name) for name in self._copies.within(message)]
        for receiver in destinations:
            new = []
            for payload, known in zip(payloads, holders, strict=True):
                if receiver not in known:
                    known.add(receiver)
                    new.append(payload)
            if new:
                self._count(size, new, 1)

    def _holders_of(self, name: MessageName) -> set[ProcessId]:
        _, origin, _ = name
        return self._holders.setdefault(name, {origin})

    def _count(self, frame_bytes: int, payloads: Sequence[int], frames: int) -> None:
        self._bytes[(frame_bytes - sum(payloads)) / len(payloads)] += len(payloads) * frames

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"metadata_bytes": Histogram(+self._bytes)}


class Memory(Probe):
    """The words that a process's ordering keeps, looked at when the process broadcasts.

    `every`: at each so many broadcasts of a process, beginning with the last of the first so many.
    """

    metrics: ClassVar = (
        Metric("words", "words", "words of causality metadata in memory at a process", distribution=True),
    )
    tallies = ("_words",)

    def __init__(self, every: int = 10, at: Sequence[int] | None = None) -> None:
        if every < 1:
            raise ValueError(f"every: {every} is less than 1")
        self.at = numbers(at)
        self._every = every
        self._words: Counter[float] = Counter()
        self._simulator: Simulator
        self._watched: frozenset[ProcessId]

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator
        names = simulator.roster.names
        self._watched = frozenset(names if self.at is None else (names[position] for position in self.at))

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        if tag.counter % self._every == 0 and process in self._watched:
            self._words[ordering_of(self._simulator, process).words()] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"words": Histogram(self._words)}


def ordering_of(simulator: Simulator, process: ProcessId) -> Ordering:
    """The ordering at `process`, which counts its own metadata. Raises `MeasurementError`."""
    ordering: Ordering | None = getattr(simulator.hosts[process].process, "ordering", None)
    if ordering is None:
        raise MeasurementError(f"the processes of {simulator.stack.name!r} have no ordering that could be asked")
    return ordering
