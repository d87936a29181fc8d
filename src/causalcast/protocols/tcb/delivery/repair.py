"""Repair in `tcb-dynamic`: a member fetches the dots that it lacks from any member that has them.

Two things start a fetch. Either a dot or phantom has waited for `PATIENCE_NS` for a cause that does not come: its
origin has that cause, and keeps the cause until everybody has it. Or a member says that it has *parked* this one: it
stopped sending broadcasts, because nothing was read. Either way `Lacking` says what is delivered here, and `Supply`
brings the next dots in causal order. The receiver sets the pace, so catching up takes bounded memory on both sides.

A parked member may lack much, so its supplier reads ahead: the answer promises further supplies, which follow at once.
The next request goes out while those are under way, and a long link stays full.

A new member sends `Parked` also to the members that have not welcomed it, since all whom they know may have left.
If both sides of a split were replaced, the two do not know each other, and the supplier then fetches too.

One member is asked at a time, and another when no answer comes in time. Links are durable, so no request is repeated,
and the timer stops when nobody is left to ask. A host that knows its links delays the timer while they bring something.
Without faults nothing is sent. Source: ours.

A `Supply` has up to about 4,000 dots or 4 MiB. A parked member gets broadcasts again with the last `Supply`. From a
member that it does not know, a returning member accepts only dots whose origins it would accept anyway, and their
causes: see `causes_from`.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

from causalcast.protocols.tcb.state.backlog import DOT_WEIGHT
from causalcast.protocols.tcb.state.membership_snapshot import RepairState
from causalcast.protocols.tcb.wire.messages import (
    DottedMessage,
    Lacking,
    Parked,
    Refusal,
    Supply,
    column_of,
    columns_of,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from causalcast.model import ProcessId, RawDot
    from causalcast.protocols.port import Port
    from causalcast.protocols.tcb.state.ledger import DotLedger
    from causalcast.protocols.tcb.state.members import MemberTable
    from causalcast.protocols.tcb.wire.messages import Dotted

REPAIR_TIMER: Final = "tcb-dynamic.repair"

PATIENCE_NS: Final = 1_000_000_000
"""How long a missing cause, or an answer, is waited for before another member is asked."""

SUPPLY_WEIGHT: Final = 4 * 2**20
"""Weight of the dots in one message (see `DOT_WEIGHT`); the last dot may go beyond."""

READ_AHEAD_PARTS: Final = 8
"""Supplies in the answer to a parked member, each of a quarter of `SUPPLY_WEIGHT`."""

_ALL: Final = 2**62
"""A count in `Lacking` that asks for nothing of a column."""


def batch_of(dots: Iterable[Dotted], weight: int | None = None) -> tuple[tuple[Dotted, ...], bool]:
    """As many of `dots` as one message carries, or as have this `weight`, and whether there are more."""
    batch, following = _split_off(dots, weight or SUPPLY_WEIGHT)
    return batch, following is not None


def _parts_of(dots: Iterator[Dotted]) -> list[tuple[Dotted, ...]]:
    """The first of `dots`, in at least one part and at most `READ_AHEAD_PARTS`. A single part has all of `dots`."""
    parts: list[tuple[Dotted, ...]] = []
    while len(parts) < READ_AHEAD_PARTS:
        part, following = _split_off(dots, SUPPLY_WEIGHT // 4)
        parts.append(part)
        if following is None:
            break
        dots = chain((following,), dots)
    return parts


def _split_off(dots: Iterable[Dotted], room: int) -> tuple[tuple[Dotted, ...], Dotted | None]:
    """The first of `dots` up to the weight `room`, which the last may exceed, and the next dot if there is one."""
    batch: list[Dotted] = []
    for dot in dots:
        if room <= 0:
            return tuple(batch), dot
        batch.append(dot)
        room -= DOT_WEIGHT + (len(dot.payload) if type(dot) is DottedMessage else 0)
    return tuple(batch), None


class DotRepair:
    """Both sides of fetching at one process. It writes `MemberTable.parked`.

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
        """The members that have more for this process, in the order in which they will be asked."""
        self._asked: set[ProcessId] = set()
        """The members whose answer has not come."""
        self._current: ProcessId = ""
        """The member whose answer is waited for before the next one is asked."""
        self._tried: dict[ProcessId, int] = {}
        """By member, its `_progress` when it was last asked for a missing cause; the least recent first."""
        self.delivered_at_timer: dict[str, int] | None = None
        """The delivered counts when the timer was set."""
        self.is_paced = False
        """Set by a host that delays the timer while its links still bring dots. Then nothing is fetched twice.

        The messages of a member that sends them itself are not asked for, unless a gap in them has stalled. A member's
        `Parked` comes behind all that it has sent, so its link has brought those before they are asked for.
        """
        self._stalled: set[str] = set()
        """While `is_paced`: the columns in which a gap has stalled, since the repair last had nothing to do."""

    # ------------------------------------------------------------------ the member that has the dots

    def park(self, name: ProcessId) -> None:
        """Stop sending broadcasts to `name`, which fetches what it lacks once it reads again."""
        members = self._members
        if name in members.neighbours and not members.is_out:
            members.parked.add(name)
            members.route()
            self._port.send([name], Parked())

    def remind(self, name: ProcessId) -> None:
        """Tell `name` again that it is parked, if it is. Call this when `name` has come to know this process.

        A member stops asking an unknown member whose supply does not help, and would then stay parked for good.
        """
        if name in self._members.parked and self.is_paced:  # the replay of an earlier release must send nothing more
            self._port.send([name], Parked())

    def answer(self, name: ProcessId, lacking: Lacking) -> None:
        """Send `name` the next dots that it lacks. After the last of them, `name` gets broadcasts again."""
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
                # A parked member has missed the phantoms too.
                self._ledger.phantoms.acknowledge_soon()
        self._port.send([name], Supply(dots, more, name in members.parked))
        if not more and members.is_stranger(name):
            self.fetch(name)

    def _lacked_by(self, name: ProcessId, delivered: Mapping[str, int]) -> Iterator[Dotted]:
        """The dots here beyond the counts that the member `name` has `delivered`, in causal order."""
        members = self._members
        ledger = self._ledger
        # A wrong state from the contact may have no vector for a member. Every member has what is stable.
        heard = ledger.vectors.by_column(ledger.vectors.heard.get(name))
        have = {column: max(count, delivered.get(column, 0)) for column, count in heard.items()}
        # Everybody has all dots of a member that is being forgotten, and may have dropped its columns already.
        being_forgotten = [each for each in members.gone if members.others[each].forgetting]
        for member in (name, *being_forgotten):
            have.update((column, ledger.delivered[column]) for column in columns_of(member) if column in have)
        if not members.is_leaving:
            return ledger.beyond(have, ledger.delivered)
        # A leaver takes no part in evictions, so it must not spread what its leave does not follow.
        leave = ledger.graph.nodes.get(ledger.last_own_change)
        return iter(()) if leave is None else ledger.beyond(have, ledger.vectors.by_column(leave.past))

    # ------------------------------------------------------------------ the member that lacks them

    @property
    def is_fetching(self) -> bool:
        """Whether an answer is due, or a member has more."""
        return bool(self._current or self._sources)

    def fetches_from(self, name: ProcessId) -> bool:
        """Whether `name` may have dots that it does not send by itself."""
        return name in self._asked or name in self._sources

    @property
    def answering(self) -> ProcessId:
        """The member whose answer is waited for; empty if there is none."""
        return self._current

    def askable(self) -> list[ProcessId]:
        """All members that the timer could ask now, the likeliest first. This costs O(members), and a sort.

        Those that were asked in vain are among them, since the timer may `ask_again`.
        """
        sources = (name for name in self._sources if name not in self._asked)
        return list(dict.fromkeys((*sources, *self._candidates(), *sorted(self._askable_origins()))))

    def fetch(self, name: ProcessId) -> None:
        """Ask `name` when its turn comes."""
        if name not in self._sources:
            self._sources.append(name)
        self._ask_next()

    def supplied(
        self, name: ProcessId, supply: Supply, catch_up: Callable[[ProcessId, Iterable[Dotted]], None]
    ) -> None:
        """Hand the answer of `name` to `catch_up`, and ask on. Raises `ProtocolViolationError`."""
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
        if members.is_stranger(name):
            again = (supply.more and has_helped) or causes != self.causes_from(name)
            if not again and not self._may_learn_of_joins():
                self._port.send([name], Refusal("all members that had its join were evicted"))
        else:
            still_needed = supply.parked or (supply.more and name in self._waiting_origins())
            again = members.listens_to(name) and still_needed
        awaits_other_links = self.is_paced and name in self._ledger.graph.pending and self._leaves_out_a_gap(name)
        if again and (awaits_other_links or not has_helped) and name not in self._sources:
            # Asking at once could bring the same dots for ever, if they wait for one whose payload the supplier lacks.
            # It would also bring those again that wait for another link. The timer asks.
            self._sources.append(name)
        elif again and supply.promised and not self._current and name not in self._sources:
            # Another supplier would send what this one has promised.
            self._ask(name, supply.promised)
            self.watch()
        elif again:
            self.fetch(name)
        else:
            self._ask_next()

    def _may_learn_of_joins(self) -> bool:
        """Whether the report that an open eviction waits for may still bring the join of an unknown member."""
        return bool(self._members.evicting)

    def causes_from(self, supplier: ProcessId) -> dict[str, int]:
        """By column of a member under eviction, up to which count the unknown `supplier` may bring its dots.

        No eviction waits for the report of an unknown member, so what only that member has must stay out. But a member
        that is still accepted has had the causes of its own dots, and could have supplied them itself. It may be dead,
        and the join of its successor may depend on them.
        """
        members = self._members
        if not (members.evicting and members.is_stranger(supplier)):
            return {}
        past = self._ledger.graph.past_of_waiting(set(filter(members.accepts, members.others)))
        return {column: past.get(column, 0) for name in members.evicting for column in columns_of(name)}

    def watch(self) -> None:
        """Keep the timer set while there is somebody to ask."""
        ledger = self._ledger
        if not (self._sources or ledger.graph.pending or ledger.phantoms.waiting):
            self.stop()
            if not self._asked:
                self._stalled.clear()
        elif self.delivered_at_timer is None and (self._candidates() or not self._asked.issuperset(self._sources)):
            self.delivered_at_timer = dict(ledger.delivered)
            self._port.set_timer(PATIENCE_NS, REPAIR_TIMER)

    def ask_again(self) -> None:
        """Allow every member to be asked again, because a refused dot, or a narrow question, has kept one out."""
        self._tried.clear()

    def stop(self) -> None:
        """Cancel the timer."""
        if self.delivered_at_timer is not None:
            self.delivered_at_timer = None
            self._port.cancel_timer(REPAIR_TIMER)

    def timer(self) -> None:
        """Ask the next source. If there is none and a gap has made no progress, ask the origin of a waiting dot."""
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
        """Ask `name` for what is neither delivered nor `promised`."""
        self._asked.add(name)
        self._current = name
        counts = dict(self._counts_for(name))
        for column, counter in promised:
            counts[column] = max(counter, counts.get(column, 0))
        self._port.send([name], Lacking(tuple(counts.items()), reads_ahead=self.is_paced))

    def _counts_for(self, supplier: ProcessId) -> dict[str, int]:
        """By column, the count beyond which `supplier` is asked for dots."""
        members = self._members
        delivered = self._ledger.delivered
        if causes := self.causes_from(supplier):
            # Dots that must stay out could fill every supply.
            return delivered | {column: _ALL for column, count in causes.items() if count <= delivered.get(column, 0)}
        if not (self.is_paced and members.is_steady and members.listens_to(supplier)):
            return delivered
        sending = (name for name in members.present() if members.others[name].open and not self.fetches_from(name))
        return delivered | {name: _ALL for name in sending if name not in self._stalled}

    def _leaves_out_a_gap(self, supplier: ProcessId) -> bool:
        """Whether a missing cause is in a column that `supplier` would not be asked for, since a link brings it."""
        counts = self._counts_for(supplier)
        return any(gap != supplier and counts.get(gap) == _ALL for gap in self._ledger.gaps())

    def _waiting_origins(self) -> set[ProcessId]:
        """The origins of the dots and phantoms that wait for a cause."""
        return self._ledger.graph.pending.keys() | self._ledger.phantoms.waiting.keys()

    def _askable_origins(self) -> list[ProcessId]:
        """The waiting origins that take requests, and owe no answer."""
        members = self._members
        names = self._waiting_origins() - self._asked
        return [name for name in names if members.listens_to(name) and members.others[name].open]

    def _candidates(self) -> list[ProcessId]:
        """The waiting origins that have sent something since they were last asked, least recently asked first."""
        names = {name for name in self._askable_origins() if self._tried.get(name) != self._progress(name)}
        return [*sorted(names - self._tried.keys()), *(name for name in self._tried if name in names)]

    def _progress(self, name: ProcessId) -> int:
        """A number that grows with every new dot or phantom of `name`."""
        ledger = self._ledger
        delivered = sum(ledger.delivered[column] for column in columns_of(name))
        return delivered + ledger.graph.pending.get(name, 0) + ledger.phantoms.spoken.get(name, 0)

    # ------------------------------------------------------------------ both

    def forget(self, name: ProcessId) -> None:
        """Drop `name`, which has left or is being evicted."""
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
        """The state to write down."""
        parked = sorted(self._members.parked)
        asked = sorted(self._asked)
        stalled = sorted(self._stalled)
        return RepairState(parked, self._sources, asked, self._current, self._tried, self.delivered_at_timer, stalled)

    def restore(self, state: RepairState) -> None:
        """Continue from a snapshot."""
        self._members.parked = set(state.parked)
        self._sources = state.sources
        self._asked = set(state.asked)
        self._current = state.current
        self._tried = state.tried
        self._stalled = set(state.stalled)
        self.delivered_at_timer = state.delivered_at_timer
        if self.delivered_at_timer is not None:
            self._port.set_timer(PATIENCE_NS, REPAIR_TIMER)
