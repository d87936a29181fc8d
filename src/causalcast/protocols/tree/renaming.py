"""LoCaMu exactly as published, for experiments: each node renumbers messages, and tracks a matrix of dependencies.

Source: Santos 2019, algorithm 1, with the corrections in docs/research/errata.md. A node renumbers a message for each
of its *targets*, the near nodes further on. A copy carries the numbers given by the last 2f + 1 nodes of its way, and
the highest numbers that its sender had seen between any two nodes within 2f + 1 hops of the receiver.

| Printed | Here |
|---|---|
| PUBLISH | `broadcast` |
| RECEIVE, lines 33 to 35; UNBUFFER | `receive`, `_in_order` |
| RECEIVE, lines 37 to 44; MERGEIDENTIFIERS | `_process` |
| UPDATENODESTATE | `_raise`, `_record` |
| FORWARD | `_forward` |
| (RE)TRANSMIT, PATHISSAFE | `_transmit`; `start` retransmits |
| P; R; sent; activeConnections | `_past`; `_known` and `_whole`; `_forwarded`; `_active` |

Departures from the paper: FORWARD raises the node's own past too, and RECEIVE looks for a duplicate before it records
the identifiers.

Messages only move away from their origin, so a crash can leave the survivors with different messages: no P2. The paper
leaves out garbage collection, and so does this module: a node keeps every message.
"""

from dataclasses import dataclass, field
from typing import ClassVar, Final, TypeAlias, override

from causalcast.model import ProcessId
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.locamu.messages import Copy
from causalcast.protocols.locamu.shape import distance, hops_to_scope, on_way
from causalcast.protocols.port import BroadcastMessage, Port, WireMessage
from causalcast.protocols.tree.baselines import WholeTree, laboratory_stack

Numbers: TypeAlias = dict[str, dict[str, int]]
"""A matrix of sequence numbers, by source node and target node. Messages share its rows, which never change."""


class Renamed(WireMessage, frozen=True, array_like=True, gc=False, tag=99):
    """A message with the sequence numbers that the last nodes on its path gave it, and with its causal dependencies.

    The dot in `copy` is only for the audit. Nodes do not use it.
    """

    copy: Copy
    identifiers: Numbers
    dependencies: Numbers
    hops: int
    """The number of hops from origin to receiver, capped at 2f + 1, where f is the number of tolerated faults.

    A shorter path has fewer nodes that could be missing.
    """


@dataclass(slots=True)
class Forwarded:
    """A forwarded message that is kept for retransmission: an entry of `sent` in Santos 2019."""

    message: Renamed
    sent: dict[ProcessId, int] = field(default_factory=dict)
    """For each downstream node, how many nodes had given this message a sequence number when it was last sent there."""


class SuspectingTree(WholeTree):
    """The membership layer of a fixed tree of nodes, which also records which nodes are suspected of a crash."""

    above: Renaming

    @override
    def suspect(self, peer: ProcessId) -> None:
        if peer in self.view.near and peer not in self.view.suspects:
            self.view.suspects.append(peer)
            self.above.start()

    @override
    def trust(self, peer: ProcessId) -> None:
        if peer in self.view.suspects:
            self.view.suspects.remove(peer)
            self.above.start()


class Renaming(Dissemination):
    """LoCaMu's published dissemination, which renumbers messages at each hop. A copy costs O(nodes in 2f + 1 hops)."""

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Renamed,)

    def __init__(self, port: Port, tree: WholeTree) -> None:
        self._port = port
        self._tree = tree
        self._paths = tree.layout.paths
        self.radius = 2 * tree.reach - 1
        self._past: Numbers = {}
        self._known: dict[tuple[ProcessId, ProcessId, int], Forwarded] = {}
        self._whole: dict[ProcessId, int] = {}
        """For each source node, the number up to which this node has processed all messages from that source.

        Each source numbers its messages for this node separately. Merging duplicates can leave gaps above that number.
        """
        self._forwarded: list[Forwarded] = []
        self._buffer: list[tuple[ProcessId, Renamed]] = []
        self._active: dict[ProcessId, dict[ProcessId, str]] = {}
        """The nearest live peer in each direction, with the nodes within 2f + 1 hops of that peer."""
        self._targets: dict[tuple[ProcessId, str], list[ProcessId]] = {}

    @override
    def start(self) -> None:
        """Recompute the nearest live peer in each direction, and send each the messages that it has not been sent."""
        view = self._tree.view
        paths = self._paths
        live = [peer for peer in view.near if peer not in view.suspects]
        self._active = {
            peer: self._tree.layout.within(peer, self.radius)
            for peer in live
            if not any(other != peer and on_way(view.path, paths[other], paths[peer]) for other in live)
        }
        for entry in self._forwarded:
            self._transmit(entry)

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, Copy)
        self._forward(self._port.name, Renamed(message, {}, {}, 0))

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        assert isinstance(message, Renamed)
        self._buffer.append((sender, message))
        while (ready := next((each for each in self._buffer if self._in_order(each[1])), None)) is not None:
            self._buffer.remove(ready)
            self._process(*ready)

    def _in_order(self, message: Renamed) -> bool:
        """Whether this node has processed every message addressed to it on which `message` depends."""
        me = self._port.name
        whole = self._whole
        return all(row.get(me, 0) <= whole.get(source, 0) for source, row in message.dependencies.items())

    def _process(self, sender: ProcessId, message: Renamed) -> None:
        """Deliver and forward a new message, or merge a duplicate's identifiers into the first copy's identifiers."""
        first = next((self._known[key] for key in _keys(message.identifiers) if key in self._known), None)
        self._raise(message.dependencies)
        if first is None:
            self.upward(message.copy)
            self._forward(sender, message)
        else:
            first.message.identifiers.update(message.identifiers)
            self._record(first)

    def _raise(self, numbers: Numbers) -> None:
        """Raise this node's matrix of seen sequence numbers, element-wise, to at least `numbers`."""
        past = self._past
        for source, row in numbers.items():
            mine = past.get(source)
            if mine is None:
                past[source] = row
            elif mine != row:
                past[source] = mine | {target: number for target, number in row.items() if number > mine.get(target, 0)}

    def _forward(self, sender: ProcessId, message: Renamed) -> None:
        """Give `message` a sequence number for each downstream node, attach this node's causal past, and send it."""
        me = self._port.name
        view = self._tree.view
        topic = message.copy.topic
        if (sender, topic) not in self._targets:
            self._targets[sender, topic] = [
                peer
                for peer, position in view.near.items()
                if on_way(self._paths[sender], view.path, position.path) and not hops_to_scope(position.path, topic)
            ]
        counted = self._past.get(me, {})
        own = {target: counted.get(target, 0) + 1 for target in self._targets[sender, topic]}
        entry = Forwarded(Renamed(message.copy, message.identifiers | {me: own}, dict(self._past), message.hops))
        self._forwarded.append(entry)
        self._record(entry)

    def _record(self, entry: Forwarded) -> None:
        """Record the sequence numbers of the forwarded message `entry`, and retry sending it.

        With more numbers, more of its paths may be safe from undetected duplicates.
        """
        self._raise(entry.message.identifiers)
        self._known.update(dict.fromkeys(_keys(entry.message.identifiers), entry))
        for source in entry.message.identifiers:
            while (source, self._port.name, number := self._whole.get(source, 0) + 1) in self._known:
                self._whole[source] = number
        self._transmit(entry)

    def _transmit(self, entry: Forwarded) -> None:
        """Send the message `entry` to each live target that could detect a duplicate of it (its path is safe).

        Skip a target that already has all of the message's sequence numbers.
        """
        message = entry.message
        for target, around in self._active.items():
            if target not in message.identifiers[self._port.name]:
                continue
            identifiers = {source: row for source, row in message.identifiers.items() if source in around}
            hops = min(message.hops + distance(self._tree.view.path, self._paths[target]), self.radius)
            # With at most f faults, any two safe paths share one of the last 2f + 1 nodes, as each skips at most f of
            # them. The sequence number that the shared node gave the message then reveals a duplicate.
            safe = hops - len(identifiers) < self._tree.reach
            if safe and entry.sent.get(target) != len(identifiers):
                entry.sent[target] = len(identifiers)
                dependencies = {source: row for source, row in message.dependencies.items() if source in around}
                self._port.send((target,), Renamed(message.copy, identifiers, dependencies, hops))

    @override
    def tables(self) -> dict[str, int]:
        return {"past": sum(map(len, self._past.values())), "sent": len(self._forwarded), "buffer": len(self._buffer)}


def _keys(identifiers: Numbers) -> list[tuple[ProcessId, ProcessId, int]]:
    return [(source, target, number) for source, row in identifiers.items() for target, number in row.items()]


RENAMING: Final = laboratory_stack(
    name="locamu-renaming",
    summary="LoCaMu as printed: identifiers that change at every node",
    membership=SuspectingTree,
    dissemination=Renaming,
    wire_types=Renaming.wire_types,
    fifo_links=True,
    suspects=True,
    message_cost="1 number per pair of near nodes within 2f + 1 hops",
    process_cost="as a message, and every message",
    source="Santos 2019, algorithm 1",
)
