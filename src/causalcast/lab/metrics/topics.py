"""What publications to topics cost, and how long they take (de Araujo 2019, section 5.6.1).

A *PUB* is a message between processes that carries a publication; in SRPT the one from the publisher to the root is the
*hand-over*, and no part of the tree.
"""

from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from math import log, log2
from typing import Any, ClassVar, Final, TypeAlias, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe
from causalcast.model import Delivered, Event, Message, ProcessId, Tag
from causalcast.protocols import WireMessage
from causalcast.protocols.vcube.messages import PUB, Publication
from causalcast.protocols.vcube.srpt import SRPT, Routed, root_of
from causalcast.protocols.vcube.vcube_ps import VCubePS
from causalcast.simulation import Simulator

Key: TypeAlias = tuple[str, str, int]
"""The identity of a publication: its topic, publisher and counter."""


def publication(message: WireMessage) -> Key | None:
    """Which publication `message` carries."""
    if isinstance(message, Publication) or (isinstance(message, Routed) and message.kind == PUB):
        return message.topic, message.origin, message.counter
    return None


class _OfTopics(Probe):
    """What these probes share: they look at stacks with topics of their own."""

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator
        self._names = simulator.roster.names
        layers: list[Any] = [getattr(host.process, "dissemination", None) for host in simulator.hosts.values()]
        if not all(isinstance(layer, SRPT | VCubePS) for layer in layers):
            raise MeasurementError(f"{simulator.stack.name!r} has no trees of topics to look at")
        self._layers: list[SRPT | VCubePS] = layers

    def _is_handover(self, key: Key, process: ProcessId, destinations: Sequence[ProcessId]) -> bool:
        layer = self._layers[0]
        if isinstance(layer, VCubePS) or process != key[1]:
            return False
        return destinations[0] == self._names[root_of(key[0], layer.nodes)]


class PublicationProbe(_OfTopics):
    """PUBs, and the time from a publication to its being taken, topic by topic.

    `reception`: the time ends when the publication first arrives, so it leaves out the wait for its causes.
    """

    metrics: ClassVar = (
        Metric(
            "publication_latency_ns",
            "ns",
            "from a publication until each other application consumes it, or with `reception` until it arrives",
            distribution=True,
        ),
        Metric("publications", "messages", "publications"),
        Metric("pub_copies", "messages", "PUBs in trees, and from brokers to their subscribers"),
        Metric("handovers", "messages", "PUBs from a publisher to the root of the topic"),
        Metric("false_positives", "messages", "PUBs received by processes that do not subscribe"),
        Metric("false_positive_percent", "%", "the same, of all PUBs"),
    )
    tallies = ("_latency", "_copies", "_handovers", "_publications")

    def __init__(self, reception: bool = False) -> None:
        if not isinstance(reception, bool):
            raise ValueError(f"reception: {reception!r} is not true or false")
        self._reception = reception
        self._arrived: dict[tuple[ProcessId, Key], int] = {}
        self._times: dict[Key, int] = {}
        self._latency: Counter[float] = Counter()
        self._copies = 0
        self._handovers = 0
        self._publications = 0
        self._wrong_before = 0

    @override
    def reset(self) -> None:
        super().reset()
        self._wrong_before = self._wrong()

    @override
    def wants(self, hook: str) -> bool:
        return self._reception if hook == "received" else super().wants(hook)

    def _wrong(self) -> int:
        return sum((layer.tally if isinstance(layer, VCubePS) else layer).false_positives for layer in self._layers)

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        self._publications += 1
        self._times[topic, tag.origin, tag.counter] = self._simulator.queue.now

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        kind = type(message)
        if kind is Publication:
            self._copies += len(destinations)
        if kind is not Routed:
            return
        key = publication(message)
        if key is None:
            return
        if self._is_handover(key, process, destinations):
            self._handovers += 1
        else:
            self._copies += len(destinations)

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        key = publication(message)
        if key is not None:
            self._arrived.setdefault((process, key), self._simulator.queue.now)

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered):
            message = event.message
            key = message.topic, message.tag.origin, message.tag.counter
            end = self._arrived.pop((process, key)) if self._reception else self._simulator.queue.now
            self._latency[end - self._times[key]] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        wrong = self._wrong() - self._wrong_before
        sends = self._copies + self._handovers
        return {
            "publication_latency_ns": Histogram(self._latency),
            "publications": float(self._publications),
            "pub_copies": float(self._copies),
            "handovers": float(self._handovers),
            "false_positives": float(wrong),
            "false_positive_percent": 100 * wrong / sends if sends else None,
        }


class Trees(_OfTopics):
    """The trees that publications travel along. Keeps an entry for each process and publication: for few of these."""

    metrics: ClassVar = (
        Metric(
            "hops",
            "hops",
            "hops from a publisher to each subscriber, including the hand-over to the root",
            distribution=True,
        ),
        Metric("levels", "hops", "hops on the longest path from the root of a tree"),
        Metric(
            "relays",
            "processes",
            "processes that only relay a publication",
            distribution=True,
        ),
    )

    def __init__(self) -> None:
        self._depths: dict[Key, dict[ProcessId, int]] = {}
        """Of each publication, the hops from the root of its tree; less than 0 is before the root."""
        self._handed: set[Key] = set()
        self._hops: Counter[float] = Counter()
        self._taken: Counter[Key] = Counter()
        self._early: set[Key] = set()
        """Publications of the warm-up."""

    @override
    def reset(self) -> None:
        self._hops.clear()
        self._early = set(self._depths)

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        key = publication(message)
        if key is None:
            return
        depths = self._depths.setdefault(key, {})
        if self._is_handover(key, process, destinations):
            self._handed.add(key)
            depths[destinations[0]] = 0
            return
        below = depths.setdefault(process, 0) + 1
        depths.update((name, below) for name in destinations if name not in depths)

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered):
            message = event.message
            key = message.topic, message.tag.origin, message.tag.counter
            self._taken[key] += 1
            self._hops[self._depths[key][process] + (key in self._handed)] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        for key in self._early:
            del self._depths[key]
        relays = Counter(
            float(len(depths) - (key[1] in depths) - self._taken[key]) for key, depths in self._depths.items()
        )
        return {
            "hops": Histogram(self._hops),
            "levels": float(max((max(depths.values()) for depths in self._depths.values()), default=0)),
            "relays": Histogram(relays),
        }


class _Queued(_OfTopics):
    """What looks at send queues; needs a network whose copies take a fixed time there."""

    def __init__(self) -> None:
        self._free: dict[ProcessId, int] = {}
        """By process, the time at which its queue will be empty."""

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        network = simulator.network
        if not network.transmission_ns or network.bits_per_second is not None:
            raise MeasurementError("queues are counted in networks with a transmission_ns and no bits_per_second")
        if network.brokers or network.instant:
            raise MeasurementError("queues are counted in networks without `brokers` and `instant`")
        self._service = network.transmission_ns
        self._processing = network.processing_ns
        self._unqueued = frozenset(network.unqueued)

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        if self._unqueued and type(message).__name__ in self._unqueued:
            return
        enters = self._simulator.queue.now + self._processing
        free = max(self._free.get(process, 0), enters)
        self._free[process] = free + len(destinations) * self._service
        key = publication(message)
        if key is not None:
            self._enter(key, process, destinations, free - enters)

    @abstractmethod
    def _enter(self, key: Key, process: ProcessId, destinations: Sequence[ProcessId], wait_ns: int) -> None:
        """Copies of a publication enter the queue; the first waits so long, each other a transmission longer."""


class Queues(_Queued):
    """The send queues, as long as each PUB of a tree finds them.

    A PUB counts itself; of several copies that are sent at once each finds those before it.
    """

    metrics: ClassVar = (
        Metric(
            "queue_length",
            "messages",
            "mean length of each process's send queue; 0 if it sends no PUB in a tree",
            distribution=True,
        ),
        Metric("longest_queue", "messages", "the greatest length found"),
    )
    tallies = ("_found", "_longest")

    def __init__(self) -> None:
        super().__init__()
        self._found: dict[ProcessId, list[int]] = {}
        """By process, the number of PUBs, and the sum of the lengths that these found."""
        self._longest = 0

    @override
    def _enter(self, key: Key, process: ProcessId, destinations: Sequence[ProcessId], wait_ns: int) -> None:
        if self._is_handover(key, process, destinations):
            return
        copies = len(destinations)
        before = -(-wait_ns // self._service)
        found = self._found.setdefault(process, [0, 0])
        found[0] += copies
        found[1] += copies * before + copies * (copies + 1) // 2
        self._longest = max(self._longest, before + copies)

    @override
    def result(self) -> Mapping[str, Measured]:
        means: Counter[float] = Counter(lengths / times for times, lengths in self._found.values())
        silent = len(self._names) - len(self._found)
        if silent:
            means[0] = silent
        return {"queue_length": Histogram(means), "longest_queue": float(self._longest)}


class Ways(_Queued):
    """The time in send queues on the whole way of a publication. Keeps an entry for each process and publication."""

    metrics: ClassVar = (
        Metric(
            "queue_wait_ns",
            "ns",
            "total time of a PUB in send queues, from its publisher to each receiver",
            distribution=True,
        ),
    )
    tallies = ("_waits",)

    def __init__(self) -> None:
        super().__init__()
        self._so_far: dict[tuple[ProcessId, Key], int] = {}
        self._waits: Counter[float] = Counter()

    @override
    def _enter(self, key: Key, process: ProcessId, destinations: Sequence[ProcessId], wait_ns: int) -> None:
        wait_ns += self._so_far.get((process, key), 0)
        for destination in destinations:
            self._so_far[destination, key] = wait_ns
            self._waits[wait_ns] += 1
            wait_ns += self._service

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"queue_wait_ns": Histogram(self._waits)}


class Reception(_OfTopics):
    """How long publications that have come wait for those before them (section 5.6.4)."""

    metrics: ClassVar = (
        Metric(
            "causal_wait_ns",
            "ns",
            "from a publication's first arrival at a process to its delivery there",
            distribution=True,
        ),
        Metric(
            "taken_before",
            "publications",
            "messages that a process has consumed between two of its publications",
            distribution=True,
        ),
    )
    tallies = ("_before", "_waits")

    def __init__(self) -> None:
        self._taken: Counter[tuple[ProcessId, str]] = Counter()
        self._before: Counter[float] = Counter()
        self._arrived: dict[tuple[ProcessId, Key], int] = {}
        self._waits: Counter[float] = Counter()

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        key = publication(message)
        if key is not None:
            self._arrived.setdefault((process, key), self._simulator.queue.now)

    @override
    def delivered(self, process: ProcessId, message: Message) -> None:
        arrived = self._arrived[process, (message.topic, message.tag.origin, message.tag.counter)]
        self._waits[self._simulator.queue.now - arrived] += 1

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        self._before[self._taken.pop((process, topic), 0)] += 1

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered):
            self._taken[process, event.message.topic] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"causal_wait_ns": Histogram(self._waits), "taken_before": Histogram(self._before)}


class Brokers(_OfTopics):
    """The two parts of the way of a publication in SRPT-B: to the broker, and from there to the subscriber."""

    metrics: ClassVar = (
        Metric(
            "tree_ns", "ns", "from a publication until its broker forwards it, for each subscriber", distribution=True
        ),
        Metric("broker_ns", "ns", "from then until the subscriber consumes it (B-S)", distribution=True),
        Metric("served", "subscribers", "subscribers served by each active broker", distribution=True),
    )
    tallies = ("_served", "_tree", "_last")

    def __init__(self) -> None:
        self._published: dict[Key, int] = {}
        self._passed: dict[tuple[ProcessId, Key], int] = {}
        """By subscriber and publication, the time at which a broker sent it there."""
        self._served: dict[ProcessId, set[ProcessId]] = {}
        self._tree: Counter[float] = Counter()
        self._last: Counter[float] = Counter()

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        layer = self._layers[0]
        nodes = layer.nodes if isinstance(layer, SRPT) else len(self._names)
        self._clients = frozenset(self._names[nodes:])

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        self._published[topic, tag.origin, tag.counter] = self._simulator.queue.now

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        key = publication(message)
        if key is not None and destinations[0] in self._clients:
            self._passed[destinations[0], key] = self._simulator.queue.now
            self._served.setdefault(process, set()).add(destinations[0])

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered) and process in self._clients:
            message = event.message
            key = message.topic, message.tag.origin, message.tag.counter
            passed = self._passed.pop((process, key))
            self._tree[passed - self._published[key]] += 1
            self._last[self._simulator.queue.now - passed] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        served = Counter(float(len(clients)) for clients in self._served.values())
        return {"tree_ns": Histogram(self._tree), "broker_ns": Histogram(self._last), "served": Histogram(served)}


def churn_percent_per_second(median_session_s: float) -> float:
    """Percent of the subscribers who go in a second, by their median session: 100 ln 2 / median (Rhea et al. 2004)."""
    return 100 * log(2) / median_session_s


def churn_percent_per_minute(median_session_s: float) -> float:
    """The same in a minute."""
    return 60 * churn_percent_per_second(median_session_s)


def root_load(nodes: int, subscribers: int, churn: float, interval_ms: float) -> float:
    """How much of its time the root of an SRPT topic transmits, each message for 1 ms.

    It sends log2(n) copies of each publication, SUB and UNS; `churn` percent of the subscribers go in a second, and as
    many come.
    """
    messages = 1000 / interval_ms + 2 * subscribers * churn / 100
    return messages * log2(nodes) / 1000


TOPIC_CALCULATIONS: Final[dict[str, Callable[..., Measured]]] = {
    function.__name__: function for function in (churn_percent_per_second, churn_percent_per_minute, root_load)
}
