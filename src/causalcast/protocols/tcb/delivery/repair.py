"""Repair in `tcb-dynamic`: a member fetches the dots that it lacks from any member that has them.

Two conditions start a fetch. Either a dot or phantom has waited for `REPAIR_TIMEOUT_NS` for a cause that does not come:
its origin has that cause, and keeps the cause until everybody has it. Or a member says that it has *parked* this
process: it has stopped sending broadcasts to this process, which was not reading them. Either way `Lacking` says what
is delivered here, and `Supply` brings the next dots in causal order. The receiver sets the pace, so catching up takes
bounded memory on both sides.

A parked member may lack much, so its supplier reads ahead: the answer promises further supplies, which follow at once.
The next request goes out while these supplies are in flight, and a long link stays full.

A new member sends `Parked` also to the members that have not welcomed it, since all members that they know may have
left. If the members of both partitions were replaced, supplier and receiver do not know each other, and the supplier
then fetches too.

One member is asked at a time, and another when no answer comes in time. Links are durable, so no request is repeated,
and the timer stops when nobody is left to ask. A host that knows its links delays the timer while data arrives on them.
Without faults nothing is sent. Source: ours.

A `Supply` has up to about 4,000 dots or 4 MiB. A parked member gets broadcasts again with the last `Supply`. From a
member that it does not know, a returning member accepts only dots whose origins it would accept anyway, and their
causes: see `causes_from`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final

from causalcast.model import ProcessId, RawDot
from causalcast.protocols.port import Port
from causalcast.protocols.tcb.state.backlog import DOT_WEIGHT
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import MemberTable
from causalcast.protocols.tcb.state.membership_snapshot import RepairState
from causalcast.protocols.tcb.wire.messages import (
    Dotted,
    DottedMessage,
    Lacking,
    Parked,
    Refusal,
    Supply,
    column_of,
    columns_of,
)

REPAIR_TIMER: Final = "tcb-dynamic.repair"

REPAIR_TIMEOUT_NS: Final = 1_000_000_000
"""The timeout for a missing causal predecessor or a repair response, after which another member is asked."""

SUPPLY_WEIGHT: Final = 4 * 2**20
"""The size limit of one repair response, in estimated bytes (see `DOT_WEIGHT`). The last dot may exceed it."""

READ_AHEAD_PARTS: Final = 8
"""The most repair responses (`Supply`) that answer one request of a lagging member.

Each has a quarter of the usual size limit, `SUPPLY_WEIGHT`.
"""

_ALL: Final = 2**62
"""A count above any real counter. In a repair request (`Lacking`), it asks for no dots of an origin's sequence."""


def batch_of(dots: Iterable[Dotted], weight: int | None = None) -> tuple[tuple[Dotted, ...], bool]:
    """Return the prefix of `dots` that fits in one message, or within the size `weight`, and whether dots remain."""
    batch, following = _split_off(dots, weight or SUPPLY_WEIGHT)
    return batch, following is not None


def _parts_of(dots: Iterator[Dotted]) -> list[tuple[Dotted, ...]]:
    """Split a prefix of `dots` into 1 to `READ_AHEAD_PARTS` batches. A result of one batch contains all of `dots`."""
    parts: list[tuple[Dotted, ...]] = []
    while len(parts) < READ_AHEAD_PARTS:
        part, following = _split_off(dots, SUPPLY_WEIGHT // 4)
        parts.append(part)
        if following is None:
            break
        dots = chain((following,), dots)
    return parts


def _split_off(dots: Iterable[Dotted], room: int) -> tuple[tuple[Dotted, ...], Dotted | None]:
    """Return the leading `dots` that fill `room` bytes, and the next dot or `None`.

    The last of the leading dots may exceed `room`.
    """
    batch: list[Dotted] = []
    for dot in dots:
        if room <= 0:
            return tuple(batch), dot
        batch.append(dot)
        room -= DOT_WEIGHT + (len(dot.payload) if type(dot) is DottedMessage else 0)
    return tuple(batch), None


class DotRepair:
    """Requests missing dots from other members, and answers their requests. It writes `MemberTable.parked`.

    Invariants: at most one `Lacking` to each member is unanswered. `_current` is empty or one of `_asked`. The timer is
    set exactly while `delivered_at_timer` is not `None`.
    """

    __slots__ = (
        "_asked",
        "_current",
        "_ledger",
        "_members",
        "_port",
        "_sources",
        "_stalled",
        "_tried",
        "delivered_at_timer",
        "is_paced",
    )

    def __init__(self, port: Port, members: MemberTable, ledger: DotLedger) -> None:
        self._port = port
        self._members = members
        self._ledger = ledger
        self._sources: list[ProcessId] = []
        """The members that have dots which this process lacks, in the order in which they will be asked."""
        self._asked: set[ProcessId] = set()
        """The members that have not yet answered this process's repair request."""
        self._current: ProcessId = ""
        """The member whose repair response this process awaits before it asks another member."""
        self._tried: dict[ProcessId, int] = {}
        """How many dots and acknowledgements each member had sent when it was last asked for a missing dot.

        The least recently asked member comes first; see `_progress`.
        """
        self.delivered_at_timer: dict[str, int] | None = None
        """The version vector of delivered dots at the time when the repair timer was set; `None` if it is not set."""
        self.is_paced = False
        """Whether the host delays the repair timer while dots still arrive on its links, so nothing is fetched twice.

        Messages that their origin still sends directly are then not requested, unless a gap in them has stalled. A
        member's notice that it suspends broadcasts (`Parked`) follows all its earlier messages on the link, so those
        messages arrive before this process requests any.
        """
        self._stalled: set[str] = set()
        """The origins' sequences in which a missing dot has timed out since repair was last idle, if `is_paced`."""

    # ------------------------------------------------------------------ the member that has the dots

    def park(self, name: ProcessId) -> None:
        """Suspend broadcasts to the lagging member `name`, which will fetch what it lacks when it resumes reading."""
        members = self._members
        if name in members.neighbours and not members.is_out:
            members.parked.add(name)
            members.route()
            self._port.send([name], Parked())

    def remind(self, name: ProcessId) -> None:
        """If broadcasts to `name` are suspended (parked), notify it again. Call this once `name` knows this process.

        A member stops asking an unknown member whose supply does not help, and would then stay parked permanently.
        """
        # Replaying a journal of an earlier release must not send additional messages.
        if name in self._members.parked and self.is_paced:
            self._port.send([name], Parked())

    def answer(self, name: ProcessId, lacking: Lacking) -> None:
        """Send `name` the next dots that it lacks, and resume broadcasts to it after the last missing dot."""
        members = self._members
        lacked = self._lacked_by(name, dict(lacking.delivered))
        if lacking.reads_ahead and name in members.parked:
            parts = _parts_of(lacked)
            if len(parts) > 1:
                last_dots = {(dot.origin, type(dot) is DottedMessage): dot for part in parts[1:] for dot in part}
                promised = {column_of(dot): dot.counter for dot in last_dots.values()}
                self._port.send([name], Supply(parts[0], more=True, parked=True, promised=tuple(promised.items())))
                for part in parts[1:]:
                    self._port.send([name], Supply(part, more=True, parked=True, is_answer=False))
                return
            dots = parts[0]
            more = False
        else:
            dots, more = batch_of(lacked)
        if not more and name in members.parked:
            members.parked.remove(name)
            members.route()
            if members.is_member:
                # While broadcasts to the lagging member were suspended, it also missed this process's acknowledgements
                # (phantoms), so schedule a new one.
                self._ledger.phantoms.acknowledge_soon()
        self._port.send([name], Supply(dots, more, name in members.parked))
        if not more and members.may_be_unknown_joiner(name):
            self.fetch(name)

    def _lacked_by(self, name: ProcessId, delivered: Mapping[str, int]) -> Iterator[Dotted]:
        """Return this process's dots beyond the version vector `delivered` of the member `name`, in causal order."""
        members = self._members
        ledger = self._ledger
        # A corrupt state transfer may lack the vector that a member has acknowledged. Then use the version vector of
        # the stable dots, which every member has.
        heard = ledger.vectors.by_column(ledger.vectors.heard.get(name))
        have = {column: max(count, delivered.get(column, 0)) for column, count in heard.items()}
        # Send no dots of a former member whose state is being dropped. All members have those dots, and may no longer
        # have version vector entries for them.
        being_forgotten = [each for each in members.gone if members.others[each].forgetting]
        for member in (name, *being_forgotten):
            have.update((column, ledger.delivered[column]) for column in columns_of(member) if column in have)
        if not members.is_leaving:
            return ledger.beyond(have, ledger.delivered)
        # A leaving member takes no part in evictions, so it may supply only dots in the causal past of its leave.
        leave = ledger.graph.nodes.get(ledger.last_own_change)
        return iter(()) if leave is None else ledger.beyond(have, ledger.vectors.by_column(leave.past))

    # ------------------------------------------------------------------ the member that lacks dots

    @property
    def is_fetching(self) -> bool:
        """Whether a repair response is outstanding, or a member with missing dots has yet to be asked."""
        return bool(self._current or self._sources)

    def fetches_from(self, name: ProcessId) -> bool:
        """Whether a repair request to `name` is outstanding or queued, in which case more dots may come from it."""
        return name in self._asked or name in self._sources

    @property
    def answering(self) -> ProcessId:
        """The member whose repair response this process awaits, or the empty string."""
        return self._current

    def askable(self) -> list[ProcessId]:
        """Return all members that the repair timer could ask for dots, most likely first. Costs O(members) and a sort.

        Members that were already asked without success are included, since the timer may call `ask_again`.
        """
        sources = (name for name in self._sources if name not in self._asked)
        return list(dict.fromkeys((*sources, *self._candidates(), *sorted(self._askable_origins()))))

    def fetch(self, name: ProcessId) -> None:
        """Queue a request to `name` for missing dots, and send it now unless another request is outstanding."""
        if name not in self._sources:
            self._sources.append(name)
        self._ask_next()

    def supplied(
        self, name: ProcessId, supply: Supply, catch_up: Callable[[ProcessId, Iterable[Dotted]], None]
    ) -> None:
        """Pass the dots from `name` to `catch_up`, and send the next request. Raises `ProtocolViolationError`."""
        members = self._members
        before = dict(self._ledger.delivered)
        causes = self.causes_from(name)
        catch_up(name, supply.dots)
        if not supply.is_answer:
            return
        has_helped = self._ledger.delivered != before
        self._asked.discard(name)
        if name == self._current:
            self._current = ""
        self.stop()
        if members.is_out:
            return
        if members.may_be_unknown_joiner(name):
            again = (supply.more and has_helped) or causes != self.causes_from(name)
            if not again and not self._may_learn_of_joins():
                self._port.send([name], Refusal("all members that had its join were evicted"))
        else:
            still_needed = supply.parked or (supply.more and name in self._waiting_origins())
            again = members.listens_to(name) and still_needed
        awaits_other_links = self.is_paced and name in self._ledger.graph.pending and self._leaves_out_a_gap(name)
        if again and (awaits_other_links or not has_helped) and name not in self._sources:
            # Leave the next repair request to the timer. An immediate request could fetch the same dots forever, if
            # they depend on a dot whose payload the responder lacks. It would also refetch dots whose predecessors are
            # about to arrive on another link.
            self._sources.append(name)
        elif again and supply.promised and not self._current and name not in self._sources:
            # Send the next repair request to the member that has just responded, since any other member would resend
            # the dots that this one has announced.
            self._ask(name, supply.promised)
            self.watch()
        elif again:
            self.fetch(name)
        else:
            self._ask_next()

    def _may_learn_of_joins(self) -> bool:
        """Whether an eviction is under way, whose outstanding reports may still carry the join of an unknown member."""
        return bool(self._members.evicting)

    def causes_from(self, supplier: ProcessId) -> dict[str, int]:
        """Return the counters up to which the unknown member `supplier` may supply dots of members under eviction.

        The result is keyed by column. No eviction waits for the report of an unknown member, so dots that only such a
        member has must be rejected. But a member that is still accepted has had the causes of its own dots, and could
        have supplied them itself. It may be dead, and the join of its successor may depend on these causes.
        """
        members = self._members
        if not (members.evicting and members.may_be_unknown_joiner(supplier)):
            return {}
        past = self._ledger.graph.past_of_waiting(set(filter(members.accepts, members.others)))
        return {column: past.get(column, 0) for name in members.evicting for column in columns_of(name)}

    def watch(self) -> None:
        """Keep the repair timer running while some member can be asked for missing dots."""
        ledger = self._ledger
        if not (self._sources or ledger.graph.pending or ledger.phantoms.waiting):
            self.stop()
            if not self._asked:
                self._stalled.clear()
        elif self.delivered_at_timer is None and (self._candidates() or not self._asked.issuperset(self._sources)):
            self.delivered_at_timer = dict(ledger.delivered)
            self._port.set_timer(REPAIR_TIMEOUT_NS, REPAIR_TIMER)

    def ask_again(self) -> None:
        """Allow new repair requests to all members, since a rejected dot or a partial request has left dots missing."""
        self._tried.clear()

    def stop(self) -> None:
        """Cancel the timer that triggers requests for missing dots."""
        if self.delivered_at_timer is not None:
            self.delivered_at_timer = None
            self._port.cancel_timer(REPAIR_TIMER)

    def timer(self) -> None:
        """On a repair timeout, ask the next queued member or, if a gap has stalled, the origin of a blocked dot."""
        before = self.delivered_at_timer
        self.delivered_at_timer = None
        if before is None:
            return
        delivered = self._ledger.delivered
        self._current = ""
        if self.is_paced:
            stalled = {gap for gap in self._ledger.gaps() if delivered.get(gap, 0) == before.get(gap, 0)}
            if not stalled <= self._stalled:
                self._stalled |= stalled
                self.ask_again()
        self._ask_next()
        candidates = () if self._current else self._candidates()
        if candidates and any(delivered.get(gap, 0) == before.get(gap, 0) for gap in self._ledger.gaps()):
            name = candidates[0]
            self._tried.pop(name, None)
            self._tried[name] = self._progress(name)
            self.fetch(name)
        elif candidates and delivered == before:
            # Dots that wait for each other, which no correct member sends, must not keep the timer running.
            return
        self.watch()

    def _ask_next(self) -> None:
        name = next((name for name in self._sources if name not in self._asked), None)
        if name is not None and not self._current:
            self._sources.remove(name)
            self._ask(name)
        self.watch()

    def _ask(self, name: ProcessId, promised: Iterable[RawDot] = ()) -> None:
        """Send `name` a request for the dots that are neither delivered nor already `promised` by a supplier."""
        self._asked.add(name)
        self._current = name
        counts = dict(self._counts_for(name))
        for column, counter in promised:
            counts[column] = max(counter, counts.get(column, 0))
        self._port.send([name], Lacking(tuple(counts.items()), reads_ahead=self.is_paced))

    def _counts_for(self, supplier: ProcessId) -> dict[str, int]:
        """Return the version vector for a repair request, which asks `supplier` for all dots beyond these counts."""
        members = self._members
        delivered = self._ledger.delivered
        if causes := self.causes_from(supplier):
            # Do not request the dots that this process would reject because their origin is being evicted. They could
            # fill every repair response.
            return delivered | {column: _ALL for column, count in causes.items() if count <= delivered.get(column, 0)}
        if not (self.is_paced and members.is_steady and members.listens_to(supplier)):
            return delivered
        sending = (name for name in members.present() if members.others[name].open and not self.fetches_from(name))
        return delivered | {name: _ALL for name in sending if name not in self._stalled}

    def _leaves_out_a_gap(self, supplier: ProcessId) -> bool:
        """Whether a repair request to `supplier` would omit a missing dot, because it is expected on another link."""
        counts = self._counts_for(supplier)
        return any(gap != supplier and counts.get(gap) == _ALL for gap in self._ledger.gaps())

    def _waiting_origins(self) -> set[ProcessId]:
        """The origins of the dots and acknowledgements (phantoms) that wait for a causal predecessor."""
        return self._ledger.graph.pending.keys() | self._ledger.phantoms.waiting.keys()

    def _askable_origins(self) -> list[ProcessId]:
        """Return the members that may be asked for missing dots because their own dots or phantoms are blocked."""
        members = self._members
        names = self._waiting_origins() - self._asked
        return [name for name in names if members.listens_to(name) and members.others[name].open]

    def _candidates(self) -> list[ProcessId]:
        """Return the members to ask for missing dots, least recently asked first.

        These are the origins of blocked dots that have sent something new since they were last asked.
        """
        names = {name for name in self._askable_origins() if self._tried.get(name) != self._progress(name)}
        return [*sorted(names - self._tried.keys()), *(name for name in self._tried if name in names)]

    def _progress(self, name: ProcessId) -> int:
        """A counter that grows with every new dot or acknowledgement (phantom) from the member `name`."""
        ledger = self._ledger
        delivered = sum(ledger.delivered[column] for column in columns_of(name))
        return delivered + ledger.graph.pending.get(name, 0) + ledger.phantoms.spoken.get(name, 0)

    # ------------------------------------------------------------------ state of both roles

    def forget(self, name: ProcessId) -> None:
        """Drop all repair state of the member `name`, which has left or is being evicted."""
        self._asked.discard(name)
        self._tried.pop(name, None)
        if name in self._sources:
            self._sources.remove(name)
        if name == self._current:
            self._current = ""
        if name in self._members.parked:
            self._members.parked.remove(name)
            self._members.route()

    def snapshot(self) -> RepairState:
        """Return the state of the repair protocol for a snapshot."""
        parked = sorted(self._members.parked)
        asked = sorted(self._asked)
        stalled = sorted(self._stalled)
        return RepairState(parked, self._sources, asked, self._current, self._tried, self.delivered_at_timer, stalled)

    def restore(self, state: RepairState) -> None:
        """Restore the state of the repair protocol from a snapshot."""
        self._members.parked = set(state.parked)
        self._sources = state.sources
        self._asked = set(state.asked)
        self._current = state.current
        self._tried = state.tried
        self._stalled = set(state.stalled)
        self.delivered_at_timer = state.delivered_at_timer
        if self.delivered_at_timer is not None:
            self._port.set_timer(REPAIR_TIMEOUT_NS, REPAIR_TIMER)
