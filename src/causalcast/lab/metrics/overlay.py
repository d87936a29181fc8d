"""What overlays are measured by: copies of a message, and links and paths (Dias 2020 and Nédelec 2018)."""

import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from statistics import fmean
from typing import Any, ClassVar, Final, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import UNDECLARED, Copies, Measured, MessageName, Metric, Probe, is_list_of_integers
from causalcast.model import Delivered, Event, ProcessId, Tag
from causalcast.protocols import WireMessage
from causalcast.protocols.overlay.path import PathMessage
from causalcast.protocols.overlay.pc import Pong
from causalcast.protocols.overlay.prc import Ack
from causalcast.protocols.overlay.safelinks import Along, Ask, Broken
from causalcast.simulation import NS_PER_MS, Simulator

SOURCES: Final = 20
"""From so many processes paths are measured (Nédelec 2018, section 4: "a random set")."""


def relative_redundancy(copies: int, receivers: int) -> float:
    """RMR: m / (n - 1) - 1 for m copies sent of a message that n processes have, its origin among them.

    Source: Dias 2020, 4.1.1.
    """
    return copies / (receivers - 1) - 1


class Redundancy(Probe):
    """How often each message is sent, and who gets it. Each frame that `carries` it is a copy.

    `skip`: so many broadcasts at the beginning of the run are not counted, for trees that they make.
    """

    metrics: ClassVar = (
        Metric("rmr", "copies", "relative message redundancy of a broadcast: copies / (receivers - 1) - 1"),
        Metric("rmr_acknowledged", "copies", "the same, each acknowledgement counted as a copy"),
        Metric("reliability", "%", "share of the final members that have a broadcast"),
        Metric("last_delivery_ns", "ns", "from a broadcast to its last delivery", distribution=True),
    )
    tallies = ("_sent_at",)

    def __init__(self, skip: int = 0) -> None:
        if skip < 0:
            raise ValueError(f"skip: {skip} is negative")
        self._skip = skip
        self._copies: Counter[MessageName] = Counter()
        self._acknowledged: Counter[MessageName] = Counter()
        self._sent_at: dict[MessageName, int] = {}
        self._taken_at: dict[MessageName, dict[ProcessId, int]] = {}
        self._simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator
        self._names = Copies(simulator)

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        self._sent_at[self._names.name(tag, topic)] = self._simulator.queue.now

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        if isinstance(message, Ack):
            self._acknowledged["", message.origin, message.counter] += len(destinations)
        for name in self._names.within(message):
            self._copies[name] += len(destinations)

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if isinstance(event, Delivered):
            name = self._names.name(event.message.tag, event.message.topic)
            self._taken_at.setdefault(name, {})[process] = self._simulator.queue.now

    @override
    def result(self) -> Mapping[str, Measured]:
        if not self._copies and any(taken.keys() - {name[1]} for name, taken in self._taken_at.items()):
            raise MeasurementError(UNDECLARED)
        here = members(self._simulator)
        rmr: list[float] = []
        acknowledged: list[float] = []
        reliability: list[float] = []
        last: Counter[float] = Counter()
        for name, at in list(self._sent_at.items())[self._skip :]:
            taken = self._taken_at.get(name, {})
            if taken and (copies := self._copies[name]):
                receivers = len(taken) + (name[1] not in taken)
                rmr.append(relative_redundancy(copies, max(receivers, 2)))
                acknowledged.append(relative_redundancy(copies + self._acknowledged[name], max(receivers, 2)))
            if taken:
                last[max(taken.values()) - at] += 1
            reached = sum(process in taken or process == name[1] for process in here)
            reliability.append(100 * reached / len(here))
        return {
            "rmr": _mean(rmr),
            "rmr_acknowledged": _mean(acknowledged),
            "reliability": _mean(reliability),
            "last_delivery_ns": Histogram(last),
        }


class Links(Probe):
    """The overlay as it is at some moments: `at_ms`, of virtual time. Each metric is the mean over these.

    A link is counted once for each of its ends. Where views are made of arcs, links over which none leads any more are
    left out (they only stay for control messages), and counted among the neighbours. Paths begin at `sources` members,
    the same for both kinds of path.
    """

    metrics: ClassVar = (
        Metric("members", "processes", "current members"),
        Metric("neighbours", "links", "neighbours of a process"),
        Metric("arcs", "arcs", "arcs in the view of a process, where views are made of arcs"),
        Metric("links", "links", "links of a process"),
        Metric("unsafe_links", "links", "links of a process that are not safe yet"),
        Metric("buffered", "messages", "messages that a process keeps for links that are not safe yet"),
        Metric("tree_links", "links", "links over which both ends send payloads, each counted once"),
        Metric("path_hops", "hops", "shortest paths over all links"),
        Metric("safe_path_hops", "hops", "shortest paths over safe links"),
        Metric("unreachable", "pairs", "a source and a member with no path between them"),
        Metric("safe_unreachable", "pairs", "a source and a member with no path of safe links between them"),
    )
    tallies = ()

    def __init__(self, at_ms: Sequence[int], sources: int = SOURCES) -> None:
        if not is_list_of_integers(at_ms):
            raise ValueError(f"at_ms: {at_ms!r} is no list of milliseconds")
        if sources < 1:
            raise ValueError(f"sources: {sources} is less than 1")
        self._at_ms = at_ms
        self._sources = sources
        self._seen: dict[str, list[float]] = {}
        self._simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator
        for at in self._at_ms:
            simulator.queue.push(at * NS_PER_MS, self._look)

    @override
    def result(self) -> Mapping[str, Measured]:
        return {name: _mean(values) for name, values in self._seen.items()}

    def _look(self, _: None, __: None) -> None:
        here = members(self._simulator)
        layers = {name: _layers(self._simulator, name) for name in here}
        arcs = {name: list(membership.arcs) for name, (membership, _) in layers.items() if hasattr(membership, "arcs")}
        leads: dict[ProcessId, dict[ProcessId, None]] = {name: dict.fromkeys(arcs.get(name, ())) for name in here}
        for name, ends in arcs.items():
            for end in ends:
                if end in leads:
                    leads[end][name] = None
        links: dict[ProcessId, list[ProcessId]] = {}
        safe: dict[ProcessId, list[ProcessId]] = {}
        for name, (membership, dissemination) in layers.items():
            peers = [peer for peer in membership.neighbours if peer in layers and (not arcs or peer in leads[name])]
            links[name] = peers
            safe[name] = [peer for peer in peers if getattr(dissemination, "is_safe", _always)(peer)]
        size = len(here)
        self._add("members", size)
        self._add("neighbours", sum(len(membership.neighbours) for membership, _ in layers.values()) / size)
        if arcs:
            self._add("arcs", sum(map(len, arcs.values())) / size)
        self._add("links", sum(map(len, links.values())) / size)
        self._add("unsafe_links", sum(len(links[name]) - len(safe[name]) for name in here) / size)
        buffered = sum(dissemination.tables().get("buffered", 0) for _, dissemination in layers.values())
        self._add("buffered", buffered / size)
        self._add("tree_links", _tree_links({name: dissemination for name, (_, dissemination) in layers.items()}, safe))
        source = random.Random(f"{self._simulator.seed}=sources")
        sources = source.sample(here, min(self._sources, size))
        for kind, graph in (("", links), ("safe_", safe)):
            hops, unreachable = path_lengths(graph, sources)
            self._add(f"{kind}path_hops", hops)
            self._add(f"{kind}unreachable", unreachable)

    def _add(self, metric: str, value: float) -> None:
        self._seen.setdefault(metric, []).append(value)


class Tables(Probe):
    """How much the tables of each process hold at the end of the run, by name (see `Process.tables`)."""

    metrics: ClassVar = (
        Metric("table.*", "entries", "size of a table at each process, as in `table.expected`", distribution=True),
    )
    _simulator: Simulator
    tallies = ()

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def result(self) -> Mapping[str, Measured]:
        sizes: dict[str, Counter[float]] = {}
        for name in members(self._simulator):
            for table, size in self._simulator.hosts[name].process.tables().items():
                sizes.setdefault(table, Counter())[size] += 1
        return {f"table.{table}": Histogram(counts) for table, counts in sizes.items()}


class Pings(Probe):
    """How long new links wait for the pong that makes them safe (Nédelec 2018, section 4)."""

    metrics: ClassVar = (
        Metric("ping_ns", "ns", "from a ping to its pong, which ends the buffering", distribution=True),
    )
    tallies = ("_times",)

    def __init__(self) -> None:
        self._pinged: dict[tuple[ProcessId, int], int] = {}
        self._times: Counter[float] = Counter()
        self._simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        if isinstance(message, Along) and message.opener == process and message.kind == "ping":
            self._pinged[process, message.number] = self._simulator.queue.now

    @override
    def received(self, process: ProcessId, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, Pong):
            pinged = self._pinged.pop((process, message.number), None)
            if pinged is not None:
                self._times[self._simulator.queue.now - pinged] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        return {"ping_ns": Histogram(self._times)}


class Comings(Probe):
    """This probe measures the joins and departures of processes."""

    metrics: ClassVar = (
        Metric("joins", "processes", "processes that joined; on overlays also all initial ones but the first"),
        Metric("leaves", "processes", "processes that left"),
        Metric("members_at_end", "processes", "processes that are members at the end"),
    )
    _before = (0, 0)
    _simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def reset(self) -> None:
        self._before = self._simulator.counters.joins, self._simulator.counters.leaves

    @override
    def result(self) -> Mapping[str, Measured]:
        counters = self._simulator.counters
        (joins, leaves) = self._before
        return {
            "joins": counters.joins - joins,
            "leaves": counters.leaves - leaves,
            "members_at_end": len(members(self._simulator)),
        }


class Openings(Probe):
    """What it takes to make new links safe, summed over all processes.

    Source: Nédelec 2018, algorithm 3: retries and failures.

    An attempt goes over a way of safe links, or asks the other side what it has. `most_buffered` is looked at whenever
    a message is sent. `from_ms`: what was before is left out.
    """

    metrics: ClassVar = (
        Metric("ways_tried", "attempts", "control messages sent along a route of safe links"),
        Metric("ways_broken", "attempts", "control messages whose route was broken"),
        Metric("asked", "attempts", "requests to a new neighbour for its message counts"),
        Metric("most_buffered", "messages", "most messages kept at once by one process for links that are not safe"),
    )
    tallies = ("_ways", "_broken", "_asked", "_most")

    def __init__(self, from_ms: int = 0) -> None:
        if from_ms < 0:
            raise ValueError(f"from_ms: {from_ms} is negative")
        self._from_ns = from_ms * NS_PER_MS
        self._ways: set[tuple[ProcessId, int]] = set()
        self._broken: set[tuple[ProcessId, int]] = set()
        self._asked = 0
        self._most = 0
        self._simulator: Simulator

    @override
    def begin(self, simulator: Simulator) -> None:
        self._simulator = simulator

    @override
    def sent(self, process: ProcessId, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        if self._simulator.queue.now < self._from_ns:
            return
        match message:
            case Along(opener=opener, number=number) if opener == process:
                self._ways.add((process, number))
            case Broken(number=number):
                self._broken.update((opener, number) for opener in destinations)
            case Ask():
                self._asked += len(destinations)
            case PathMessage():
                _, dissemination = _layers(self._simulator, process)
                self._most = max(self._most, dissemination.tables().get("buffered", 0))

    @override
    def result(self) -> Mapping[str, Measured]:
        return {
            "ways_tried": len(self._ways),
            "ways_broken": len(self._broken),
            "asked": self._asked,
            "most_buffered": self._most,
        }


def members(simulator: Simulator) -> list[ProcessId]:
    """Who is a member now, neither crashed nor gone, in the order of the roster. Raises `MeasurementError`."""
    here = []
    for name, host in simulator.hosts.items():
        process = getattr(host, "process", None)
        if process is not None and not getattr(host, "absent", False):
            membership = getattr(process, "membership", None)
            if membership is None:
                raise MeasurementError(f"the processes of {simulator.stack.name!r} have no membership to look at")
            if getattr(membership, "member", True):
                here.append(name)
    return here


def path_lengths(graph: Mapping[ProcessId, Collection[ProcessId]], sources: Sequence[ProcessId]) -> tuple[float, int]:
    """The mean length in hops of the shortest paths from `sources` to whom they lead to, and how many lead nowhere."""
    numbers = {name: number for number, name in enumerate(graph)}
    peers = [[numbers[peer] for peer in ends] for ends in graph.values()]
    total = 0
    reached = 0
    for source in sources:
        seen = bytearray(len(peers))
        seen[numbers[source]] = 1
        edge = [numbers[source]]
        hops = 0
        while edge:
            hops += 1
            nexts = []
            for number in edge:
                for peer in peers[number]:
                    if not seen[peer]:
                        seen[peer] = 1
                        nexts.append(peer)
            total += hops * len(nexts)
            reached += len(nexts)
            edge = nexts
    return (total / reached if reached else 0.0), len(sources) * (len(peers) - 1) - reached


def _layers(simulator: Simulator, name: ProcessId) -> tuple[Any, Any]:
    process: Any = simulator.hosts[name].process
    return process.membership, process.dissemination


def _tree_links(disseminations: Mapping[ProcessId, Any], links: Mapping[ProcessId, Sequence[ProcessId]]) -> int:
    eager: dict[ProcessId, Callable[[ProcessId], bool]] = {
        name: getattr(dissemination, "is_eager", _always) for name, dissemination in disseminations.items()
    }
    return sum(
        name < peer and eager[name](peer) and eager[peer](name) for name, peers in links.items() for peer in peers
    )


def _always(_: ProcessId) -> bool:
    return True


def _mean(values: Sequence[float]) -> float | None:
    return fmean(values) if values else None
