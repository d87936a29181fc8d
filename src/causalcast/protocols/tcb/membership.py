"""Dynamic membership through dots in the causal graph: leaves, removal of former members, and message dispatch.

There is no agreement on views. A join, leave, eviction or forgetting is a *change*: a dot that is delivered in causal
order and becomes stable like a message. `protocols/tcb/README.md` is the specification. This layer buffers join
requests, messages that arrive before a joiner has the state, and acknowledgements of a leave (`Farewell`). The links of
their senders bound these buffers.

Source: Younes 2023, sections 6.1 and 6.2. `ordering` maps the handlers of messages, and `joins` the handlers of a join.

| Printed | Here |
|---|---|
| algorithm 12, init | `__init__` for an active process, then `join` for an inactive one |
| algorithm 12, sendstatus | `MemberTable.state` |
| algorithm 12, leave; algorithm 13, dequeue of leave | `leave` |
| algorithm 12, lines 30 to 32: the leaver exits | `advance` |
| algorithm 13, updatemembership for a join | `_joined`, `DotLedger.add_member` |
| algorithm 13, updatemembership for a leave | `delivered`, and later `_forget` |

Departures from the thesis; `docs/research/errata.md` has the reasons:

* A leaver waits for a `Farewell` from each member, not for the stability of its leave. The others stop sending to the
  leaver, so that stability would never come.
* Stability stops waiting for a leaver when its leave is delivered. Its columns are dropped only when a later
  `ForgetDot` is stable, because the context of an idle member may still name the leave.
* Evictions, votes and repair are ours.
"""

from collections.abc import Iterable, Sequence
from typing import ClassVar, override

from causalcast.model import MembershipChanged, NotAMemberError, ProcessId, Roster
from causalcast.protocols.layers import Membership
from causalcast.protocols.port import Port, Timer, WireMessage
from causalcast.protocols.tcb.delivery.outbox import EventOutbox
from causalcast.protocols.tcb.delivery.repair import REPAIR_TIMER, DotRepair
from causalcast.protocols.tcb.evictions import REPORT_TIMER, Evictions
from causalcast.protocols.tcb.joins import Joins
from causalcast.protocols.tcb.multicast.layer import Multicast
from causalcast.protocols.tcb.ordering import TCBOrdering
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import (
    INSTALLED,
    JOINING,
    LEAVING,
    LEFT,
    MEMBER,
    OUT,
    PRESENT,
    MemberTable,
    PeerRecord,
)
from causalcast.protocols.tcb.state.membership_snapshot import MembershipState
from causalcast.protocols.tcb.votes import Votes
from causalcast.protocols.tcb.wire.messages import (
    Carried,
    DotNode,
    Dotted,
    EvictDot,
    Farewell,
    ForgetDot,
    Have,
    HoldDot,
    JoinDot,
    JoinRequest,
    Lacking,
    LeaveDot,
    Pages,
    PagesStored,
    Parked,
    Payload,
    Refusal,
    SpareRequest,
    Supply,
    Transfer,
    TransferAhead,
    TransferWithRoles,
    Vote,
    Want,
    Welcome,
    columns_of,
)


class DotMembership(Membership):
    """The membership layer of one process: it keeps `members` in step with the changes that are delivered.

    An initial member begins as `MEMBER`, and a joiner passes through `JOINING` and `INSTALLED`. `LEAVING` leads to
    `OUT`, which an eviction reaches from any state. Only `revive` leads out of `OUT`.

    Invariant: stability waits for exactly `members.present()`, so any code that changes this set calls `recount`.
    """

    __slots__ = (
        "epoch",
        "evictions",
        "farewells",
        "forgettable",
        "joins",
        "ledger",
        "members",
        "multicast",
        "name",
        "ordering",
        "outbox",
        "port",
        "repair",
        "roster",
        "stable_epoch",
        "taken_by_leavers",
        "votes",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (
        JoinRequest,
        Transfer,
        Welcome,
        Farewell,
        Carried,
        Refusal,
        Lacking,
        Supply,
        Parked,
        Vote,
        Pages,
        PagesStored,
        Payload,
        Want,
        Have,
        TransferWithRoles,
        SpareRequest,
        TransferAhead,
    )
    timers: ClassVar[tuple[str, ...]] = (REPAIR_TIMER, REPORT_TIMER)

    ordering: TCBOrdering
    multicast: Multicast
    """The ordering layer sets `ordering` and `multicast`, since it is constructed after the membership layer."""

    def __init__(self, port: Port, roster: Roster) -> None:
        self.port = port
        self.name = port.name
        self.roster = roster
        """The initial members of the group. In a joiner, the roster contains only the joiner itself."""
        self.members = MemberTable(port.name, roster.others(port.name))
        self.ledger = DotLedger(port, roster)
        self.outbox = EventOutbox(port)
        self.repair = DotRepair(port, self.members, self.ledger)
        self.votes = Votes(port, self.members, self.ledger)
        self.joins = Joins(self)
        self.evictions = Evictions(self)
        self.farewells: dict[ProcessId, Farewell] = {}
        """The acknowledgement (`Farewell`) of this process's leave from each member that has sent one."""
        self.forgettable: set[ProcessId] = set()
        """The former members whose removal (`ForgetDot`) is stable, so that no new causal context can name them."""
        self.epoch = 0
        """The membership epoch of the latest delivered proposal to drop former members (`ForgetDot`); see `View`."""
        self.taken_by_leavers = 0
        """A lower bound on how many of this process's messages some member had consumed when it left. Not persisted."""
        self.stable_epoch = 0
        """The membership epoch of the latest causally stable proposal to drop former members (`ForgetDot`)."""

    @property
    @override
    def neighbours(self) -> Sequence[ProcessId]:
        """The members to which this process sends its broadcasts."""
        return self.members.neighbours

    @property
    def state(self) -> str:
        """The membership stage of this process: `JOINING`, `INSTALLED`, `MEMBER`, `LEAVING` or `OUT`."""
        return self.members.state

    def stop_listening(self, name: ProcessId) -> None:
        """Drop the vote, repair requests and acknowledgement settings of `name`, which has left or is being evicted."""
        self.ledger.phantoms.stop_sparing(name)
        self.repair.forget(name)
        self.votes.latest.pop(name, None)

    def recount(self) -> None:
        """Tell routing, stability, votes and multicasts that the set of present members has changed."""
        self.members.route()
        self.ordering.wait_for(self.members.present())
        self.votes.count_again()
        if self.multicast.is_on:
            self.multicast.members_changed()

    # ------------------------------------------------------------------ what the host asks

    @override
    def join(self, contact: ProcessId) -> None:
        """Ask the member `contact` to admit this process; see `Process.join`."""
        self.members.state = JOINING
        self.members.is_steady = False
        self.joins.ask(contact)

    @override
    def leave(self, absent: Sequence[ProcessId] = ()) -> None:
        """Begin to leave the group; see `Process.leave` and `LeaveDot.absent`.

        Raises `NotAMemberError` if this process is already leaving, has left or was evicted.
        """
        members = self.members
        if members.state in {LEAVING, OUT}:
            raise NotAMemberError(f"{self.name!r} is {members.state}: it cannot leave once more")
        if members.state == JOINING:
            self._end(MembershipChanged(left=(self.name,)))
            return
        self.evictions.report_all()
        self.ordering.take_all()
        self.multicast.stop()
        members.state = LEAVING
        members.is_steady = False
        self.ledger.phantoms.stop_acknowledging()
        self.ordering.emit(lambda counter, context: LeaveDot(self.name, counter, context, tuple(absent)))
        self.joins.pass_on()
        self.ordering.finish_step()

    def note_shutdown(self, peer: ProcessId) -> None:
        """Begin to evict `peer`, which has shut down permanently without leaving, and has announced so on its links."""
        self.suspect(peer, may_wait=True)

    @override
    def suspect(self, peer: ProcessId, *, may_wait: bool = False) -> None:
        """Begin to evict `peer`; see `Process.suspect` and `Evictions.begin`.

        A joiner without state abandons its join if `peer` is its contact.
        """
        members = self.members
        if members.state == OUT:
            return
        if members.state == JOINING:
            if peer == self.joins.contact:
                self._end(MembershipChanged(evicted=(self.name,)))
            return
        if self.joins.waits(peer):
            self.joins.refuse(peer, f"{self.name} took it for crashed while it waited")
        if peer in members.others and members.others[peer].status == PRESENT:
            if members.state == INSTALLED and peer == self.joins.contact:
                self.joins.send_own_join()
            self.evictions.begin(peer, may_wait=may_wait)
            self.ordering.finish_step()

    def vote(self, against: Iterable[ProcessId]) -> None:
        """Vote to evict exactly the members `against`, and begin to evict each member that a majority now opposes."""
        if self.votes.cast(against):
            self.ordering.finish_step()

    @override
    def timer(self, timer: Timer) -> None:
        """Handle the timer for delayed eviction reports or the repair timer; see `Layer.timer`."""
        if timer == REPORT_TIMER:
            self.evictions.report_all()
            self.ordering.finish_step()
        else:
            self.repair.timer()

    def expelled(self, by: ProcessId) -> None:
        """Handle a link's notice that `by` has evicted this process.

        Like an `EvictDot`, the notice counts only if this process still accepts messages from `by`.
        """
        if self.members.state == JOINING:
            if by == self.joins.contact:
                self._end(MembershipChanged(evicted=(self.name,)))
        elif self.members.state != OUT and self.members.accepts(by):
            self.end_as_evicted()

    def end_as_evicted(self) -> None:
        """End this process's membership because it is being evicted. If it was already leaving, report a leave."""
        own = (self.name,)
        self._end(MembershipChanged(left=own) if self.members.is_leaving else MembershipChanged(evicted=own))

    def revive(self) -> None:
        """Continue as the only member after `end_as_evicted`, because no other member has the group's state."""
        self.members.state = MEMBER
        for name in self.members.present():
            self.evictions.begin(name)
        self.multicast.members_changed()
        self.ordering.finish_step()

    def _end(self, event: MembershipChanged) -> None:
        """End this process's membership, and emit `event` as the application's last event."""
        self.members.state = OUT
        self.members.is_steady = False
        self.joins.drop()
        self.repair.stop()
        self.outbox.drop()
        self.ledger.phantoms.stop_acknowledging()
        self.port.announce(event)
        self.port.retire()

    # ------------------------------------------------------------------ what arrives

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a wire message that is neither a dot nor an acknowledgement. Raises `ProtocolViolationError`."""
        state = self.members.state
        if state == OUT:
            return
        if state == JOINING:
            self._receive_while_joining(sender, message)
        elif isinstance(message, Payload | Want | Have):
            self.multicast.receive(sender, message)
        else:
            self._receive(sender, message)
            self.ordering.finish_step()

    def _receive_while_joining(self, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, Transfer):
            self.joins.install(sender, message)
        elif isinstance(message, Pages):
            self.ledger.backlog.receive(message.pages)
            self.port.send([sender], PagesStored(max(message.pages, default=0)))
        elif isinstance(message, Refusal):
            self._refused(message.reason)
        else:
            self.joins.keep(sender, message)

    def _receive(self, sender: ProcessId, message: WireMessage) -> None:
        members = self.members
        match message:
            case JoinRequest(member, address):
                self.joins.request(member, address)
            case Welcome():
                self.joins.welcomed(sender, message)
            case Farewell() if members.state == LEAVING:
                self.farewells[sender] = message
            case Carried(dots) if members.listens_to(sender):
                for dot in dots:
                    if dot.origin != self.name:
                        self.ordering.accept(dot)
            case Carried((JoinDot(origin=contact, member=member) as join,)) if sender == member not in members.others:
                # A joiner that is unknown here has sent the membership change that admitted it: see
                # `Joins.send_own_join`.
                if members.accepts(contact):
                    self.ordering.accept(join)
                else:
                    self.port.send([sender], Refusal(f"its contact {contact} was evicted before the join was known"))
            case Refusal(reason) if self._is_refusable():
                self._refused(reason)
            case PagesStored(number):
                self.joins.copy(sender, number)
            case _:
                self._receive_of_member(sender, message)

    def _is_refusable(self) -> bool:
        """Whether the other members may never learn of this process's join, so that a `Refusal` must be obeyed."""
        if self.members.state == INSTALLED:
            return not self.members.accepts(self.joins.contact)
        return self.members.state == MEMBER and self.joins.is_orphaned

    def _refused(self, reason: str) -> None:
        self.joins.refusal = reason
        self._end(MembershipChanged(evicted=(self.name,)))

    def _receive_of_member(self, sender: ProcessId, message: WireMessage) -> None:
        # Accept repair messages from unknown members: after a partition, a newer member may be the only source left.
        members = self.members
        is_repair = isinstance(message, Parked | Supply | Lacking)
        if not (members.listens_to(sender) or (is_repair and members.may_be_unknown_joiner(sender))):
            return
        match message:
            case Lacking():
                self.repair.answer(sender, message)
            case Supply():
                self.repair.supplied(sender, message, self.ordering.catch_up)
            case Parked():
                self.repair.fetch(sender)
            case SpareRequest(on):
                self.ledger.phantoms.spare(sender, on=on, is_neighbour=sender in self.members.neighbours)
            case Vote():
                self.votes.receive(sender, message)

    # ------------------------------------------------------------------ membership changes that the ordering layer
    # reports

    def delivered(self, message: Dotted, node: DotNode) -> None:
        """Apply a delivered membership change, whether this process or another member made it."""
        members = self.members
        match message:
            case JoinDot(member=member):
                self._joined(member, message, node)
            case LeaveDot(origin=origin) if origin != self.name:
                # A member's leave is its last dot, so causal stability need not wait for that member any longer.
                members.depart(origin, LEFT)
                members.others[origin].absent = message.absent
                self.taken_by_leavers = max(self.taken_by_leavers, self.ledger.vectors.count(node.past, self.name))
                self.ordering.drop_beyond_leave(origin)
                self.joins.awaited.discard(origin)
                self.stop_listening(origin)
                self.joins.introduce()
                self.outbox.announce(MembershipChanged(left=(origin,)))
                self.recount()
            case EvictDot():
                self.evictions.delivered(message)
            case HoldDot():
                self.multicast.delivered(message)
            case ForgetDot(members=names):
                self.epoch = max(self.epoch, message.epoch)
                for name in names:
                    if name in members.others:
                        members.others[name].forgetting = True

    def taken(self, message: Dotted) -> None:
        """Handle a membership change that has entered this process's causal past. Acknowledge it if it is a leave."""
        if isinstance(message, LeaveDot) and message.origin != self.name:
            leaver = message.origin
            self.members.others[leaver].left_taken = True
            self.members.close(leaver)
            if leaver not in self.members.evicting:
                sent = [self.ledger.taken[column] for column in self.ledger.own_columns]
                self.port.send([leaver], Farewell(*sent))

    def _joined(self, name: ProcessId, join: JoinDot, node: DotNode) -> None:
        """Add `name` to the members, and send it a `Welcome` unless this process is the contact that admitted it."""
        members = self.members
        if name == self.name or name in members.others:
            return
        self.joins.learn_address(name, join.address)
        # A joiner starts with all dots that its admitting member has delivered, and only that member knows how many.
        has = self.ledger.vectors.packed(self.ledger.delivered) if join.origin == self.name else node.past
        self.ledger.add_member(name, has, join.epoch)
        members.others[name] = PeerRecord(by=join.origin)
        self.evictions.joined(name, join.origin)
        self.outbox.announce(MembershipChanged(joined=(name,)))
        self.recount()
        if join.origin == self.name or name in members.evicting:
            return
        join_follows_own_leave = members.is_leaving and self.ledger.is_in(node.past, self.ledger.last_own_change)
        if join_follows_own_leave:
            # The joiner's initial state already includes this process's leave, so the joiner will not acknowledge it.
            self.farewells[name] = Farewell(0, 0)
            return
        self.joins.welcome(name, node)

    def may_forget(self, forgetting: ForgetDot) -> None:
        """Record that a proposal to drop former members is stable: no dot delivered from now on names any of them."""
        self.forgettable.update(forgetting.members)
        self.stable_epoch = max(self.stable_epoch, forgetting.epoch)

    # ------------------------------------------------------------------ steps whose conditions are met

    def advance(self) -> None:
        """Advance every pending eviction, join, leave and removal of former members whose conditions are now met."""
        members = self.members
        if members.is_steady or members.state == OUT:
            return
        self._evict_outvoted()
        self.evictions.advance()
        if members.state == INSTALLED and self.joins.is_welcome:
            self.enter()
        if members.state == LEAVING:
            if all(map(self._has_confirmed_leave, members.present())):
                self._end(MembershipChanged(left=(self.name,)))
            return
        self._forget()
        if members.state == MEMBER:
            self.joins.admit()
            self._evict_outvoted()
            members.is_steady = not (members.gone or members.evicting or members.joiners)

    def _evict_outvoted(self) -> None:
        if self.votes.is_due:
            for name in self.votes.outvoted():
                self.evictions.begin(name)

    def enter(self) -> None:
        """Complete this process's join, and contact further members if all that acknowledged the join may be gone."""
        members = self.members
        members.state = MEMBER
        self.port.announce(MembershipChanged(joined=(self.name,)))
        self.outbox.release()
        self.ledger.phantoms.acknowledge_soon()
        self.ordering.paging.release()
        if members.gone or members.evicting or not self.joins.is_welcome:
            self.joins.introduce()

    def _has_confirmed_leave(self, name: ProcessId) -> bool:
        """Whether this process, which leaves, need not wait for the member `name` any longer.

        A leaving member delivers all dots that precede a `Farewell`, so it welcomes every joiner that will await it.
        """
        if name in self.members.evicting:
            return True
        farewell = self.farewells.get(name)
        if farewell is None:
            return False
        if self.evictions.began_while_leaving or self.repair.fetches_from(name):
            # The member `name` has acknowledged this process's leave (`Farewell`). Do not wait for the dots that it
            # sent before, since they may depend on dots that nobody sends to this process any more.
            return True
        messages, changes = columns_of(name)
        delivered = self.ledger.delivered
        return delivered[messages] >= farewell.messages and delivered[changes] >= farewell.others

    def _forget(self) -> None:
        """Propose to drop the state of former members whose dots are stable and consumed.

        Drop the state of the members for which such a proposal is stable (`forgettable`).
        """
        members = self.members
        if not members.gone or self.ledger.backlog.pages or self.ledger.untaken_changes:
            return
        due = [name for name in sorted(members.gone) if not members.others[name].forgetting]
        # Only the current member with the lowest name proposes to drop the state of former members.
        proposes = due and all(self.name < name for name in members.present() if members.accepts(name))
        # Look for the former members' remaining dots last, because a walk of the causal graph is too slow for every
        # message.
        if proposes and (names := tuple(filter(self._has_no_dots, due))):
            self.ordering.emit(lambda counter, context: ForgetDot(self.name, counter, context, names, self.epoch + 1))
        forgotten = set(filter(self._has_no_dots, self.forgettable & members.gone))
        if forgotten:
            for name in forgotten:
                del members.others[name]
            members.gone -= forgotten
            self.evictions.forget(forgotten)
            self.ordering.forget(forgotten, self.stable_epoch)
        self.forgettable &= members.gone

    def _has_no_dots(self, name: ProcessId) -> bool:
        """Whether no dot of the former member `name` is in the graph, or may still be delivered."""
        return name not in self.members.evicting and not self.ledger.graph.has_of(name)

    # ------------------------------------------------------------------ recovery

    def snapshot(self) -> MembershipState:
        """Return the state of the membership layer for a snapshot."""
        return MembershipState(
            self.members.state,
            self.members.others,
            tuple(sorted(self.members.gone)),
            tuple(sorted(self.forgettable)),
            self.farewells,
            self.joins.snapshot(),
            self.evictions.snapshot(),
            self.outbox.snapshot(),
            self.epoch,
            self.stable_epoch,
            self.repair.snapshot(),
            self.votes.latest,
        )

    def restore(self, state: MembershipState) -> None:
        """Continue from a snapshot. The graph must be restored first, because deferred events refer to its nodes."""
        members = self.members
        members.state = state.state
        members.is_steady = False
        members.others = state.others
        members.gone = set(state.gone)
        self.forgettable = set(state.forgettable)
        self.farewells = state.farewells
        self.joins.restore(state.joins)
        self.evictions.restore(state.evictions)
        self.outbox.restore(state.outbox, self.ledger.graph)
        self.epoch = state.epoch
        self.stable_epoch = state.stable_epoch
        self.votes.latest = state.votes
        if state.repair is not None:
            self.repair.restore(state.repair)
        members.route()

    @override
    def tables(self) -> dict[str, int]:
        """Return the sizes of the membership layer's tables; see `Membership.tables`."""
        return {
            "departed": len(self.members.gone),
            "joiners": self.joins.waiting,
            "forgettings": len(self.forgettable),
            **self.evictions.tables(),
            **(self.multicast.tables() if self.multicast.is_on else {}),
        }
