"""Throughput and metadata of multicast on a binary tree, in the setting of Santos 2019, section IV.A.

Messages are charged the sizes of that work, not those of our encoding: see `metadata_bytes`. A run is short. It warms
up for half of its messages, and the other half shows how long a round of one message from each publisher takes:
as long as the publishers need, or as the busiest node needs to send its share, whichever is longer.
That is the calculated throughput. `measured_throughput` takes the time of deliveries instead, in a run of any length.
"""

import random
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache, partial
from typing import Final, NamedTuple, override

from causalcast.model import Delivered, Event, ProcessId, Roster
from causalcast.protocols import WireMessage, stack
from causalcast.protocols.locamu.locamu import REPORT_NS
from causalcast.protocols.locamu.messages import Copy, Heard
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.shape import layout, parent
from causalcast.protocols.tree import baselines
from causalcast.protocols.tree.renaming import RENAMING, Renamed
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Network, SimulatedHost, Simulator, process_names

SYSTEMS: Final = {
    each.name: each
    for each in (LOCAMU, RENAMING, baselines.DELTA_NEIGHBOURHOOD, baselines.GROUP_VECTORS, baselines.CAUSAL_BARRIERS)
}
PAYLOAD_BYTES: Final = 32
DOT_BYTES: Final = 10
"""Origin 4, topic 2, number 4."""
NUMBER_BYTES: Final = 4
ENTRY_BYTES: Final = 8
"""The size of one entry of metadata: a number, and the node that it belongs to."""
NS_PER_S: Final = 1_000 * NS_PER_MS
MOST_ROUNDS: Final = 256
"""A payload has its round in one byte."""
_DELIVERED_NS: Final = 100 * NS_PER_MS
"""By then messages have crossed any tree with links of 1 ms, and no node has begun to forget."""
_ORDERING_TABLES: Final = {"rows": DOT_BYTES, "past": NUMBER_BYTES, "counters": NUMBER_BYTES, "barriers": ENTRY_BYTES}
"""The tables by which the systems keep order, and the bytes of an entry of each."""


def metadata_bytes(message: WireMessage) -> int:
    """The bytes of a message beside its payload."""
    match message:
        case Renamed(_, identifiers, dependencies):
            return NUMBER_BYTES * sum(map(len, (*identifiers.values(), *dependencies.values())))
        case baselines.VectorCopy(changed=changed):
            return DOT_BYTES + ENTRY_BYTES * len(changed)
        case baselines.BarrierCopy(barriers=barriers):
            return DOT_BYTES + ENTRY_BYTES * sum(int.from_bytes(nodes).bit_count() for *_, nodes in barriers)
        case Heard(rows):
            return (DOT_BYTES + 1) * len(rows)
    return DOT_BYTES


class _Publishers:
    """The workload, and the application of every node. The first byte of a payload is its round."""

    def __init__(
        self, names: tuple[ProcessId, ...], publishers: int, rate: int, rounds: int, *, subtrees: bool, seed: int
    ) -> None:
        self._random = random.Random(seed)
        self._paths = layout(names, 2).paths
        self._scopes = {parent(path) for path in self._paths.values() if path.count(".") > 1} if subtrees else set()
        drawn = sorted(names, key=lambda _: self._random.random())
        # A single publisher is a leaf in trees of every size: an inner one would send three copies, not two.
        self._publishers = frozenset(drawn[:publishers] if publishers > 1 else names[-1:])
        self._interval_ns = NS_PER_S // rate if rate else 0
        # Few publishers, and publishers with many topics, need more rounds to show their mean.
        self.warm_up = rounds // 2 or max(8 if subtrees else 2, 16 // publishers)
        self.deliveries = 0
        """Those after the warm-up."""
        self._delivered = 0
        self._first_ns: int | None = None
        self._last_ns = 0

    def application(self, name: ProcessId, roster: Roster, seed: int) -> _Publishers:
        return self

    def start(self, host: SimulatedHost) -> None:
        topics = [""]
        path = self._paths[host.name]
        while path:
            if path in self._scopes:
                topics.append(f"group@{path}")
                host.subscribe(topics[-1])
            path = parent(path)
        if host.name in self._publishers:
            offset = self._random.random()
            for number in range(2 * self.warm_up):
                topic = topics[int(self._random.random() * len(topics))]
                host.call_after(int((offset + number) * self._interval_ns), partial(self._publish, host, number, topic))

    def _publish(self, host: SimulatedHost, number: int, topic: str) -> None:
        if self._first_ns is None:
            self._first_ns = host.now_ns()
        host.broadcast(bytes([number]) * PAYLOAD_BYTES, topic)

    def receive(self, host: SimulatedHost, event: Event) -> None:
        if isinstance(event, Delivered):
            self.deliveries += event.message.payload[0] >= self.warm_up
            self._delivered += 1
            self._last_ns = host.now_ns()

    def measured_rate(self) -> float | None:
        """All deliveries, over the seconds from the first publication to the last delivery; `None` if that is none."""
        span_ns = self._last_ns - (self._first_ns or 0)
        return self._delivered * NS_PER_S / span_ns if span_ns > 0 else None


class Load(NamedTuple):
    """The figures of one run."""

    deliveries_per_second: float
    metadata_bytes: float
    """The mean metadata of a copy, with the copy's share of reports and confirmations."""
    busiest: ProcessId
    measured_per_second: float | None


class _Metered(Simulator):
    """A simulator that charges the sizes of `metadata_bytes`, and adds them up."""

    def load(self, publishers: _Publishers, bytes_per_second: float) -> Load:
        self._warm_up = publishers.warm_up
        self._sent: Counter[ProcessId] = Counter()
        self._copies = 0
        self._reports: dict[tuple[ProcessId, ProcessId], int] = {}
        self._published: dict[ProcessId, dict[int, int]] = {}
        self.run()
        reporting: Counter[ProcessId] = Counter()
        for (sender, _), size in self._reports.items():
            reporting[sender] += size * NS_PER_S // REPORT_NS
        sending = {name: self._sent[name] / (bytes_per_second - reporting[name]) for name in self.members}
        spans = [times[2 * self._warm_up - 1] - times[self._warm_up - 1] for times in self._published.values()]
        seconds = max(sum(spans) / len(spans) / NS_PER_S, *sending.values())
        metadata = (self._sent.total() + reporting.total() * seconds) / self._copies - PAYLOAD_BYTES
        return Load(
            publishers.deliveries / seconds, metadata, max(sending, key=sending.__getitem__), publishers.measured_rate()
        )

    @override
    def send(self, sender: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        size = metadata_bytes(message)
        copy = message.copy if isinstance(message, Renamed) else message
        if isinstance(copy, Copy):
            size += PAYLOAD_BYTES
            if copy.origin == sender:
                self._published.setdefault(sender, {}).setdefault(copy.payload[0], self.queue.now)
            if copy.payload[0] >= self._warm_up:
                self._sent[sender] += size * len(destinations)
                self._copies += len(destinations)
        elif isinstance(message, Heard):
            # Under steady load each timer reports all active rows, as the first does here.
            self._reports.setdefault((sender, destinations[0]), size)
        else:
            self._sent[sender] += size // 2  # half of the confirmations belong to the warm-up
        times = self.links.arrivals(sender, destinations, size, message)
        self.queue.push_each(times, map(self._arrivals.__getitem__, destinations), sender, message)


@lru_cache(1)
def tree_load(  # noqa: PLR0913 - each is a parameter of the experiment
    system: str,
    nodes: int,
    groups: str,
    publishers: int,
    rate: int,
    mbps: int,
    f: int,
    link_ms: int,
    *,
    rounds: int = 0,
    seed: int = 1,
) -> Load:
    """One run. `groups` is `one` or `subtrees`; `rate` is each publisher's messages a second, 0 as fast as it can.

    Each publisher sends `rounds` messages. With 0, it sends as few as a calculation needs.
    The `seed` draws the publishers, their phases and their topics.
    """
    if rounds % 2 or not 0 <= rounds <= MOST_ROUNDS:
        raise ValueError(f"rounds: {rounds} must be an even number up to {MOST_ROUNDS}")
    if system not in SYSTEMS or groups not in {"one", "subtrees"}:
        raise ValueError(f"{system!r} must be one of {', '.join(SYSTEMS)}, and {groups!r} one or subtrees")
    names = tuple(process_names(nodes))
    workload = _Publishers(names, publishers, rate, rounds, subtrees=groups == "subtrees", seed=seed)
    network = Network(Constant(link_ms * NS_PER_MS), bits_per_second=mbps * 10**6)
    return _Metered(stack(SYSTEMS[system], f=f), names, workload, network=network).load(workload, mbps * 10**6 / 8)


def aggregated_throughput(
    system: str, nodes: int, groups: str, publishers: int, rate: int, mbps: int, f: int, link_ms: int
) -> float:
    """Deliveries a second, at all nodes together."""
    return tree_load(system, nodes, groups, publishers, rate, mbps, f, link_ms).deliveries_per_second


def measured_throughput(  # noqa: PLR0913, PLR0917 - each is a parameter of the experiment
    system: str,
    nodes: int,
    groups: str,
    publishers: int,
    rate: int,
    mbps: int,
    f: int,
    link_ms: int,
    rounds: int,
    seed: int = 1,
) -> float | None:
    """Deliveries a second at all nodes together, from the first publication to the last delivery in virtual time."""
    load = tree_load(system, nodes, groups, publishers, rate, mbps, f, link_ms, rounds=rounds, seed=seed)
    return load.measured_per_second


def calculated_throughput(  # noqa: PLR0913, PLR0917 - each is a parameter of the experiment
    system: str,
    nodes: int,
    groups: str,
    publishers: int,
    rate: int,
    mbps: int,
    f: int,
    link_ms: int,
    rounds: int,
    seed: int = 1,
) -> float:
    """What `aggregated_throughput` calculates from the sizes in the run of `measured_throughput`."""
    load = tree_load(system, nodes, groups, publishers, rate, mbps, f, link_ms, rounds=rounds, seed=seed)
    return load.deliveries_per_second


def individual_throughput(
    system: str, nodes: int, publishers: int, rate: int, mbps: int, f: int, link_ms: int
) -> float:
    """Messages a second of each publisher, to one group of all nodes."""
    return aggregated_throughput(system, nodes, "one", publishers, rate, mbps, f, link_ms) / (nodes - 1) / publishers


def mean_metadata(
    system: str, nodes: int, groups: str, publishers: int, rate: int, mbps: int, f: int, link_ms: int
) -> float:
    """Bytes of metadata for each copy sent, reports and confirmations included."""
    return tree_load(system, nodes, groups, publishers, rate, mbps, f, link_ms).metadata_bytes


def kept_metadata(system: str, nodes: int, f: int) -> int:
    """Bytes that the node with the most keeps for the order, after all nodes have published at once (figure 7b).

    They are counted in a simulated run with one group. Messages that are kept for retransmission are left out.
    """
    if system not in SYSTEMS:
        raise ValueError(f"{system!r} must be one of {', '.join(SYSTEMS)}")
    workload = Broadcasts(messages=1, interval=Constant(0), payload_bytes=PAYLOAD_BYTES)
    simulator = Simulator(
        stack(SYSTEMS[system], f=f), process_names(nodes), workload, network=Network(Constant(NS_PER_MS))
    )
    simulator.run(until_ns=_DELIVERED_NS)
    tables = (host.process.tables() for host in simulator.hosts.values())
    return max(sum(size * each.get(name, 0) for name, size in _ORDERING_TABLES.items()) for each in tables)


def busiest_depth(
    system: str, nodes: int, groups: str, publishers: int, rate: int, mbps: int, f: int, link_ms: int
) -> float:
    """Hops from the root to the node that sends most."""
    busiest = tree_load(system, nodes, groups, publishers, rate, mbps, f, link_ms).busiest
    return layout(tuple(process_names(nodes)), 2).paths[busiest].count(".")
