"""The snapshot of a process of `tcb-dynamic`: its format, and how the ledger is saved and restored.

A snapshot has the graph, the vectors, and each tag with the view of its time. Derived state is recomputed: the counts
of pending dots, and the minimum of the vectors. The order of fields must stay; a new field goes last and has a default.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import astuple

from causalcast.model import RawDot, Tag
from causalcast.model.view import View
from causalcast.protocols.ordering.fixed_tcb_graph import RECEIVED
from causalcast.protocols.ordering.lanes import Lanes
from causalcast.protocols.tcb.multicast.layer import MulticastState
from causalcast.protocols.tcb.state.graph import DotGraph
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.membership_snapshot import MembershipState
from causalcast.protocols.tcb.state.phantoms import PhantomsState
from causalcast.protocols.tcb.state.vectors import Vectors
from causalcast.protocols.tcb.wire.messages import (
    BacklogState,
    DotNode,
    Dotted,
    DottedMessage,
    HistoryState,
    member_of,
)


class TagState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The stored parts of a causal tag that cannot be derived from its message."""

    counts: tuple[int, ...]
    version: int
    """The version of the membership view whose members the entries of this causal tag's version vector stand for."""


class DotNodeState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node of the causal graph (`DotNode`), as a snapshot stores it."""

    column: str
    counter: int
    stage: int
    waits: int
    index: int
    past: tuple[int, ...]
    """The version vector of the dot's causal past; empty until the dot is delivered."""
    tag: TagState | None
    message: Dotted | None
    succ: tuple[RawDot, ...] | None
    taken: bool


class VectorsState(msgspec.Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """The membership views, the members' acknowledged vectors and the stable counts, as a snapshot stores them."""

    views: dict[int, tuple[str, ...]]
    """The member names of the current view and of each view that a stored tag uses, by view version."""
    version: int
    width: int
    heard: dict[str, tuple[int, ...]]
    stable: tuple[int, ...]
    epochs: dict[int, tuple[int, dict[str, int]]] = {}
    """For each version of the membership view: its epoch, and the epoch in which each member joined (`born`)."""
    suffixes: dict[int, dict[str, int]] = {}
    """For each version of the membership view, the suffixes that make its members' message ids unique, if any."""


class TCBOrderingState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The complete snapshot of a `tcb-dynamic` process. `DotLedger` describes most fields."""

    context: tuple[RawDot, ...]
    seen: tuple[RawDot, ...] | None
    """The immediate predecessors of the next message, counting only messages; `None` if equal to `context`."""
    taken: dict[str, int]
    delivered: dict[str, int]
    deliveries: int
    untaken_changes: tuple[RawDot, ...]
    phantoms: PhantomsState
    vectors: VectorsState
    nodes: list[DotNodeState]
    membership: MembershipState
    backlog: BacklogState | None = None
    payloadless: tuple[RawDot, ...] = ()
    history: HistoryState | None = None
    multicast: MulticastState | None = None


def state_of(ledger: DotLedger, membership: MembershipState, multicast: MulticastState | None) -> TCBOrderingState:
    """Return a process's snapshot. It shares containers with the process, so encode it before the next input."""
    nodes = ledger.graph.read_nodes()
    lanes = ledger.vectors.lanes
    return TCBOrderingState(
        context=ledger.contexts.of_dot(),
        seen=ledger.contexts.of_tag(),
        taken=ledger.taken,
        delivered=ledger.delivered,
        deliveries=ledger.deliveries,
        untaken_changes=tuple((node.column, node.counter) for node in ledger.untaken_changes),
        phantoms=ledger.phantoms.snapshot(),
        vectors=_vectors_state(ledger.vectors, nodes),
        nodes=_nodes_state(nodes, lanes),
        membership=membership,
        backlog=ledger.backlog.snapshot(),
        payloadless=tuple(ledger.graph.payloadless.items()),
        history=ledger.history.snapshot(lanes),
        multicast=multicast,
    )


def restore_ledger(ledger: DotLedger, state: TCBOrderingState) -> None:
    """Restore a new `ledger` from the snapshot `state`, except its phantoms, whose restoration sets a timer."""
    vectors = ledger.vectors
    graph = ledger.graph
    ledger.contexts.restore(state.context, state.seen)
    ledger.set_counts(state.taken, state.delivered)
    ledger.deliveries = state.deliveries
    views = _restore_vectors(vectors, state.vectors)
    _restore_nodes(graph, state.nodes, vectors.lanes, views)
    graph.payloadless = dict(state.payloadless)
    ledger.history.restore(state.history, vectors.lanes, vectors.view.columns)
    ledger.untaken_changes.extend(graph.of(state.untaken_changes))
    for dot, node in graph.nodes.items():
        is_untaken_message = node.tag is not None and node.counter > ledger.taken[node.column]
        if is_untaken_message and isinstance(node.kept, DottedMessage) and node.kept.seen is not None:
            ledger.dot_contexts[dot] = node.kept.context
    if state.backlog is not None:
        ledger.backlog.restore(state.backlog)


def _vectors_state(vectors: Vectors, nodes: Iterable[DotNode]) -> VectorsState:
    """Return the stored form of `vectors`, including the membership views that the tags of `nodes` use."""
    unpack = vectors.lanes.unpack
    views = {_view(node.tag).version: _view(node.tag) for node in nodes if node.tag is not None}
    views[vectors.view.version] = vectors.view
    ordered = sorted(views.items())
    return VectorsState(
        {version: view.names for version, view in ordered},
        vectors.view.version,
        vectors.lanes.width,
        {name: unpack(past) for name, past in vectors.heard.items()},
        vectors.stable,
        {version: (view.epoch, view.born) for version, view in ordered},
        {version: dict(sorted(view.suffixes.items())) for version, view in ordered if view.suffixes},
    )


def _restore_vectors(vectors: Vectors, state: VectorsState) -> dict[int, View]:
    """Fill `vectors` from `state`, and return the views by version."""
    group = vectors.view.group
    views = {
        version: View(names, "", version, group, *state.epochs.get(version, (0, {})), state.suffixes.get(version))
        for version, names in state.views.items()
    }
    vectors.view = views[state.version]
    lanes = Lanes(2 * len(vectors.view), state.width)
    vectors.lanes = lanes
    vectors.heard = {name: lanes.pack(counts) for name, counts in state.heard.items()}
    vectors.stable = state.stable
    vectors.recount()
    return views


def _nodes_state(nodes: Iterable[DotNode], lanes: Lanes) -> list[DotNodeState]:
    """Return the stored form of the graph's `nodes`, in their given order."""
    return [
        DotNodeState(
            node.column,
            node.counter,
            node.stage,
            node.waits,
            node.index,
            lanes.unpack(node.past) if node.past else (),
            None if node.tag is None else TagState(node.tag.counts, _view(node.tag).version),
            node.message,
            None if node.succ is None else tuple((after.column, after.counter) for after in node.succ),
            node.taken,
        )
        for node in nodes
    ]


def _restore_nodes(graph: DotGraph, states: Iterable[DotNodeState], lanes: Lanes, views: Mapping[int, View]) -> None:
    """Rebuild the stored nodes and their edges in `graph`, which must be empty."""
    states = list(states)
    for state in states:
        node = DotNode(state.column, state.counter, state.stage, state.waits, state.index)
        node.past = lanes.pack(state.past) if state.past else 0
        node.kept = state.message
        node.taken = state.taken
        node.digest = state.message.digest if state.message is not None and state.past else 0
        if state.tag is not None:
            assert isinstance(state.message, DottedMessage)
            node.tagged(state.message, tag_of(state.message, state.tag.counts, views[state.tag.version]))
        graph.enter(node)
        if node.stage == RECEIVED:
            graph.increment_pending(member_of(state.column))
    for state in states:
        if state.succ is not None:
            graph.nodes[state.column, state.counter].succ = [graph.nodes[dot] for dot in state.succ]


def tag_of(message: DottedMessage, counts: tuple[int, ...], view: View) -> Tag:
    """Build the causal tag of `message`, given the version vector `counts` of its causal past."""
    seen = message.context if message.seen is None else message.seen
    return Tag(message.origin, message.counter, seen, counts, view)


def _view(tag: Tag) -> View:
    assert isinstance(tag.roster, View)
    return tag.roster


def encode_state(state: TCBOrderingState) -> bytes:
    """Encode a snapshot. Omit its last field, the multicast state, if there is none, as earlier releases did."""
    return msgspec.msgpack.encode(state if state.multicast else astuple(state)[:-1])


decode_state: Final = msgspec.msgpack.Decoder(TCBOrderingState).decode
