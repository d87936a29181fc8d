"""The part of the state transfer to a joiner that copies the causal graph and the version vectors (the ledger).

`joins` calls this module to extend a `Transfer` at the contact, and to validate and install it at the joiner. The
validation comes first, so a malformed transfer changes nothing.
"""

from collections.abc import Mapping, Sequence
from itertools import chain
from operator import le
from typing import Final

from msgspec.structs import asdict, replace

from causalcast.model import ProcessId, ProtocolViolationError, RawDot
from causalcast.model.view import View
from causalcast.protocols.ordering.fixed_tcb_graph import DELIVERED, STABLE
from causalcast.protocols.tcb.delivery.outbox import EventOutbox
from causalcast.protocols.tcb.snapshots.snapshot import tag_of
from causalcast.protocols.tcb.state.graph import RESTORED
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import EVICTED, PRESENT
from causalcast.protocols.tcb.wire.messages import (
    CONTROL,
    DotNode,
    DottedMessage,
    Transfer,
    TransferAhead,
    column_of,
    is_process_name,
)

MOST_DOTS: Final = 1 << 62
"""An upper bound on valid dot counters: no member reaches it, and a field of a packed vector can hold it."""


def ahead_of_application(state: Transfer, ledger: DotLedger) -> TransferAhead:
    """Add to the `state` for a joiner the dots that are delivered here but not yet consumed, marked as unstable."""
    nodes = tuple(
        node if node.message.counter <= ledger.taken[column_of(node.message)] else replace(node, stable=False)
        for node in state.nodes
    )
    delivered = tuple(ledger.delivered[column] for column in ledger.vectors.view.columns)
    stable = tuple(map(min, state.stable, state.taken))
    return replace(TransferAhead(**asdict(state), word=state.taken), taken=delivered, stable=stable, nodes=nodes)


def _word_of(state: Transfer) -> tuple[int, ...]:
    """Return the version vector of the dots that the application of the admitting member has consumed."""
    return state.word if isinstance(state, TransferAhead) else state.taken


def install_ledger(
    ledger: DotLedger, state: Transfer, contact: ProcessId, outbox: EventOutbox, *, has_state: bool
) -> None:
    """Install a joiner's causal graph and version vectors from the validated `state` that `contact` has sent.

    The backlog is installed already.

    With `has_state` the application has the contact's state, and is told when messages in that state become stable.
    """
    vectors = ledger.vectors
    vectors.reset(View(state.names, "", 0, vectors.view.group, state.epochs[0], state.born))
    vectors.fit(max(state.taken, default=0))
    lanes = vectors.lanes
    columns = vectors.view.columns
    counts = dict(zip(columns, state.taken, strict=True))
    ledger.set_counts(counts, counts)
    ledger.contexts.restore(state.context, state.seen)
    vectors.stable = state.stable
    vectors.heard = {each.name: lanes.pack(each.heard) for each in state.members if each.heard}
    vectors.heard[contact] = lanes.pack(_word_of(state))
    vectors.recount()
    if state.history is not None:
        ledger.history.install(state.history, lanes, columns)
    for name in state.names:
        ledger.learn_suffix(name)
    for index, each in enumerate(state.nodes):
        message = each.message
        past = lanes.pack(each.counts)
        node = DotNode(column_of(message), message.counter, STABLE if each.stable else DELIVERED, 0, index, past)
        if each.stable:
            node.index += RESTORED
        node.kept = message
        node.digest = message.digest
        if isinstance(message, DottedMessage) and has_state:
            tag = tag_of(message, vectors.messages(past), vectors.view)
            node.tagged(message, tag)
            ledger.graph.enter(node)
            if each.stable:
                outbox.stable(tag, message.topic)
        elif not each.stable:
            # The application gets no event for this dot, but other members may still lack it.
            node.taken = True
            ledger.graph.enter(node)
        else:
            ledger.history.retire(node)
    ledger.deliveries = len(state.nodes)
    ledger.phantoms.install(state)
    ledger.graph.payloadless = dict(state.payloadless)
    if not has_state:
        ledger.backlog.unseen = dict(ledger.taken)


def check_transfer(state: Transfer, contact: ProcessId, joiner: ProcessId) -> None:
    """Raise `ProtocolViolationError` for a `state` that no correct contact sends to a joiner."""
    _check_names(state, contact, joiner)
    columns = (*state.names, *(name + CONTROL for name in state.names))
    if len(state.taken) != len(columns) or max(state.taken) >= MOST_DOTS:
        raise ProtocolViolationError(f"counts of {len(columns)} columns cannot be {state.taken}")
    vectors = (member.heard for member in state.members if member.heard)
    floors = {} if state.history is None else state.history.floors
    if unknown := floors.keys() - set(columns):
        raise ProtocolViolationError(f"{min(unknown)!r} is not a column")
    pasts = chain((node.counts for node in state.nodes), (counts for _, counts in floors.values()))
    for counts in chain((state.taken, state.stable, _word_of(state)), vectors, pasts):
        if not _within(counts, state.taken):
            raise ProtocolViolationError(f"counts cannot be {counts} where {state.taken} are taken")
    taken = dict(zip(columns, state.taken, strict=True))
    if taken[joiner] or taken[joiner + CONTROL]:
        raise ProtocolViolationError(f"{joiner!r} has sent nothing yet, and cannot have sent what {state.taken} say")
    if state.join != (contact + CONTROL, taken[contact + CONTROL]):
        raise ProtocolViolationError(f"the join cannot be {state.join}")
    _check_nodes(state, taken)
    for context in (state.context, state.seen or ()):
        _check_context(context, taken)
    for phantom in state.phantoms:
        if min((counter for _, counter in phantom.context), default=1) < 1:
            raise ProtocolViolationError(f"no context can be {phantom.context}")


def _check_names(state: Transfer, contact: ProcessId, joiner: ProcessId) -> None:
    """Check the member names and statuses in a state transfer, and whom its evictions and acknowledgements concern.

    Evictions and acknowledgements (phantoms) must be of other members.
    """
    others = {each.name for each in state.members}
    names = (contact, joiner, *(each.name for each in state.members))
    if state.names != tuple(sorted({*names})) or len(names) != len(state.names):
        raise ProtocolViolationError(f"{', '.join(state.names)} cannot be the members, if these are {', '.join(names)}")
    if wrong := [name for name in names if not is_process_name(name)]:
        raise ProtocolViolationError(f"{wrong[0]!r} cannot name a process")
    for member in state.members:
        if not PRESENT <= member.status <= EVICTED:
            raise ProtocolViolationError(f"{member.name!r} cannot have the status {member.status}")
    # An eviction can begin before the evicted member's join is delivered, so that member may be unknown.
    evicted = {each.member for each in state.evictions}
    impossible = {name for name in evicted if name in (contact, joiner) or not is_process_name(name)}
    if unknown := impossible | {phantom.origin for phantom in state.phantoms} - others:
        raise ProtocolViolationError(f"{min(unknown)!r} is not another member")


def _check_nodes(state: Transfer, taken: Mapping[str, int]) -> None:
    """Check that each transferred dot is within the vector `taken`, occurs once, and is in its own causal past."""
    positions = {column: position for position, column in enumerate(taken)}
    seen = set()
    for node in state.nodes:
        column = column_of(node.message)
        counter = node.message.counter
        if not 1 <= counter <= taken.get(column, 0) or (column, counter) in seen:
            raise ProtocolViolationError(f"{column}:{counter} cannot be among the dots, or not twice")
        if node.counts[positions[column]] != counter:
            raise ProtocolViolationError(f"{column}:{counter} cannot have {node.counts} behind it")
        seen.add((column, counter))


def _check_context(context: Sequence[RawDot], taken: Mapping[str, int]) -> None:
    """Check that a causal `context` names only dots within the vector `taken`, and at most one per dot sequence.

    An unknown sequence (column) belongs to a removed member.
    """
    dots = dict(context)
    if len(dots) != len(context) or any(not 1 <= dots[column] <= taken.get(column, MOST_DOTS) for column in dots):
        raise ProtocolViolationError(f"no context can be {context}")


def _within(counts: Sequence[int], limits: Sequence[int]) -> bool:
    return len(counts) == len(limits) and min(counts) >= 0 and all(map(le, counts, limits))
