"""Converts a process of the fixed stack `tcb` to an initial member of `tcb-dynamic`, preserving dots and tags.

`runtime.journal.earlier.fixed_tcb` calls this module when it converts a journal.

Every member converts its own state, and its messages that are not acknowledged yet. `tcb` may have dropped the payload
of an unstable message. Such a *payloadless* message stays in the graph and is never handed on. A member that lacks it
gets it from its origin's link, as it would have before.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from causalcast.model import ProcessId, RawDot, Roster, SnapshotError
from causalcast.protocols.ordering.fixed_tcb_graph import NodeState, Phantom, TaggedMessage, decode_state
from causalcast.protocols.port import WireMessage
from causalcast.protocols.stacks import ProcessState
from causalcast.protocols.tcb.snapshots.snapshot import (
    DotNodeState,
    TagState,
    TCBOrderingState,
    VectorsState,
    encode_state,
)
from causalcast.protocols.tcb.state.members import MEMBER, PeerRecord
from causalcast.protocols.tcb.state.membership_snapshot import EvictionsState, JoinsState, MembershipState
from causalcast.protocols.tcb.state.phantoms import PhantomsState
from causalcast.protocols.tcb.wire.digests import SUFFIXED_RUNS
from causalcast.protocols.tcb.wire.messages import CONTROL, Carried, DottedMessage, HistoryState, Spoken


def message_of(message: WireMessage, sender: ProcessId) -> WireMessage:
    """Convert a `tcb` message that `sender` has buffered on a link to its `tcb-dynamic` equivalent."""
    match message:
        case TaggedMessage():
            return _dotted(message) if message.origin == sender else Carried((_dotted(message),))
        case Phantom():
            return _spoken(message)
    # `tcb-dynamic` has no messages that offer or request relaying. Replace such a message with an empty one, so that
    # its frame's sequence number stays in use.
    return Carried(())


def snapshot_of(
    snapshot: bytes, roster: Roster, name: ProcessId, buffered: Iterable[WireMessage], suffixes: Mapping[ProcessId, int]
) -> bytes:
    """Convert a `tcb` snapshot to `tcb-dynamic`. `buffered` has the messages that the links of `name` still buffer.

    The members keep the `suffixes` in their ids. Each becomes a first run, by which later joiners learn it.

    Raises `SnapshotError` if the process has topics: they number their messages apart, and cannot be merged.
    """
    process = msgspec.msgpack.decode(snapshot, type=ProcessState)
    if process.topics:
        raise SnapshotError(f"it has topics, such as {min(process.topics)!r}, whose separate orders cannot be merged")
    old = decode_state(process.ordering)
    known = [message for message in buffered if isinstance(message, TaggedMessage)]
    for _, _, bodies in process.relay.windows if process.relay else ():
        known += [msgspec.msgpack.decode(body, type=TaggedMessage) for body in bodies]
    nodes, payloadless = _nodes(old.nodes, roster, {(each.origin, each.counter): each.payload for each in known})
    columns = (*roster, *(each + CONTROL for each in roster))
    others = roster.others(name)
    phantoms = tuple(map(_spoken, old.phantoms))
    heard = {other: _padded(old.heard[roster.slot(other)]) for other in others}
    spoken = {other: 0 for other in others if any(heard[other])} | {each.origin: each.number for each in phantoms}
    membership = MembershipState(
        state=MEMBER,
        others={other: PeerRecord(open=True) for other in others},
        gone=(),
        forgettable=(),
        farewells={},
        joins=JoinsState("", None, (), (), {}),
        evictions=EvictionsState((), (), began_while_leaving=False),
        outbox=None,
    )
    state = TCBOrderingState(
        context=old.context,
        seen=None,
        taken=dict(zip(columns, _padded(old.taken), strict=True)),
        delivered=dict(zip(columns, _padded(old.delivered), strict=True)),
        deliveries=old.deliveries,
        untaken_changes=(),
        phantoms=PhantomsState(old.idle, old.phantoms_sent, phantoms, spoken),
        vectors=VectorsState(
            {0: roster.names},
            0,
            old.width,
            heard,
            _padded(old.stable),
            suffixes={0: dict(suffixes)} if suffixes else {},
        ),
        nodes=nodes,
        membership=membership,
        payloadless=tuple(payloadless.items()),
        history=HistoryState({}, {origin: ((1, SUFFIXED_RUNS[each]),) for origin, each in suffixes.items()}, {}),
    )
    return msgspec.msgpack.encode(ProcessState(encode_state(state), {}))


def _nodes(
    old: Sequence[NodeState], roster: Roster, payloads: Mapping[RawDot, bytes]
) -> tuple[list[DotNodeState], dict[ProcessId, int]]:
    """Return the converted graph nodes, and the counter of each origin's last message whose payload is missing."""
    waits = Counter(dot for node in old for dot in node.succ or ())
    nodes = []
    payloadless: dict[ProcessId, int] = {}
    for node in old:
        origin = roster.names[node.slot]
        counter = node.counter
        dot = origin, counter
        message = None if node.message is None else _dotted(node.message)
        tag = None
        if node.counts:
            message = DottedMessage(*dot, node.context, payloads.get(dot, b""))
            tag = TagState(node.counts, 0)
            if dot not in payloads:
                payloadless[origin] = max(counter, payloadless.get(origin, 0))
        past = _padded(node.counts)
        nodes.append(DotNodeState(*dot, node.stage, waits[dot], node.index, past, tag, message, node.succ, taken=False))
    return nodes, payloadless


def _padded(counts: Sequence[int]) -> tuple[int, ...]:
    """Extend a vector of message `counts` with a zero count of membership changes for each member."""
    return (*counts, *[0] * len(counts))


def _dotted(message: TaggedMessage) -> DottedMessage:
    return DottedMessage(message.origin, message.counter, message.context, message.payload)


def _spoken(phantom: Phantom) -> Spoken:
    return Spoken(phantom.origin, phantom.counter - 1, phantom.number, phantom.context)
