"""What trees that carry vectors or barriers send, how long it takes, and what waits (de Araujo 2019, section 4.5.1).

A *packet* is what one process sends to another: several messages where they are aggregated, else one. Its bytes are
those that section 4.5.3 counts, not those of our frames. A message is *received* when its packet arrives, and
*delivered* when the application takes it; in between it is *pending*.

Bytes in `packets` follow de Araujo 2019, section 4.5.3: 20 for the header, and for each message 2 for its source, 4 for
each entry, and its payload. `queue_ns` begins when the process sends a message, not while it holds the message back.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar, TypeAlias, cast, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe, Repeatable
from causalcast.model import Delivered, Event, ProcessId, Tag
from causalcast.protocols import STACKS, WireMessage
from causalcast.protocols.vcube.broadcast.aggregating_tree import HEADER_BYTES, Packet, message_bytes
from causalcast.protocols.vcube.broadcast.aggregation import CausalMessage
from causalcast.simulation import Simulator

Key: TypeAlias = tuple[ProcessId, int]
"""A message: its source, and its number there."""


def messages_of(packet: WireMessage) -> tuple[CausalMessage, ...]:
    """The messages in a packet."""
    if isinstance(packet, Packet):
        return packet.messages
    return (packet,) if isinstance(packet, CausalMessage) else ()


class _OfTrees(Probe):
    """What these probes share: they look at stacks that send causal messages over trees."""

    _simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        if CausalMessage not in simulator.stack.wire_types:
            raise MeasurementError(f"{simulator.stack.name!r} sends no packets to look at: use causal-aggregation")
        self._simulator = simulator

    def _layers(self, name: str) -> Iterator[Any]:
        """This layer's tally at each process."""
        for host in self._simulator.hosts.values():
            layer: Any = getattr(host.process, name)
            yield getattr(layer, "tally", None)


class Packets(_OfTrees):
    """Packets by how many messages are in them, by their bytes, and by who sends them (tables 4.1 to 4.3)."""

    metrics: ClassVar = (
        Metric("packets", "packets", "packets that processes send each other"),
        Metric("packet_messages", "messages", "messages in a packet", distribution=True),
        Metric("aggregate_messages", "messages", "messages in a packet that holds more than one", distribution=True),
        Metric("aggregates", "packets", "packets that hold more than one message"),
        Metric(
            "packet_bytes", "B", "bytes of a packet, header included, as section 4.5.3 counts them", distribution=True
        ),
        Metric("full_packets", "packets", "packets sent because the next message did not fit"),
        Metric(
            "most_in_packet",
            "messages",
            "the most messages in a packet that a process sent, of each process",
            distribution=True,
        ),
        Metric("packets_of", "packets", "packets that a process sent, of each process", distribution=True),
        Metric("crossings", "messages", "links that a message crosses, on average"),
    )
    tallies = ("_messages", "_bytes", "_by", "_most", "_broadcasts")

    def __init__(self) -> None:
        self._messages: Counter[float] = Counter()
        self._bytes: Counter[float] = Counter()
        self._by: Counter[ProcessId] = Counter()
        self._most: dict[ProcessId, int] = {}
        self._broadcasts = 0

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        self._broadcasts += 1

    @override
    def reset(self) -> None:
        super().reset()
        for tally in filter(None, self._layers("dissemination")):
            tally.full = 0

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        packed = messages_of(message)
        copies = len(destinations)
        number = len(packed)
        self._messages[number] += copies
        self._bytes[HEADER_BYTES + sum(map(message_bytes, packed))] += copies
        self._by[process] += copies
        if number > self._most.get(process, 0):
            self._most[process] = number

    @override
    def result(self) -> Mapping[str, Measured]:
        total = sum(number * packets for number, packets in self._messages.items())
        several = {number: packets for number, packets in self._messages.items() if number > 1}
        return {
            "packets": float(sum(self._messages.values())),
            "packet_messages": Histogram(self._messages),
            "aggregate_messages": Histogram(several),
            "aggregates": float(sum(several.values())),
            "packet_bytes": Histogram(self._bytes),
            "full_packets": float(sum(tally.full for tally in self._layers("dissemination") if tally is not None)),
            "most_in_packet": Histogram(Counter(self._most.get(name, 0) for name in self._simulator.roster)),
            "packets_of": Histogram(Counter(self._by[name] for name in self._simulator.roster)),
            "crossings": total / self._broadcasts if self._broadcasts else None,
        }


class Waits(_OfTrees):
    """Reception, delivery, and waiting in between and in send queues (figures 4.4 to 4.9).

    `pairs`: also look at the messages that come in packets of two (figure 4.5). They are set against the same messages
    at the same processes in a second run, which has the same seed and no aggregation. That doubles the cost.
    """

    metrics: ClassVar = (
        Metric("reception_ns", "ns", "from a broadcast to its reception at each other process", distribution=True),
        Metric("delivery_ns", "ns", "from a broadcast to its delivery at each other process", distribution=True),
        Metric(
            "pending_ns",
            "ns",
            "from a reception to the delivery there, 0 where nothing is waited for",
            distribution=True,
        ),
        Metric(
            "queue_ns", "ns", "how long a packet is in its sender's queue before it is transmitted", distribution=True
        ),
        Metric(
            "most_pending",
            "messages",
            "the most messages pending at once at a process, with those of the arriving packet, of each process",
            distribution=True,
        ),
        Metric("delayed", "messages", "receptions that could not be delivered at once"),
        Metric("pair_reception_ns", "ns", "reception of what comes in a packet of two", distribution=True),
        Metric("pair_reception_alone_ns", "ns", "the same, in a run without aggregation", distribution=True),
        Metric("pair_pending_ns", "ns", "how long what comes in a packet of two is pending", distribution=True),
        Metric("pair_pending_alone_ns", "ns", "the same, in a run without aggregation", distribution=True),
    )

    def __init__(self, pairs: bool = False) -> None:
        if not isinstance(pairs, bool):
            raise ValueError(f"pairs: {pairs!r} is not true or false")
        self._pairs = pairs
        self._times: dict[Key, int] = {}
        self._arrived: dict[ProcessId, dict[Key, int]] = {}
        self._most_pending: dict[ProcessId, int] = {}
        """Algorithm 2 of the thesis adds a packet's messages to `pending` before it delivers any, so they count."""
        self._free: dict[ProcessId, int] = {}
        """When a process's send queue has sent what is in it, as `simulation.links` has it."""
        self._paired: dict[ProcessId, set[Key]] = {}
        """By receiver, the messages that came in packets of two."""
        self._seen: dict[str, Counter[float]] = {
            name: Counter() for name in (each.name for each in self.metrics) if name.endswith("_ns")
        }

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        if simulator.network.bits_per_second is not None:
            raise MeasurementError("waits: queues are followed where a packet takes its transmission alone")
        self._arrived = {name: {} for name in simulator.roster}
        self._paired = {name: set() for name in simulator.roster}

    @override
    def reset(self) -> None:
        for seen in self._seen.values():
            seen.clear()
        self._most_pending.clear()
        for tally in self._layers("ordering"):
            tally.waited = 0

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        self._times[tag.origin, tag.counter] = self._simulator.queue.now

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        network = self._simulator.network
        now = self._simulator.queue.now
        ready = now + network.processing_ns
        start = max(ready, self._free.get(process, 0))
        waits = self._seen["queue_ns"]
        for _ in destinations:
            waits[start - ready] += 1
            start += network.transmission_ns
        self._free[process] = start
        if self._pairs and len(packed := messages_of(message)) == 2:
            for destination in destinations:
                self._paired[destination].update((each.origin, each.counter) for each in packed)

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        now = self._simulator.queue.now
        arrived = self._arrived[process]
        times = self._times
        seen = self._seen["reception_ns"]
        for each in messages_of(message):
            key = (each.origin, each.counter)
            if each.origin != process and key not in arrived:
                arrived[key] = now
                seen[now - times[key]] += 1
        self._most_pending[process] = max(self._most_pending.get(process, 0), len(arrived))

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if not isinstance(event, Delivered):
            return
        key = event.message.tag.dot
        now = self._simulator.queue.now
        arrived = self._arrived[process].pop(key)
        sent = self._times[key]
        pending = now - arrived
        self._seen["delivery_ns"][now - sent] += 1
        self._seen["pending_ns"][pending] += 1
        if key in self._paired[process]:
            self._seen["pair_reception_ns"][arrived - sent] += 1
            self._seen["pair_pending_ns"][pending] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        unaggregated = f"{self._simulator.stack.name}-off"
        if self._seen["pair_reception_ns"] and unaggregated in STACKS:
            alone = _WaitsOfSome(self._paired)
            cast("Repeatable", self._simulator).repeat(unaggregated, [alone])
            self._seen["pair_reception_alone_ns"] = alone.seen("pair_reception_ns")
            self._seen["pair_pending_alone_ns"] = alone.seen("pair_pending_ns")
        return {
            **{name: Histogram(seen) for name, seen in self._seen.items()},
            "most_pending": Histogram(Counter(self._most_pending.get(name, 0) for name in self._simulator.roster)),
            "delayed": float(sum(tally.waited for tally in self._layers("ordering"))),
        }


class _WaitsOfSome(Waits):
    """The waits of given messages at given processes, which it reports as those of pairs."""

    def __init__(self, chosen: dict[ProcessId, set[Key]]) -> None:
        super().__init__()
        self._chosen = chosen

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        self._paired = self._chosen

    def seen(self, metric: str) -> Counter[float]:
        """Return how often each value of a metric has occurred."""
        return self._seen[metric]


class Dependencies(_OfTrees):
    """What a broadcast message names: entries of its vector that changed, or its barrier (figures 3.1 and 4.3).

    `indirect`: count those that another one of them follows, too.
    """

    metrics: ClassVar = (
        Metric("dependencies", "entries", "messages of others that a broadcast message names", distribution=True),
        Metric("carried_entries", "entries", "the same, and the message's own entry", distribution=True),
        Metric(
            "indirect_dependencies",
            "entries",
            "dependencies that another dependency already implies",
            distribution=True,
        ),
    )
    tallies = ("_named", "_beyond")

    def __init__(self, indirect: bool = False) -> None:
        if not isinstance(indirect, bool):
            raise ValueError(f"indirect: {indirect!r} is not true or false")
        self._indirect = indirect
        self._named: Counter[float] = Counter()
        self._beyond: Counter[float] = Counter()
        self._direct: dict[ProcessId, set[Key]] = {}
        """What a process has taken since its last broadcast, and nothing else that it has taken follows."""

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        self._named[len(tag.context)] += 1
        if self._indirect:
            direct = self._direct.pop(process, set())
            self._beyond[len(tag.context) - len(direct.intersection(tag.context))] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        found: dict[str, Measured] = {
            "dependencies": Histogram(self._named),
            "carried_entries": Histogram({number + 1: times for number, times in self._named.items()}),
        }
        return found | {"indirect_dependencies": Histogram(self._beyond)} if self._indirect else found

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if self._indirect and isinstance(event, Delivered):
            tag = event.message.tag
            direct = self._direct.setdefault(process, set())
            direct.difference_update(tag.context)
            direct.discard((tag.origin, tag.counter - 1))
            direct.add(tag.dot)
