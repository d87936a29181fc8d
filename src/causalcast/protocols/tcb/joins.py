"""The join protocol: the steps of a joiner, of the member that admits it (its contact), and of the other members.

The contact broadcasts a `JoinDot` and sends the joiner its state as of that dot. Every other member that delivers the
dot sends the joiner a `Welcome` with its own dots outside that state. None of these dots can have been dropped: a dot
outside the join's past is not stable before the contact has sent a dot or phantom after the join, which delivers the
join first.

Source: Younes 2023, section 6.2.2. `protocols/tcb/README.md` is the specification.

| Printed | Here |
|---|---|
| algorithm 13, receive of a request to join | `request` |
| algorithm 12, dequeue of join, with getData; algorithm 13, dequeue of join | `admit` |
| algorithm 12, receive of joinInit, with setData; algorithm 13, init | `install` |
| algorithm 13, lines 22 to 25, 54 and 55: the contact forwards | `welcome` and `welcomed`, at every member |
| algorithm 12, lines 33 and 34: the joiner may send | `is_welcome`, `DotMembership.enter` |

Departures from the thesis; `docs/research/errata.md` has the reasons:

* Each member sends its own concurrent dots, so a crash of the contact leaves the joiner no holes.
* The joiner begins with all that is delivered at the contact, so that none of its dots is concurrent with a message
  that is stable there. A contact with a state therefore admits only when its application has taken all that.
* The joiner may send once more than half of the others have its join, not once the join is stable. So an unreachable
  member blocks no join.

A contact without a state may admit *ahead* of its application. Say that c has delivered m1 to m9, and its application
has taken m1. The join follows only m1, like any dot of c, so the tags of c stay exact. The joiner j gets m2 to m9 in
its `TransferAhead`, and counts them as taken without an event. To the other members, j is an ordinary joiner that has
taken eight messages very quickly. They become stable at j only when c has taken them, since c may still send a message
that is concurrent with them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, cast

from causalcast.model import ProcessId, ProtocolViolationError, RawDot, StateTransferError
from causalcast.protocols.layers import Directory
from causalcast.protocols.port import WireMessage
from causalcast.protocols.tcb.delivery.repair import batch_of
from causalcast.protocols.tcb.snapshots.transfer import ahead_of_application, check_transfer, install_ledger
from causalcast.protocols.tcb.state.members import INSTALLED, PRESENT, PeerRecord
from causalcast.protocols.tcb.state.membership_snapshot import AnyMessage, JoinsState
from causalcast.protocols.tcb.wire.messages import (
    Carried,
    DotNode,
    Dotted,
    DottedMessage,
    JoinDot,
    JoinRequest,
    Pages,
    Parked,
    Refusal,
    Transfer,
    TransferAhead,
    TransferredMember,
    TransferWithRoles,
    Welcome,
    column_of,
    is_process_name,
)

if TYPE_CHECKING:
    from causalcast.protocols.tcb.membership import DotMembership

PAGES_AT_ONCE: Final = 4
"""The most backlog pages of unstable messages that one message to a joiner carries."""


class Joins:
    """The join protocol of one process, both as a joiner and as the contact that admits other processes.

    Invariants: a process that waits to be admitted is in `_copying` or in `MemberTable.joiners`, never in both. A
    member is sent broadcasts only once it is known to have this process's join, so nobody gets dots of an unknown
    member.
    """

    __slots__ = (
        "_copied",
        "_copying",
        "_early",
        "_ledger",
        "_members",
        "_membership",
        "_own_join",
        "_port",
        "admits_ahead",
        "awaited",
        "contact",
        "directory",
        "give_state",
        "is_delayed",
        "most_at_once",
        "refusal",
        "take_state",
    )

    def __init__(self, membership: DotMembership) -> None:
        self._membership = membership
        self._members = membership.members
        self._ledger = membership.ledger
        self._port = membership.port
        self.give_state: Callable[[], bytes | None] | None = None
        """Returns the application's state after all consumed events, or `None` if the application is stateless. It may
        raise `StateTransferError`, which refuses the joiner.
        """
        self.take_state: Callable[[bytes], None] | None = None
        """A callback that gives a joiner's application the admitting member's state, before the first event."""
        self.is_delayed = False
        """Set by the host to block admissions while the application's state lags behind the events that it consumed."""
        self.admits_ahead = False
        """Set by the host to admit joiners even though the application has not consumed all delivered messages."""
        self.most_at_once: int | None = None
        """The most joiners that one call of `admit` admits, or `None` for no limit. The host sets it for each call."""
        self.directory: Directory | None = None
        """The host's directory of the members' network addresses."""
        self.contact: ProcessId = ""
        """The member through which this process joins; empty for an initial member."""
        self._own_join: RawDot | None = None
        """The id (dot) of the membership change that admitted this process; `None` for an initial member."""
        self._early: list[tuple[ProcessId, WireMessage]] = []
        """The messages that reached this joiner before the admitting member's state did, each with its sender."""
        self.awaited: set[ProcessId] = set()
        """The members that have not yet acknowledged this process's join with a `Welcome`."""
        self._copying: dict[ProcessId, str] = {}
        """The address of each joiner that is still being sent pages of old unstable messages.

        Such a joiner is not in `MemberTable.joiners` yet.
        """
        self._copied: dict[ProcessId, int] = {}
        """The number of the last backlog page that each joiner has stored."""
        self.refusal = ""
        """The reason why this process was not admitted, if one was given."""

    @property
    def waiting(self) -> int:
        """The number of waiting joiners, plus the messages that were buffered before this process got its state."""
        return len(self._early) + len(self._members.joiners) + len(self._copying)

    # ------------------------------------------------------------------ the joiner

    def ask(self, contact: ProcessId) -> None:
        """Ask `contact` to admit this process."""
        self.contact = contact
        self._port.send([contact], JoinRequest(self._members.name))

    def keep(self, sender: ProcessId, message: WireMessage) -> None:
        """Buffer a message that has arrived before this joiner has received its contact's state."""
        self._early.append((sender, message))

    def drop(self) -> None:
        """Drop the messages that were buffered during the join, because this process has abandoned the join."""
        self._early.clear()

    def install(self, contact: ProcessId, state: Transfer) -> None:
        """Install the state that `contact` has transferred, and then handle the messages that arrived before it.

        Raises `ProtocolViolationError`, and installs nothing, if no correct contact sends such a state.
        """
        membership = self._membership
        ordering = membership.ordering
        check_transfer(state, contact, self._members.name)
        if state.backlog is not None:
            self._ledger.backlog.install(state.backlog)
        self._install_members(contact, state)
        has_state = False
        if state.state is not None and self.take_state is not None:
            self.take_state(state.state)
            has_state = True
        install_ledger(self._ledger, state, contact, membership.outbox, has_state=has_state)
        for each in state.members:
            self.learn_address(each.name, each.address)
        if isinstance(state, TransferAhead):
            self._skip_untaken(state)
        for dot in state.waiting:
            ordering.accept(dot)
        early = self._early
        self._early = []
        for sender, message in early:
            if type(message) in membership.wire_types:
                membership.receive(sender, message)
            else:
                ordering.receive(message)  # type: ignore[arg-type] # other types were handled above
        ordering.finish_step()

    def _skip_untaken(self, state: TransferAhead) -> None:
        """Mark as consumed, without events, the dots that the admitting member had delivered but not yet consumed."""
        contexts = self._ledger.contexts
        word = dict(zip(self._ledger.vectors.view.columns, state.word, strict=True))
        for dot in (node.message for node in state.nodes):
            if dot.counter <= word[column_of(dot)]:
                continue
            if type(dot) is not DottedMessage:
                contexts.took(column_of(dot), dot.counter, dot.context)
                self._membership.taken(dot)
            elif dot.seen is None:
                contexts.took_message(dot.origin, dot.counter, dot.context, None)
            else:
                contexts.took_message(dot.origin, dot.counter, dot.seen, dot.context)

    def _install_members(self, contact: ProcessId, state: Transfer) -> None:
        """Install the member table from the admitting member `contact`.

        This joiner broadcasts only to `contact` until other members acknowledge its join with a `Welcome`.
        """
        membership = self._membership
        members = self._members
        self.contact = contact
        self._own_join = state.join
        members.others = {
            each.name: PeerRecord(
                each.status, each.by, left_taken=each.left_taken, forgetting=each.forgetting, absent=each.absent
            )
            for each in state.members
        }
        members.others[contact] = PeerRecord(open=True)
        members.gone = {each.name for each in state.members if each.status != PRESENT}
        members.state = INSTALLED
        members.is_steady = False
        members.route()
        membership.forgettable = {each.name for each in state.members if each.forgettable}
        _, membership.stable_epoch, membership.epoch = state.epochs
        membership.evictions.install(state)
        membership.outbox.defer()
        if isinstance(state, TransferWithRoles) and state.roles:
            membership.multicast.install_roles(state.roles)
        self.awaited = {name for name in members.present() if name != contact and name not in members.evicting}

    @property
    def is_welcome(self) -> bool:
        """Whether more than half of the other members have acknowledged this process's join."""
        return not self.awaited or 2 * len(self.awaited) < len(self._members.present())

    def join_without_majority(self) -> None:
        """Complete this process's join although no majority has acknowledged it.

        If all members that know of the join crash, this process is evicted later.
        """
        if self._members.state == INSTALLED:
            self._membership.enter()
            self._membership.ordering.finish_step()

    @property
    def is_orphaned(self) -> bool:
        """Whether all members that have acknowledged this process's join are gone, while other members remain."""
        return bool(self.awaited) and self.awaited >= set(filter(self._members.listens_to, self._members.others))

    def introduce(self) -> None:
        """Tell the members that have not acknowledged this process's join to fetch missing dots from it.

        The members from which they would otherwise learn of the join may be gone.
        """
        if self._members.is_member and self.awaited:
            self._port.send(sorted(self.awaited), Parked())

    def introduce_to(self, name: ProcessId, address: str) -> None:
        """Tell the member `name`, which does not know this process, to fetch its missing dots from this process.

        `name` may be unknown here too.
        """
        if self._members.is_member:
            self.learn_address(name, address)
            self._port.send([name], Parked())

    def send_own_join(self) -> None:
        """Send this process's join to the members that have not acknowledged it, in case the contact crashed early."""
        join = None if self._own_join is None else self._ledger.graph.nodes.get(self._own_join)
        if join is not None and join.message is not None:
            self._port.send(sorted(self.awaited), Carried((join.message,)))

    # ------------------------------------------------------------------ the contact

    def request(self, member: ProcessId, address: str = "") -> None:
        """Queue, forward or refuse the request of `member` to join the group. Raises `ProtocolViolationError`."""
        members = self._members
        if member == members.name or not is_process_name(member):
            raise ProtocolViolationError(f"{member!r} cannot join through {members.name!r}")
        known = members.others.get(member)
        if known is not None or member in members.evicting:
            is_repeated = known is not None and known.by == members.name
            if not is_repeated:
                self.refuse(member, f"the name {member!r} is or was another member's")
        elif members.is_leaving:
            successors = [name for name in members.present() if members.others[name].open]
            if successors:
                self._port.send([min(successors)], JoinRequest(member, address or self._address(member)))
            else:
                self.refuse(member, f"{members.name} is leaving, and is the last member")
        elif not self.waits(member):
            self._copying[member] = address
            self.copy(member, 0)

    def copy(self, member: ProcessId, stored: int) -> None:
        """Send the joiner `member` the pages of old unstable messages after page `stored`.

        The last few pages go with the state transfer (`Transfer`).
        """
        if member not in self._copying:
            return
        backlog = self._ledger.backlog
        self._copied[member] = stored
        numbers = backlog.numbers_after(stored)
        if len(numbers) > PAGES_AT_ONCE:
            self._port.send([member], Pages({number: backlog.store[number] for number in numbers[:PAGES_AT_ONCE]}))
        else:
            self._members.joiners[member] = self._copying.pop(member)
            self._members.is_steady = False

    def refuse(self, member: ProcessId, reason: str) -> None:
        """Tell the joiner `member` that it is not admitted to the group."""
        self.withdraw(member)
        self._port.send([member], Refusal(reason))

    def waits(self, member: ProcessId) -> bool:
        """Whether `member` waits to be admitted."""
        return member in self._members.joiners or member in self._copying

    def withdraw(self, member: ProcessId) -> None:
        """Forget the join request of `member`, which has gone before it was admitted."""
        self._members.joiners.pop(member, None)
        self._copying.pop(member, None)
        self._copied.pop(member, None)

    def pass_on(self) -> None:
        """Forward the pending join requests to another member, because this process is leaving the group."""
        for member in list(self._copying):
            # The joiner would mistake backlog pages in flight from this process for pages from its next contact.
            self.refuse(member, f"{self._members.name} is leaving: join through another member")
        self._copied.clear()
        joiners = dict(self._members.joiners)
        self._members.joiners.clear()
        for member, address in joiners.items():
            self.request(member, address)

    def admit(self) -> None:
        """Admit the waiting joiners if the application has consumed all delivered messages or `admits_ahead` is set."""
        joiners = self._members.joiners
        if self.is_delayed:
            return
        for member in list(joiners)[: self.most_at_once]:
            if not (self.admits_ahead or self._ledger.is_caught_up):
                return
            self._admit(member, joiners.pop(member))

    def _admit(self, member: ProcessId, address: str) -> None:
        membership = self._membership
        try:
            state = None if self.give_state is None else self.give_state()
        except StateTransferError as error:
            self.refuse(member, str(error))
            return
        membership.evictions.report_all()
        self.learn_address(member, address)
        where = self._address(member)
        is_caught_up = self._ledger.is_caught_up
        join = membership.ordering.emit(
            lambda counter, context: JoinDot(membership.name, counter, context, member, where, membership.epoch)
        )
        self._members.open(member)
        transfer = membership.multicast.with_roles(self.transfer(member, join, state))
        self._port.send([member], transfer if is_caught_up else ahead_of_application(transfer, self._ledger))
        membership.votes.repeat_to(member)

    def transfer(self, joiner: ProcessId, join: DotNode, state: bytes | None) -> Transfer:
        """Build the state transfer for `joiner`, with the application's `state`, just after broadcasting its `join`."""
        membership = self._membership
        ledger = self._ledger
        vectors = ledger.vectors
        evictions, carried = membership.evictions.transfer()
        return Transfer(
            join=(join.column, join.counter),
            names=vectors.view.names,
            members=tuple(self._transferred(name) for name in sorted(self._members.others) if name != joiner),
            taken=tuple(ledger.taken[column] for column in vectors.view.columns),
            stable=vectors.stable,
            nodes=ledger.graph.transferred(vectors.lanes),
            context=ledger.contexts.of_dot(),
            seen=ledger.contexts.of_tag(),
            evictions=evictions,
            carried=carried,
            waiting=ledger.graph.received(),
            phantoms=tuple(ledger.phantoms.waiting.values()),
            state=state,
            epochs=(vectors.view.epoch, membership.stable_epoch, membership.epoch),
            born=vectors.view.born,
            backlog=ledger.backlog.transfer(self._copied.pop(joiner, 0)),
            final_counts=tuple(self._members.final_counts.items()),
            payloadless=tuple(ledger.graph.payloadless.items()),
            history=ledger.history.transfer(vectors.lanes),
        )

    def _transferred(self, name: ProcessId) -> TransferredMember:
        other = self._members.others[name]
        return TransferredMember(
            name,
            other.status,
            other.by,
            other.left_taken,
            other.forgetting,
            name in self._membership.forgettable,
            self._ledger.heard(name),
            self._ledger.phantoms.spoken.get(name, 0),
            self._address(name),
            other.absent,
        )

    # ------------------------------------------------------------------ every member

    def learn_address(self, name: ProcessId, address: str) -> None:
        """Give the host the network address of `name`, unless `address` is empty."""
        if address and self.directory is not None:
            self.directory.learn(name, address)

    def _address(self, name: ProcessId) -> str:
        return "" if self.directory is None else self.directory.where(name)

    def welcome(self, name: ProcessId, join: DotNode) -> None:
        """Acknowledge the `join` of the new member `name`, which another member has admitted, with a `Welcome`."""
        knows_this_process = self._own_join is None or self._ledger.is_in(join.past, self._own_join)
        if knows_this_process:
            self._open(name)
            if self._members.is_leaving:
                self._membership.evictions.carry([name])
        else:
            # This process and `name` joined concurrently. If the acknowledgement (`Welcome`) from `name` arrived before
            # the join of `name` did, this process dropped it. An empty `Welcome` makes `name` acknowledge again.
            self._port.send([name], Welcome())

    def _first_batch(self, lacking: Iterable[Dotted]) -> tuple[tuple[Dotted, ...], bool]:
        """Return the dots to send a joiner with the acknowledgement of its join, and whether it lacks more."""
        return batch_of(lacking)

    def _open(self, name: ProcessId) -> None:
        """Start broadcasting to the member `name`, after sending it the earlier dots of this process that it lacks.

        If they do not fit one message, `name` must fetch the rest.
        """
        self._members.open(name)
        lacking = self._ledger.own_dots_lacked_by(name)
        dots, more = self._first_batch(lacking)
        self._port.send([name], Welcome(dots))
        self._membership.votes.repeat_to(name)
        if more:
            self._membership.repair.park(name)

    def heard_from(self, name: ProcessId) -> None:
        """Treat any acknowledgement (phantom) from `name` as an acknowledgement of this process's join.

        A link can skip the real `Welcome` after a rollback of `name`.
        """
        if self._members.is_member and not self._members.others[name].open:
            self.welcomed(name, Welcome())

    def welcomed(self, sender: ProcessId, welcome: Welcome) -> None:
        """Handle a `Welcome`: `sender` has delivered this process's join, so this process can send it broadcasts."""
        members = self._members
        if not members.accepts(sender):
            return
        other = members.others[sender]
        if not other.open and not other.left_taken:
            self._open(sender)
            if members.is_member:
                # The member that has just acknowledged this process's join has missed its earlier acknowledgements of
                # messages (phantoms), so schedule a new phantom.
                self._ledger.phantoms.acknowledge_soon()
        else:
            self._membership.repair.remind(sender)
        for dot in welcome.dots:
            if dot.origin != sender:
                raise ProtocolViolationError(f"{sender!r} welcomes with a dot of {dot.origin!r}")
            self._membership.ordering.accept(dot)
        self.awaited.discard(sender)

    # ------------------------------------------------------------------ recovery

    def snapshot(self) -> JoinsState:
        """Return the join state for a snapshot. The host sets its callbacks and `is_delayed` again after a restart."""
        early = cast("tuple[tuple[ProcessId, AnyMessage], ...]", tuple(self._early))
        awaited = tuple(sorted(self.awaited))
        joiners = self._members.joiners
        return JoinsState(self.contact, self._own_join, early, awaited, joiners, self._copying, self._copied)

    def restore(self, state: JoinsState) -> None:
        """Restore the state of the join protocol from a snapshot."""
        self.contact = state.contact
        self._own_join = state.dot
        self._early = list(state.early)
        self.awaited = set(state.awaited)
        self._members.joiners.update(state.requests)
        self._copying = state.copying
        self._copied = state.copied
