"""The fork detector asks other processes what they know, and acts where histories or views of the group differ.

It asks two kinds of addresses. At that of a missing member, the member may have moved. At a seed where no member is
known, there may be an evicted member or another group (see `split_brain`). It compares histories (see `tcb.forks`) with
whoever answers there. It compares with every member after a start, when the protocol has seen a sign of a fork, and
when nothing has become stable for a while although all members are reachable or its own join is among the unstable
dots.

A comparison has one of four verdicts. If the two members agree, their link stays. A member that must resynchronize ends
as an evicted member does. A member that prevails bars the link to the loser, which then counts as unreachable and
delays nobody. In a conflict both bar the link, until an operator decides, or a bus rejoins. If the histories agree but
the peer does not know this member, as after a deploy during a partition, this member introduces itself.

When stability stalls, histories are compared after 3 s, and again at doubling intervals of up to a minute. Except after
a start or a mismatch, the detector asks six addresses every 3 s, round-robin, so that the queries do not keep an
overloaded group overloaded. A missing member is also looked for at the seeds of the other members, at doubling
intervals.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from causalcast.model import NotAMemberError, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.split_brain import SPLIT_BRAIN_S
from causalcast.protocols.tcb.forks import Findings, ForkVerdict, HistorySummary, verdict
from causalcast.protocols.wire import UNDECODABLE
from causalcast.runtime.hosts.tcb.split_brain import SplitBrainResolver
from causalcast.runtime.journal.inputs import Expelled, Introduced, RemovalNoticed, Suspected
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
from causalcast.runtime.links.rpc import ANSWER, Compare, PeerAnswer, ProbeOtherGroup, Question, Resync, Rpc
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class Examination(msgspec.Struct, frozen=True):
    """The reply to a request to compare histories: the responder's history, and the evidence that it has diverged."""

    summary: HistorySummary
    findings: Findings
    """The evidence in the caller's history that the responder's history is outdated or forked."""


_EXAMINATION: Final = msgspec.msgpack.Decoder(Examination)
_MISSED_ADDRESSES: Final = 2 * SEARCHED_ADDRESSES
_SUMMARY: Final = msgspec.msgpack.Decoder(HistorySummary)


class HistoryComparison(NamedTuple):
    """The result of comparing this member's history with that of another."""

    other: HistorySummary
    """The other member's history."""
    mine: Findings
    """The evidence that this member's history is outdated or forked."""
    theirs: Findings
    """The evidence that the other member's history is outdated or forked."""
    verdict: ForkVerdict

    @property
    def is_forked(self) -> bool:
        """Whether this member's and the peer's message histories differ by more than an eviction explains."""
        return self.mine.is_forked or self.theirs.is_forked or bool(self.theirs.lacks)


class Dispute(NamedTuple):
    """The record of a member whose history has diverged from this member's, so that the two cannot stay linked."""

    address: Address
    seen: float
    """When a comparison of histories last confirmed the divergence."""
    conflict_since: float | None
    """When the histories were first seen to conflict with no winner. It is `None` if the other member must resync."""
    incarnation: int
    since: float
    """Since when a peer's history has been found diverged, in checks less than `SPLIT_BRAIN_S` apart."""


class ForkDetector:
    """Detects forked histories by querying other processes, and tracks the members that have diverged.

    At most one query to an address is in progress. A link is barred only while its peer has diverged. All state here is
    a cache: a restart finds every divergence again by comparing histories.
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
        poll_soon: Callable[[], None],
        offer_line: Callable[[Address], None],
    ) -> None:
        """The callbacks give access to the host. `phantom_wait_s` returns how long a peer may delay acknowledging."""
        self._phantom_wait_s = phantom_wait_s
        self._poll_soon = poll_soon
        self._offer_line = offer_line
        self._is_searching = False
        """Whether the last search for disconnected members and second groups had any address to query."""
        self._decided = decided
        self._seeds = seeds
        self._former_members = former_members
        self._host = host
        self._mesh = host.mesh
        self._silent = silent
        self.split_brain = SplitBrainResolver(host, holds_a_seed=self._holds_a_seed, ask_seeds=self._ask_seeds)
        self._disputes: dict[ProcessId, Dispute] = {}
        self._alarmed: set[ProcessId] = set()
        """The members whose history conflict has lasted `RECHECK_S` and is reported. Most conflicts end sooner."""
        self._unchecked: set[ProcessId] = set()
        """The members whose history is to be compared as soon as they answer."""
        self._outdated: dict[ProcessId, str] = {}
        """For each peer whose handshake shows that this member has lost state, a description of the evidence."""
        self._expelled: set[ProcessId] = set()
        """The peers that have said that this member is evicted, and that have not been queried since."""
        self._unlinked: set[ProcessId] = set()
        """The members that have answered a query while their durable link was down."""
        self._expected_by: dict[Address, ProcessId] = {}
        """For each address, the unknown member there that has answered that this process is in its group."""
        self._unknown_at: dict[Address, tuple[float, float]] = {}
        """For each address of a peer that is unaware of this member's join: since when, and when to tell it again."""
        self._replaced_since: dict[ProcessId, float] = {}
        """For each silent member that blocks an eviction, when a new process with its name was first seen."""
        self._at_seeds: dict[Address, ProcessId] = {}
        """For each seed, the member that has answered there last. It is empty for a process outside this group."""
        self._searches: dict[Address, asyncio.Task[None]] = {}
        self._last_in_turn: Address | None = None
        self._searched = time.monotonic()
        self._moved = self._searched
        """When stability last made progress, or when histories were last compared because it had stalled."""
        self._search_after_s = SEARCH_S
        self._missing: set[ProcessId] = set()
        """The members that were disconnected at the last search for forks."""
        self._missing_since = self._searched
        self._seeds_asked: dict[Address, float] = {}
        """When each seed address was last queried, since the set of disconnected members last changed."""
        self._missed_at: dict[Address, None] = {}
        """On a bus: the addresses of the latest members that became unreachable, and have not reconnected."""
        self._mismatches = 0
        self._standstill: object = None

    @property
    def conflict(self) -> str:
        """A description of the split brains that only an operator can resolve, or empty if there is none."""
        return self.split_brain.conflict or "; ".join(map(self._describe, sorted(self._alarmed)))

    @property
    def waiting(self) -> str:
        """A description of the members that have long not learnt of this member's join, to follow "it waits for"."""
        now = time.monotonic()
        behind = sorted(str(where) for where, (since, _) in self._unknown_at.items() if now - since > SEARCH_S)
        return f"the members at {', '.join(behind)} to learn of its join" if behind and self._is_join_unstable() else ""

    @property
    def has_work(self) -> bool:
        """Whether the next periodic tick must query an address again, or time how long no message has become stable."""
        stands_still = (
            self._standstill is not None and time.monotonic() - self._moved > self._phantom_wait_s() + RECHECK_S
        )
        return stands_still or bool(self._is_searching or self._disputes or self._unchecked or self.split_brain.heard)

    def _is_join_unstable(self) -> bool:
        return any(joiner == self._host.name for _, joiner in self._host.protocol.unstable_joins())

    def is_settled(self, name: ProcessId) -> bool:
        """Return whether a start need not wait for `name`, because it is unresponsive, diverged, or connected."""
        return name in self._unchecked or name in self._disputes or self._mesh.is_connected(name)

    # ------------------------------------------------------------------ reasons to ask

    def check_all(self) -> list[asyncio.Task[None]]:
        """Compare histories with every member now, or as soon as it answers. Return the queries in progress."""
        self._unchecked.update(self._host.protocol.present())
        return self._search(most=None)

    def outdated(self, peer: ProcessId, reason: str) -> None:
        """Compare histories with `peer`, whose link shows that this member has lost state, to decide who resyncs."""
        self._outdated[peer] = reason
        self._ask_soon(self._mesh.address_of(peer))

    def expelled(self, peer: ProcessId) -> None:
        """Query `peer`, which says that this member is evicted, because it may be `peer` that has lost state."""
        self._expelled.add(peer)
        self._ask_soon(self._mesh.address_of(peer))

    def connected(self, peer: ProcessId) -> None:
        """Forget the evidence of lost state or of a missing link for `peer`, since its link is up again."""
        self._outdated.pop(peer, None)
        self._unlinked.discard(peer)

    def called_by(self, rpc: Rpc, question: Question) -> None:
        """Check a caller that considers itself a member for signs of a split brain, or of a replaced member."""
        host = self._host
        address = self._mesh.address_of_caller(rpc)
        if address is not None and question.standing is not None:
            self.split_brain.called_by(address, question.standing)
        if not host.membership.is_member:
            return
        if rpc.hello.roster == self._mesh.me.roster:
            self._evict_predecessors_of(rpc.peer)
        else:
            self.split_brain.met(rpc.peer, address)

    def _evict_predecessors_of(self, identity: ProcessId) -> None:
        """Evict silent earlier holders of the name of the running member `identity`, if its join cannot be fetched.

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
        """Compare histories with all members if there is a sign of a fork, or else query addresses that are due.

        Only the `unheard` members may lack a connection.
        """
        protocol = self._host.protocol
        now = time.monotonic()
        self.split_brain.tick()
        all_heard = all(map(self._mesh.is_connected, unheard.intersection(protocol.present())))
        # Members that never received this member's join do not report evictions to it, so it would wait forever for the
        # unreachable members.
        expects_progress = all_heard or self._is_join_unstable()
        standstill = protocol.standstill(all_heard=expects_progress)
        if standstill is None or standstill != self._standstill:
            self._standstill = standstill
            self._moved = now
            self._search_after_s = SEARCH_S
        if protocol.mismatches != self._mismatches:
            self._mismatches = protocol.mismatches
            self.check_all()
        elif standstill is not None and now - self._moved > self._search_after_s + self._phantom_wait_s():
            self._moved = now
            self._search_after_s = min(2 * self._search_after_s, STANDSTILL_MOST_S)
            self._unchecked.update(protocol.present())
            self._search(most=SEARCHED_ADDRESSES)
        elif now - self._searched > (RECHECK_S if self._disputes else SEARCH_S):
            self._search(most=SEARCHED_ADDRESSES)

    def _search(self, most: int | None) -> list[asyncio.Task[None]]:
        """Forget stale divergences, query the addresses that are due, and return the queries in progress.

        Of the seeds and the missing or unchecked members, at most `most` are queried. In an overloaded group all
        members seem unreachable to each other and nothing becomes stable. Queries between all pairs would keep the
        group overloaded.
        """
        host = self._host
        mesh = self._mesh
        now = time.monotonic()
        self._searched = now
        present = set(host.protocol.active_members())
        self._unchecked &= present
        self._unlinked &= present
        self._replaced_since = {name: since for name, since in self._replaced_since.items() if name in self._silent()}
        for name, dispute in list(self._disputes.items()):
            if name not in present and now - dispute.seen > DISPUTE_S:
                self._end_dispute(name)
        missing = present - ({name for name, link in mesh.links.items() if link.connected} - host.protocol.awaited)
        seeds = self._seeds()
        # Forget former seed addresses, since the addresses behind a DNS name change with every new pod.
        self._at_seeds = {seed: self._at_seeds[seed] for seed in seeds if seed in self._at_seeds}
        routine = set(seeds) - {seed for seed, name in self._at_seeds.items() if name in present or name == host.name}
        for name in host.protocol.active_members():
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
        for address in (*chosen, *(dispute.address for dispute in self._disputes.values()), *self.split_brain.heard):
            self._ask_soon(address)
        return list(self._searches.values())

    def _former_addresses(self, missing: set[ProcessId]) -> Collection[Address]:
        """Return the addresses at which a bus seeks evicted members, while no connected seed can reunite the group."""
        mesh = self._mesh
        self._missed_at.update(dict.fromkeys(filter(None, map(mesh.address_of, sorted(missing)))))
        if self._missed_at:
            in_use = set(map(mesh.address_of, filter(mesh.is_connected, mesh.links)))
            latest = [address for address in self._missed_at if address not in in_use][-_MISSED_ADDRESSES:]
            self._missed_at = dict.fromkeys(latest)
        return self._missed_at if self._missed_at and self._seeds() and not self._holds_a_seed() else ()

    def _holds_a_seed(self) -> bool:
        """Return whether this member, or a member connected to it, is known to listen at a seed address."""
        mesh = self._mesh
        if any(name == self._host.name or mesh.is_connected(name) for name in self._at_seeds.values()):
            return True
        return not set(self._seeds()).isdisjoint(map(mesh.address_of, filter(mesh.is_connected, mesh.links)))

    def _ask_seeds(self) -> None:
        for address in self._next_in_turn(self._seeds(), SEARCHED_ADDRESSES):
            self._ask_soon(address)

    def _seeds_for(self, missing: set[ProcessId], now: float) -> list[Address]:
        """Return the seeds at which the `missing` members are to be looked for now.

        A missing member may have taken another member's address, which ends that member's connection and so changes
        `missing`. Or a seed's name may stand for several machines. The pause between queries grows with the time for
        which the members have been missing.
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
        """Return the next `most` of `addresses` in round-robin order, continuing after the last one returned.

        Each member begins after its own address, so that the members do not all query one member at once.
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
        # Schedule an early tick, since the answer may have revealed a divergence.
        self._poll_soon()

    # ------------------------------------------------------------------ asking

    async def _ask(self, address: Address) -> None:
        """Query the process at `address`, compare histories with it if needed, and act on the result."""
        host = self._host
        mesh = self._mesh
        is_seed = address in self._seeds()
        is_listed = is_seed and (host.settings.contacts or host.settings.peers)
        standing = self.split_brain.standing_for(address) if is_listed else None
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
                await self.split_brain.answered(address, answer, is_seed=is_seed)
            elif answer.identity != host.name:
                self._evict_predecessors_of(answer.identity)
                is_own_group = mesh.book.incarnation(answer.identity) == answer.incarnation
                would_exclude = answer.excluded or self._discarded_join(answer) is not None
                if is_own_group and would_exclude and self.split_brain.outnumbers(answer):
                    # Suspect the peer, so that comparing histories with it finds a conflict, which the smaller
                    # partition loses.
                    host.perform(Suspected(answer.identity))
                # Ignore a failed comparison of histories, since the next search for diverged members repeats it.
                with contextlib.suppress(LinkError):
                    comparison = await self.compare(address, answer) if self._needs_comparison(answer) else None
                    is_conflict = comparison is not None and comparison.verdict is ForkVerdict.CONFLICT
                    if host.membership.is_member and is_conflict and await self.split_brain.settle(address, answer):
                        self._dispute(address, answer, is_conflict=False)
                    elif host.membership.is_member:
                        self._act(address, answer, comparison)
                    if is_seed and self._has_outstayed(answer):
                        await self.split_brain.join_loser(address, answer)
        for peer in [peer for peer in self._expelled if mesh.address_of(peer) == address]:
            self._expelled.remove(peer)
            if host.membership.is_member and peer not in self._disputes:
                host.perform(Expelled(peer))

    def _learn_from(self, address: Address, answer: PeerAnswer) -> None:
        """Record who answers at `address`, and forget any divergence or second group of an earlier process there."""
        name = answer.identity if answer.stage == "member" else ""
        is_other_group = answer.group_id not in ("", self._mesh.me.roster)
        if not is_other_group:
            self.split_brain.none_at(address, answer)
        if address in self._seeds():
            self._at_seeds[address] = "" if is_other_group else name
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
        """Return the version vector of the member `name`, or an empty one if it does not answer within `seconds`."""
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
        """Summarize this member's history for the peer `reader`, noting if that peer's `incarnation` is evicted."""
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
        """Return the evidence in the peer's history `other` that this member's history is outdated or forked."""
        findings = self._host.protocol.examine(other)
        return replace(findings, behind=True) if other.name in self._outdated else findings

    def _act(self, address: Address, answer: PeerAnswer, comparison: HistoryComparison | None) -> None:
        """Act on a comparison of histories: bar the member that gave `answer`, resync from it, or link to it."""
        host = self._host
        name = answer.identity
        self._unchecked.discard(name)
        ruling = None if comparison is None else comparison.verdict
        if ruling in (ForkVerdict.CONFLICT, ForkVerdict.PREVAIL):
            self._dispute(address, answer, is_conflict=ruling is ForkVerdict.CONFLICT)
        elif (reason := self._reason_to_yield(answer, comparison)) is not None:
            # Among buses, the smaller partition resyncs once the larger partition has evicted one of the smaller's
            # members. That never happens if the larger partition has bootstrapped the group again, and has never
            # reached the smaller partition.
            has_predecessor = answer.holder not in (0, self._mesh.me.incarnation)
            if has_predecessor or not self.split_brain.outnumbers(answer):
                host.perform(RemovalNoticed(reason, name, (address.host, address.port)))
        elif not answer.excluded:
            self._end_dispute(name)
            self._mesh.found_at(name, answer.incarnation, address)
            self._relink(address, answer)
            self._introduce(address, answer)
        host.notify()

    def _introduce(self, address: Address, answer: PeerAnswer) -> None:
        """Ask the member that gave `answer` to fetch this member's join, with backoff, while it lacks the join.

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

        The peer may not dial, if a clone of it has already done so. Or it cannot dial, because this member is behind
        NAT. Then only this link may tell this member of a join: if all other initial members were replaced before this
        member started, or if the only seed has rejoined through another member behind NAT.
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

    def _reason_to_yield(self, answer: PeerAnswer, comparison: HistoryComparison | None) -> str | None:
        """Return why this member must end and rejoin: empty for a plain eviction, or `None` if it may continue."""
        host = self._host
        name = answer.identity
        if join := self._discarded_join(answer):
            return f"{join[0]} was evicted before the group knew that it had admitted {join[1]}"
        is_trusted = name not in self._former_members() and not host.protocol.is_evicting(name)
        if answer.excluded and is_trusted:
            # Trust the peer's report of this member's eviction only if it is about this very process. An initial member
            # that no peer has confirmed may have reused the message numbers of an earlier process with its name.
            vouched = bool(host.protocol.contact) or not self._mesh.listed
            same = answer.holder == self._mesh.me.incarnation if answer.holder else vouched
            if same:
                return self._outdated.get(name, "")
            # Two deployments with identical names in `peers` have one group id, so the peer's report of an eviction may
            # be about another process.
            return None if self.split_brain.has_a_name_twice(answer) else f"{name} knows {host.name} as a former member"
        if comparison is None or comparison.verdict is ForkVerdict.AGREE:
            return None if answer.stage == "member" else self._outdated.get(name)
        mine = comparison.mine
        if name in self._outdated or mine.evicted:
            return self._outdated.get(name, "")
        if mine.behind or mine.lacks:
            return f"the journal of {host.name} is older than what {name} knows of it"
        return f"{host.name} holds other messages than {name} under the same numbers, since a journal was rolled back"

    def _discarded_join(self, answer: PeerAnswer) -> tuple[ProcessId, ProcessId] | None:
        """Return contact and joiner of a join that is delivered here, but never will be at the answering member.

        That happens if the answering member has evicted the contact without ever learning of the joiner.
        """
        ended = answer.gone.keys() - answer.members
        known = {*answer.gone, *answer.members}
        joins = self._host.protocol.unstable_joins() if answer.members else ()
        return next(((contact, joiner) for contact, joiner in joins if contact in ended and joiner not in known), None)

    # ------------------------------------------------------------------ disputes

    def _dispute(self, address: Address, answer: PeerAnswer, *, is_conflict: bool) -> None:
        """Record that a member's history has diverged, bar its link, and report the conflict if it has lasted."""
        host = self._host
        name = answer.identity
        now = time.monotonic()
        before = self._disputes.get(name)
        since = ((before and before.conflict_since) or now) if is_conflict else None
        goes_on = before is not None and before.incarnation == answer.incarnation and now - before.seen < SPLIT_BRAIN_S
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
        """Return whether the sender of `answer` lost a split brain `SPLIT_BRAIN_S` ago, and has not rejoined."""
        dispute = self._disputes.get(answer.identity)
        return dispute is not None and dispute.conflict_since is None and dispute.seen - dispute.since >= SPLIT_BRAIN_S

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
        """Resync from the member `name`, and tell connected members with this conflict to resync too.

        Raises `NotAMemberError`.
        """
        host = self._host
        mesh = self._mesh
        present = {each: address for each in host.protocol.present() if (address := mesh.address_of(each))}
        disputed = (dispute.address for dispute in self._disputes.values())
        address, answer = await self.find(name, {*self._seeds(), *present.values(), *disputed, *self.split_brain.heard})
        if await self._is_in_conflict(address, answer):
            request = Resync(answer.identity, *address)
            mates = (there for each, there in present.items() if mesh.is_connected(each))
            await asyncio.gather(*(self._pass_on(there, request) for there in mates))
        self._resync_from(address, answer.identity)

    async def find(self, name: str, addresses: Iterable[Address]) -> tuple[Address, PeerAnswer]:
        """Search `addresses` for the other member `name`, and return its address and its answer.

        Raises `NotAMemberError` if the member answers at none of the addresses.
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
        # Ignore a failure: a member that misses the request to resync goes on reporting its split brain.
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(HANDSHAKE_S), self._mesh.rpc(address, request) as rpc:
                await rpc.read(ANSWER)

    def _resync_from(self, address: Address, name: ProcessId) -> None:
        if self._host.membership.is_member:
            self._host.perform(
                RemovalNoticed(f"it was told to resync from {name}", name, (address.host, address.port), True)
            )

    # ------------------------------------------------------------------ being asked

    async def serve(self, rpc: Rpc, request: Compare | Resync | ProbeOtherGroup) -> None:
        """Handle another member's request to compare histories, resync or check an address. Raises `LinkError`."""
        host = self._host
        mesh = self._mesh
        if not host.membership.is_member or rpc.hello.roster != mesh.me.roster:
            raise LinkError(f"{host.name} is not a member of the group of {rpc.peer}")
        if isinstance(request, ProbeOtherGroup):
            self.split_brain.told_of(address := Address(request.host, request.port), request.group_id)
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
