"""The fork detector asks other processes what they know, and acts where histories or views of the group differ.

It asks two kinds of addresses. At that of a missing member, the member may have moved. At a seed where no member is
known, there may be an evicted member or another group (see `rivals`). It compares histories (see `tcb.forks`) with
whoever answers there. It compares with every member after a start, when the protocol has seen a sign of a fork, and
when nothing has become stable for a while although all members are reachable or its own join is among the unstable
dots.

A comparison has one of four verdicts. If the two agree, their link stays. A member that must resynchronize ends as an
evicted member does. A member that prevails bars the link to the other, which then counts as unreachable and delays
nobody. In a conflict both bar the link, until an operator decides, or a bus rejoins. If the two agree but the other
does not know this member, as after a deploy during a partition, this member introduces itself.

A standstill is compared after 3 s, and again at doubling intervals of up to a minute. Except after a start or a
mismatch, the detector asks six addresses every 3 s, in turn, so that the questions do not keep an overloaded group
overloaded. A missing member is also looked for at the seeds of the other members, at doubling intervals.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from causalcast.model import NotAMemberError
from causalcast.model.roster import member_name
from causalcast.protocols.giving_way import RIVAL_S
from causalcast.protocols.tcb.forks import Findings, ForkVerdict, HistorySummary, verdict
from causalcast.protocols.wire import UNDECODABLE
from causalcast.runtime.hosts.tcb.rivals import Rivals
from causalcast.runtime.journal.inputs import Expelled, Introduced, Ousted, Suspected
from causalcast.runtime.limits import (
    DISPUTE_S,
    HANDSHAKE_S,
    RECHECK_S,
    RESTING_SEARCH_S,
    SEARCH_S,
    SEARCHED_ADDRESSES,
    SILENCE_S,
    STANDSTILL_MOST_S,
)
from causalcast.runtime.links.rpc import ANSWER, AskRival, Compare, PeerAnswer, Question, Resync
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.tcb.core import MemberCore
    from causalcast.runtime.links.rpc import Rpc


class Examination(msgspec.Struct, frozen=True):
    """The reply to a `Compare`: the history of the member that replies, and what it has found against itself."""

    summary: HistorySummary
    findings: Findings
    """What the caller's history shows against the member that replies."""


_EXAMINATION: Final = msgspec.msgpack.Decoder(Examination)
_MISSED_ADDRESSES: Final = 2 * SEARCHED_ADDRESSES
_SUMMARY: Final = msgspec.msgpack.Decoder(HistorySummary)


class HistoryComparison(NamedTuple):
    """The result of comparing this member's history with that of another."""

    other: HistorySummary
    """The other member's history."""
    mine: Findings
    """What speaks against this member."""
    theirs: Findings
    """What speaks against the other member."""
    verdict: ForkVerdict

    @property
    def is_forked(self) -> bool:
        """Whether the two histories differ by more than an eviction explains."""
        return self.mine.is_forked or self.theirs.is_forked or bool(self.theirs.lacks)


class Dispute(NamedTuple):
    """What is known of a member with which this member cannot go on."""

    address: Address
    seen: float
    """When a comparison last confirmed the dispute."""
    conflict_since: float | None
    """When the conflict was first seen. It is `None` if the other member has to yield."""
    incarnation: int
    since: float
    """When the present series of confirmations began, all from that incarnation and less than `RIVAL_S` apart."""


class ForkDetector:
    """One member's questions to the others, and its disputes with them.

    At most one question to an address is under way. A link is barred only while there is a dispute with its peer. All
    state here is a cache: a restart finds every dispute again by comparing.
    """

    def __init__(
        self,
        host: MemberCore,
        *,
        seeds: Callable[[], list[Address]],
        former_members: Callable[[], dict[ProcessId, int]],
        decided: Callable[[], dict[ProcessId, int]],
        silent: Callable[[], Collection[ProcessId]],
        phantom_wait_s: Callable[[], float],
        look_soon: Callable[[], None],
        offer_line: Callable[[Address], None],
    ) -> None:
        """The callbacks return what the host has under their names, and how late another member may acknowledge."""
        self._phantom_wait_s = phantom_wait_s
        self._look_soon = look_soon
        self._offer_line = offer_line
        self._is_searching = False
        """Whether the last search has had an address to ask."""
        self._decided = decided
        self._seeds = seeds
        self._former_members = former_members
        self._host = host
        self._mesh = host.mesh
        self._silent = silent
        self.rivals = Rivals(host, holds_a_seed=self._holds_a_seed, ask_seeds=self._ask_seeds)
        self._disputes: dict[ProcessId, Dispute] = {}
        self._alarmed: set[ProcessId] = set()
        """The members with which a conflict has lasted `RECHECK_S`. A third member ends most conflicts before that."""
        self._unchecked: set[ProcessId] = set()
        """The members whose history is to be compared as soon as they answer."""
        self._outdated: dict[ProcessId, str] = {}
        """For each peer whose link shows that this member has lost state, how it shows that."""
        self._expelled: set[ProcessId] = set()
        """The peers whose link says that this member is evicted, and that were not asked since."""
        self._unlinked: set[ProcessId] = set()
        """Members that have answered while their link was down."""
        self._expected_by: dict[Address, ProcessId] = {}
        """By address, the unknown member that has answered that it counts this one as a member."""
        self._unknown_at: dict[Address, tuple[float, float]] = {}
        """Where a member does not know this one: since when, and when this one is to introduce itself next."""
        self._replaced_since: dict[ProcessId, float] = {}
        """For each silent member that holds up an eviction, when its successor was first heard."""
        self._at_seeds: dict[Address, ProcessId] = {}
        """For each seed, the member that has answered there last. It is empty for a process outside this group."""
        self._searches: dict[Address, asyncio.Task[None]] = {}
        self._last_in_turn: Address | None = None
        self._searched = time.monotonic()
        self._moved = self._searched
        """When stability last made progress, or when all were last compared because it made none."""
        self._patience = SEARCH_S
        self._missing: set[ProcessId] = set()
        """The members that were missing at the last search."""
        self._missing_since = self._searched
        self._seeds_asked: dict[Address, float] = {}
        """When each seed of a connected member was last asked, since `_missing` has changed."""
        self._missed_at: dict[Address, None] = {}
        """At a bus: the addresses of the latest members that were missing, and have not come back."""
        self._mismatches = 0
        self._standstill: object = None

    @property
    def conflict(self) -> str:
        """What only an operator can settle; empty if there is nothing."""
        return self.rivals.conflict or "; ".join(map(self._describe, sorted(self._alarmed)))

    @property
    def waiting(self) -> str:
        """The members that have long gone without this one's join, in words that follow "it waits for"."""
        now = time.monotonic()
        behind = sorted(str(where) for where, (since, _) in self._unknown_at.items() if now - since > SEARCH_S)
        return f"the members at {', '.join(behind)} to learn of its join" if behind and self._is_join_unstable() else ""

    @property
    def has_work(self) -> bool:
        """Whether `tick` has somebody to ask again, or a standstill to time."""
        stands_still = (
            self._standstill is not None and time.monotonic() - self._moved > self._phantom_wait_s() + RECHECK_S
        )
        return stands_still or bool(self._is_searching or self._disputes or self._unchecked or self.rivals.heard)

    def _is_join_unstable(self) -> bool:
        return any(joiner == self._host.name for _, joiner in self._host.protocol.unstable_joins())

    def is_settled(self, name: ProcessId) -> bool:
        """Return whether a start need not wait for `name`: it has not answered, is disputed, or is connected."""
        return name in self._unchecked or name in self._disputes or self._mesh.is_connected(name)

    # ------------------------------------------------------------------ reasons to ask

    def check_all(self) -> list[asyncio.Task[None]]:
        """Compare with every member now, or as soon as it answers. Returns the questions that are under way."""
        self._unchecked.update(self._host.protocol.present())
        return self._search(most=None)

    def outdated(self, peer: ProcessId, reason: str) -> None:
        """Ask `peer`, whose link shows that this member has lost state. The comparison decides who yields."""
        self._outdated[peer] = reason
        self._ask_soon(self._mesh.address_of(peer))

    def expelled(self, peer: ProcessId) -> None:
        """Ask `peer`, whose link says that this member is evicted. It may be `peer` that has lost state."""
        self._expelled.add(peer)
        self._ask_soon(self._mesh.address_of(peer))

    def connected(self, peer: ProcessId) -> None:
        """Forget what an earlier connection has shown, since the link to `peer` is up again."""
        self._outdated.pop(peer, None)
        self._unlinked.discard(peer)

    def called_by(self, rpc: Rpc, question: Question) -> None:
        """Take note of a caller that takes itself for a member."""
        host = self._host
        address = self._mesh.address_of_caller(rpc)
        if address is not None and question.standing is not None:
            self.rivals.called_by(address, question.standing)
        if not host.membership.is_member:
            return
        if rpc.hello.roster == self._mesh.me.roster:
            self._evict_predecessors_of(rpc.peer)
        else:
            self.rivals.met(rpc.peer, address)

    def _evict_predecessors_of(self, identity: ProcessId) -> None:
        """Evict the silent members with the name of the running member `identity`, if its join cannot be learnt here.

        For example, c' has joined through b in place of c, and b has died before a heard of that. When a evicts b, it
        waits for the report of the dead c, and meanwhile accepts no join of b from an unknown member. So c is evicted
        without a vote, as it was at b. That decides the eviction of b, and c' learns that it must join again.

        After a mere partition, the join is fetched instead. So nobody is evicted while a fetch is under way.
        """
        host = self._host
        protocol = host.protocol
        name = member_name(identity)
        is_unknown = identity not in protocol.known and identity not in self._former_members()
        is_stuck = is_unknown and protocol.evicts_anybody and not protocol.is_fetching
        now = time.monotonic()
        for each in [each for each in self._silent() if member_name(each) == name and protocol.listens_to(each)]:
            if not is_stuck:
                self._replaced_since.pop(each, None)
            elif now - self._replaced_since.setdefault(each, now) > SILENCE_S:
                host.log_news(f"{name} has come back without its state: {each} is evicted")
                host.perform(Suspected(each))

    def tick(self, unheard: set[ProcessId]) -> None:
        """Compare with all members if there is a reason, and otherwise search when that is due.

        Only the `unheard` members may lack a connection.
        """
        protocol = self._host.protocol
        now = time.monotonic()
        self.rivals.tick()
        all_heard = all(map(self._mesh.is_connected, unheard.intersection(protocol.present())))
        # Members that never got this one's join tell it of no eviction, so it would wait for the absent ones for ever.
        expects_progress = all_heard or self._is_join_unstable()
        standstill = protocol.standstill(all_heard=expects_progress)
        if standstill is None or standstill != self._standstill:
            self._standstill = standstill
            self._moved = now
            self._patience = SEARCH_S
        if protocol.mismatches != self._mismatches:
            self._mismatches = protocol.mismatches
            self.check_all()
        elif standstill is not None and now - self._moved > self._patience + self._phantom_wait_s():
            self._moved = now
            self._patience = min(2 * self._patience, STANDSTILL_MOST_S)
            self._unchecked.update(protocol.present())
            self._search(most=SEARCHED_ADDRESSES)
        elif now - self._searched > (RECHECK_S if self._disputes else SEARCH_S):
            self._search(most=SEARCHED_ADDRESSES)

    def _search(self, most: int | None) -> list[asyncio.Task[None]]:
        """Forget stale disputes, ask the addresses that need it, and return the questions that are under way.

        Of the seeds and the missing or unchecked members, at most `most` are asked. In an overloaded group all members
        miss each other and nothing becomes stable. A question from each to each would keep the group overloaded.
        """
        host = self._host
        mesh = self._mesh
        now = time.monotonic()
        self._searched = now
        present = set(host.protocol.listened())
        self._unchecked &= present
        self._unlinked &= present
        self._replaced_since = {name: since for name, since in self._replaced_since.items() if name in self._silent()}
        for name, dispute in list(self._disputes.items()):
            if name not in present and now - dispute.seen > DISPUTE_S:
                self._end_dispute(name)
        missing = present - ({name for name, link in mesh.links.items() if link.connected} - host.protocol.awaited)
        seeds = self._seeds()
        # The addresses behind a name change with every new pod.
        self._at_seeds = {seed: self._at_seeds[seed] for seed in seeds if seed in self._at_seeds}
        routine = set(seeds) - {seed for seed, name in self._at_seeds.items() if name in present or name == host.name}
        for name in host.protocol.listened():
            if not routine:
                break
            routine -= {mesh.address_of(name)}
        routine.update(self._seeds_for(missing, now))
        routine.update(filter(None, map(mesh.address_of, missing | self._unchecked)))
        if host.settings.policy.resolves_split_brain:
            routine.update(self._former_addresses(missing))
        self._unknown_at = {where: times for where, times in self._unknown_at.items() if where in routine}
        self._expected_by = {where: name for where, name in self._expected_by.items() if where in routine}
        chosen = self._next_in_turn(routine, most)
        self._is_searching = bool(chosen)
        self._seeds_asked.update(dict.fromkeys(chosen, now))
        for address in (*chosen, *(dispute.address for dispute in self._disputes.values()), *self.rivals.heard):
            self._ask_soon(address)
        return list(self._searches.values())

    def _former_addresses(self, missing: set[ProcessId]) -> Collection[Address]:
        """Return where a bus looks for a side that it has evicted, while no seed can bring the two together."""
        mesh = self._mesh
        self._missed_at.update(dict.fromkeys(filter(None, map(mesh.address_of, sorted(missing)))))
        if self._missed_at:
            in_use = set(map(mesh.address_of, filter(mesh.is_connected, mesh.links)))
            latest = [address for address in self._missed_at if address not in in_use][-_MISSED_ADDRESSES:]
            self._missed_at = dict.fromkeys(latest)
        return self._missed_at if self._missed_at and self._seeds() and not self._holds_a_seed() else ()

    def _holds_a_seed(self) -> bool:
        """Return whether this member, or one to which it is connected, is known to listen at a seed."""
        mesh = self._mesh
        if any(name == self._host.name or mesh.is_connected(name) for name in self._at_seeds.values()):
            return True
        return not set(self._seeds()).isdisjoint(map(mesh.address_of, filter(mesh.is_connected, mesh.links)))

    def _ask_seeds(self) -> None:
        for address in self._next_in_turn(self._seeds(), SEARCHED_ADDRESSES):
            self._ask_soon(address)

    def _seeds_for(self, missing: set[ProcessId], now: float) -> list[Address]:
        """Return the seeds at which the `missing` members are to be looked for now.

        One may have taken another member's address, which then ends that member's connection and so changes `missing`.
        Or a seed's name stands for several machines. The pause is as long as the members have been missing.
        """
        if missing != self._missing:
            self._missing = missing
            self._missing_since = now
            self._seeds_asked.clear()

        def is_due(seed: Address) -> bool:
            asked = self._seeds_asked.get(seed)
            return asked is None or now - asked >= min(asked - self._missing_since, RESTING_SEARCH_S)

        return list(filter(is_due, self._seeds())) if missing else []

    def _next_in_turn(self, addresses: Iterable[Address], most: int | None) -> list[Address]:
        """Return the `most` of `addresses` that follow the one whose turn was last, in circular order.

        Each member begins after its own address, so that not all ask the same members at the same time.
        """
        last = self._last_in_turn or self._mesh.address
        chosen = sorted(addresses, key=lambda address: (address <= last, address))[:most]
        if chosen:
            self._last_in_turn = chosen[-1]
        return chosen

    def _ask_soon(self, address: Address | None) -> None:
        if address is not None and address not in self._searches:
            task = self._mesh.spawn(self._ask(address))
            self._searches[address] = task
            task.add_done_callback(lambda _: self._end_search(address))

    def _end_search(self, address: Address) -> None:
        del self._searches[address]
        self._look_soon()  # the answer may have begun a dispute

    # ------------------------------------------------------------------ asking

    async def _ask(self, address: Address) -> None:
        """Ask whoever listens at `address`, compare histories if needed, and act on the result."""
        host = self._host
        mesh = self._mesh
        is_seed = address in self._seeds()
        is_listed = is_seed and (host.settings.contacts or host.settings.peers)
        standing = self.rivals.standing_for(address) if is_listed else None
        answer = await mesh.ask(address, Question(host.name, member=True, standing=standing))
        if isinstance(answer, PeerAnswer):
            self._learn_from(address, answer)
            if answer.wants_line and is_listed:
                self._offer_line(address)
        else:
            mesh.note_attempt(address, answer)
        if isinstance(answer, PeerAnswer) and answer.stage == "member" and host.membership.is_member:
            if answer.group_id != mesh.me.roster:
                self._missed_at.pop(address, None)
                await self.rivals.answered(address, answer, is_seed=is_seed)
            elif answer.identity != host.name:
                self._evict_predecessors_of(answer.identity)
                is_fellow = mesh.book.incarnation(answer.identity) == answer.incarnation
                would_oust = answer.excluded or self._discarded_join(answer) is not None
                if is_fellow and would_oust and self.rivals.outnumbers(answer):
                    # The comparison then finds a conflict, in which the smaller side yields.
                    host.perform(Suspected(answer.identity))
                with contextlib.suppress(LinkError):  # the next search asks again
                    comparison = await self.compare(address, answer) if self._needs_comparison(answer) else None
                    is_conflict = comparison is not None and comparison.verdict is ForkVerdict.CONFLICT
                    if host.membership.is_member and is_conflict and await self.rivals.settle(address, answer):
                        self._dispute(address, answer, is_conflict=False)
                    elif host.membership.is_member:
                        self._act(address, answer, comparison)
                    if is_seed and self._has_outstayed(answer):
                        await self.rivals.join_loser(address, answer)
        for peer in [peer for peer in self._expelled if mesh.address_of(peer) == address]:
            self._expelled.remove(peer)
            if host.membership.is_member and peer not in self._disputes:
                host.perform(Expelled(peer))

    def _learn_from(self, address: Address, answer: PeerAnswer) -> None:
        """Update what is known of `address`. A dispute or a second group there ends when somebody else answers."""
        name = answer.identity if answer.stage == "member" else ""
        is_rival = answer.group_id not in ("", self._mesh.me.roster)
        if not is_rival:
            self.rivals.none_at(address, answer)
        if address in self._seeds():
            self._at_seeds[address] = "" if is_rival else name
        for other in [other for other, each in self._disputes.items() if each.address == address and other != name]:
            self._end_dispute(other)

    def _needs_comparison(self, answer: PeerAnswer) -> bool:
        name = answer.identity
        return answer.excluded or name in self._unchecked or not self._mesh.is_connected(name)

    async def compare(self, address: Address, answer: PeerAnswer) -> HistoryComparison | None:
        """Compare histories with the member that gave `answer`; `None` if it is no member. Raises `LinkError`."""
        if answer.stage != "member":
            return None
        host = self._host
        name = answer.identity
        summary = msgspec.msgpack.encode(self._summary(name, answer.incarnation))
        async with self._mesh.rpc(address, Compare(summary, disputed=name in self._disputes)) as rpc:
            reply = await rpc.read(_EXAMINATION)
        if (rpc.peer, rpc.hello.incarnation) != (name, answer.incarnation):
            raise LinkError(f"{rpc.peer} has taken the place of {name}")
        mine = self._examine(reply.summary)
        return HistoryComparison(reply.summary, mine, reply.findings, verdict(host.name, mine, name, reply.findings))

    async def delivered_at(self, name: ProcessId, seconds: float) -> dict[str, int]:
        """Return by column how many dots the member `name` has delivered; nothing if it does not say in `seconds`."""
        address = self._mesh.address_of(name)
        if address is None:
            return {}
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(seconds):
                answer = await self._mesh.ask(address, Question(self._host.name, member=True))
                if isinstance(answer, PeerAnswer) and answer.stage == "member" and answer.identity == name:
                    comparison = await self.compare(address, answer)
                    columns = {} if comparison is None else comparison.other.columns
                    return {column: each.count for column, each in columns.items()}
        return {}

    def _summary(self, reader: ProcessId, incarnation: int, also: Iterable[str] = ()) -> HistorySummary:
        """Return this member's history for `reader`, marked if this member counts that incarnation as evicted."""
        summary = self._host.protocol.summary(reader, also)
        columns = summary.columns
        decided = {name: count for name, count in self._decided().items() if name in columns}
        summary = replace(
            summary, decided={name: count for name, count in decided.items() if count > columns[name].stable}
        )
        if reader in self._mesh.gone or self._mesh.book.incarnation(reader) not in (0, incarnation):
            return replace(summary, evicts=True)
        return summary

    def _examine(self, other: HistorySummary) -> Findings:
        """Return what the history `other` shows against this member."""
        findings = self._host.protocol.examine(other)
        return replace(findings, behind=True) if other.name in self._outdated else findings

    def _act(self, address: Address, answer: PeerAnswer, comparison: HistoryComparison | None) -> None:
        """Carry out the verdict on the member that gave `answer`: dispute with it, yield to it, or link to it."""
        host = self._host
        name = answer.identity
        self._unchecked.discard(name)
        ruling = None if comparison is None else comparison.verdict
        if ruling in (ForkVerdict.CONFLICT, ForkVerdict.PREVAIL):
            self._dispute(address, answer, is_conflict=ruling is ForkVerdict.CONFLICT)
        elif (reason := self._reason_to_give_way(answer, comparison)) is not None:
            # Among buses, the smaller side yields once a member of this one has evicted one of its members.
            # That never happens if this side has bootstrapped the group again, and has never reached the other.
            has_predecessor = answer.holder not in (0, self._mesh.me.incarnation)
            if has_predecessor or not self.rivals.outnumbers(answer):
                host.perform(Ousted(reason, name, (address.host, address.port)))
        elif not answer.excluded:
            self._end_dispute(name)
            self._mesh.found_at(name, answer.incarnation, address)
            self._relink(address, answer)
            self._introduce(address, answer)
        host.notify()

    def _introduce(self, address: Address, answer: PeerAnswer) -> None:
        """Have the member that gave `answer` fetch this member's join, at doubling intervals while it lacks that.

        The first answer only starts the clock, since the join is usually on its way.
        """
        host = self._host
        if not answer.members or host.protocol.is_evicting(answer.identity):
            self._unknown_at.pop(address, None)
            return
        now = time.monotonic()
        since, due = self._unknown_at.setdefault(address, (now, now + RECHECK_S))
        if now >= due:
            self._unknown_at[address] = (since, now + min(now - since, STANDSTILL_MOST_S))
            host.perform(Introduced(answer.identity, f"{answer.incarnation:x}@{address}"))

    def _relink(self, address: Address, answer: PeerAnswer) -> None:
        """Dial a member that has answered twice without a connection.

        It may not dial, if its clone has done that. Or it cannot, because this member is behind NAT. Then only such a
        link may tell this member of a join: if all other founders were replaced before this one started, or if the
        only seed has rejoined through another member behind NAT.
        """
        mesh = self._mesh
        name = answer.identity
        counts_this_member = answer.expects or (answer.holder == mesh.me.incarnation and name not in mesh.gone)
        if name in self._unlinked:
            mesh.dial(name)
        elif self._host.protocol.accepts(name) and not mesh.is_connected(name):
            self._unlinked.add(name)
        elif counts_this_member and name not in self._host.protocol.known and name not in mesh.links:
            if self._expected_by.get(address) == name:
                mesh.learn(name, f"{answer.incarnation:x}@{address}")
                mesh.link_to(name)
            self._expected_by[address] = name

    def _reason_to_give_way(self, answer: PeerAnswer, comparison: HistoryComparison | None) -> str | None:
        """Return why this member ends: empty for a plain eviction, and `None` if it goes on."""
        host = self._host
        name = answer.identity
        if join := self._discarded_join(answer):
            return f"{join[0]} was evicted before the group knew that it had admitted {join[1]}"
        is_trusted = name not in self._former_members() and not host.protocol.is_evicting(name)
        if answer.excluded and is_trusted:
            # A founder that nobody vouches for may have numbered messages as an earlier one of its name did.
            vouched = bool(host.protocol.contact) or not self._mesh.listed
            same = answer.holder == self._mesh.me.incarnation if answer.holder else vouched
            if same:
                return self._outdated.get(name, "")
            # Two deployments with the same names in `peers` have the same group id.
            return None if self.rivals.has_a_name_twice(answer) else f"{name} knows {host.name} as a former member"
        if comparison is None or comparison.verdict is ForkVerdict.AGREE:
            return None if answer.stage == "member" else self._outdated.get(name)
        mine = comparison.mine
        if name in self._outdated or mine.evicted:
            return self._outdated.get(name, "")
        if mine.behind or mine.lacks:
            return f"the journal of {host.name} is older than what {name} knows of it"
        return f"{host.name} holds other messages than {name} under the same numbers, since a journal was rolled back"

    def _discarded_join(self, answer: PeerAnswer) -> tuple[ProcessId, ProcessId] | None:
        """Return contact and joiner of a join that is delivered here, and never will be at the other member.

        That is so if the other member has evicted the contact without ever hearing of the joiner.
        """
        ended = answer.gone.keys() - answer.members
        known = {*answer.gone, *answer.members}
        joins = self._host.protocol.unstable_joins() if answer.members else ()
        return next(((contact, joiner) for contact, joiner in joins if contact in ended and joiner not in known), None)

    # ------------------------------------------------------------------ disputes

    def _dispute(self, address: Address, answer: PeerAnswer, *, is_conflict: bool) -> None:
        """Record a dispute, bar the link, and report a conflict that has lasted."""
        host = self._host
        name = answer.identity
        now = time.monotonic()
        before = self._disputes.get(name)
        since = ((before and before.conflict_since) or now) if is_conflict else None
        goes_on = before is not None and before.incarnation == answer.incarnation and now - before.seen < RIVAL_S
        began = before.since if before and goes_on else now
        self._disputes[name] = Dispute(address, now, since, answer.incarnation, began)
        if host.protocol.accepts(name) and self._mesh.book.incarnation(name) in (0, answer.incarnation):
            self._mesh.bar(name, f"{host.name} and {name} have different histories")
            if before is None and not is_conflict:
                host.log(
                    logging.WARNING,
                    f"{name} has another history, since a journal was rolled back: that member must discard its "
                    "history and rejoin",
                )
        if since is None:
            self._alarmed.discard(name)
        elif now - since >= RECHECK_S and name not in self._alarmed:
            self._alarmed.add(name)
            host.log(logging.ERROR, self._describe(name))

    def _has_outstayed(self, answer: PeerAnswer) -> bool:
        """Return whether the member that gave `answer` has had to rejoin for `RIVAL_S`, and has not done so."""
        dispute = self._disputes.get(answer.identity)
        return dispute is not None and dispute.conflict_since is None and dispute.seen - dispute.since >= RIVAL_S

    def _end_dispute(self, name: ProcessId) -> None:
        self._disputes.pop(name, None)
        self._mesh.barred.pop(name, None)
        if name in self._alarmed:
            self._alarmed.remove(name)
            self._host.log(logging.WARNING, f"the conflict with {name} is over")

    def _describe(self, name: ProcessId) -> str:
        me = member_name(self._host.name)
        other = member_name(name)
        if not self._host.settings.policy.has_operator:
            return (
                f"{me} and {other} have diverged (split brain) in a group that has journals or states; start this bus "
                "again"
            )
        return (
            f"{me} and {other} have diverged (split brain), and each would lose data by discarding its history; both "
            f"continue separately until you resync {me} from {other}, or {other} from {me}"
        )

    async def resync(self, name: str) -> None:
        """Resynchronize from `name`, with all that are in the same conflict with it. Raises `NotAMemberError`."""
        host = self._host
        mesh = self._mesh
        present = {each: address for each in host.protocol.present() if (address := mesh.address_of(each))}
        disputed = (dispute.address for dispute in self._disputes.values())
        address, answer = await self.find(name, {*self._seeds(), *present.values(), *disputed, *self.rivals.heard})
        if await self._is_in_conflict(address, answer):
            request = Resync(answer.identity, *address)
            mates = (there for each, there in present.items() if mesh.is_connected(each))
            await asyncio.gather(*(self._pass_on(there, request) for there in mates))
        self._resync_from(address, answer.identity)

    async def find(self, name: str, addresses: Iterable[Address]) -> tuple[Address, PeerAnswer]:
        """Return address and answer of the other member `name`, which is at one of `addresses`.

        Raises `NotAMemberError` if it is at none.
        """

        async def ask(address: Address) -> tuple[Address, PeerAnswer | LinkError]:
            return address, await self._mesh.ask(address, Question(self._host.name))

        me = self._mesh.me.incarnation
        tasks = [asyncio.create_task(ask(address)) for address in addresses]
        found = set()
        try:
            for reply in asyncio.as_completed(tasks):
                address, answer = await reply
                if isinstance(answer, PeerAnswer) and answer.stage == "member" and answer.incarnation != me:
                    if name in (answer.identity, member_name(answer.identity)):
                        return address, answer
                    found.add(member_name(answer.identity))
        finally:
            for task in tasks:
                task.cancel()
        raise NotAMemberError(f"no other member {name!r} answers; those that do: {', '.join(sorted(found)) or 'none'}")

    async def _is_in_conflict(self, address: Address, answer: PeerAnswer) -> bool:
        if answer.group_id != self._mesh.me.roster:
            return True
        with contextlib.suppress(LinkError):
            comparison = await self.compare(address, answer)
            return comparison is not None and comparison.verdict is ForkVerdict.CONFLICT
        return False

    async def _pass_on(self, address: Address, request: Resync) -> None:
        # A member that misses the request keeps its conflict, and goes on reporting it.
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(HANDSHAKE_S), self._mesh.rpc(address, request) as rpc:
                await rpc.read(ANSWER)

    def _resync_from(self, address: Address, name: ProcessId) -> None:
        if self._host.membership.is_member:
            self._host.perform(Ousted(f"it was told to resync from {name}", name, (address.host, address.port), True))

    # ------------------------------------------------------------------ being asked

    async def serve(self, rpc: Rpc, request: Compare | Resync | AskRival) -> None:
        """Reply to the request of another member. Raises `LinkError`."""
        host = self._host
        mesh = self._mesh
        if not host.membership.is_member or rpc.hello.roster != mesh.me.roster:
            raise LinkError(f"{host.name} is not a member of the group of {rpc.peer}")
        if isinstance(request, AskRival):
            self.rivals.told_of(address := Address(request.host, request.port), request.group_id)
            self._ask_soon(address)
            return
        if isinstance(request, Resync):
            address = Address(request.host, request.port)
            with contextlib.suppress(NotAMemberError):
                if host.protocol.accepts(rpc.peer) and await self._is_in_conflict(
                    *await self.find(request.name, [address])
                ):
                    self._resync_from(address, request.name)
            return
        try:
            other = _SUMMARY.decode(request.summary)
        except UNDECODABLE as error:
            raise LinkError(f"{rpc.peer} violated the protocol: {error}") from None
        findings = self._examine(other)
        may_differ = request.disputed or findings.is_forked or findings.lacks
        if may_differ and rpc.peer not in self._disputes:
            self._unchecked.add(rpc.peer)
            self._ask_soon(mesh.address_of_caller(rpc))
        await rpc.write(Examination(self._summary(rpc.peer, rpc.hello.incarnation, other.columns), findings))
