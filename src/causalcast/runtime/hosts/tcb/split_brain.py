"""This module detects a second group with this group's name, and resolves that split brain.

A second group arises when all members on the `join` list (the *seeds*) restart without journals while other members
keep running. So a group that has no member at any seed keeps calling its seeds. A process that is about to bootstrap a
group first listens for such a call, and joins the caller's group instead (`seed_lines`). If there are two groups
nevertheless, which is a split brain, `protocols.split_brain` decides, and these calls also lead the members of the
losing group into the winning group.

All that holds only between *related* groups, which belong to one deployment, since a member of another deployment may
have been given a seed's old IP address. One group must have a member at a seed of the other. Then they are related at
once if their lists have an entry in common, or if a process that bootstrapped without a list has the name of a former
member of the other group. Any other groups are related after the 60-second delay of `protocols.deployments`. Only the
caller can measure that delay, so it vouches for the group at that one address, and for the next start of a member that
has lost a split brain there. Each other process there has its own delay. A process that bootstraps without a list is
recognized by its name. But if the group has never had that name, the process may take a new name at each start, such as
a container's host name. Then any next start without a list is vouched for, or it would never join.

If the group at a bus's seed has lost a split brain and not rejoined for `SPLIT_BRAIN_S`, as with NAT, the bus joins it.

No member moves to a group in which its own name is running. That proves two deployments, whatever their lists say.

The fork detector asks the questions, and passes their answers on.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.deployments import ForeignAddresses, duplicate_name_reason, twin_conflict
from causalcast.protocols.split_brain import SPLIT_BRAIN_S, Claimant, loses_split_brain
from causalcast.runtime.journal.inputs import RemovalNoticed
from causalcast.runtime.limits import ASK_S, CALL_BACK_S, DISPUTE_S, SEARCHED_ADDRESSES, SEED_CALL_S, SESSIONS
from causalcast.runtime.links.rpc import ANSWER, ANY_NAME, GroupStanding, PeerAnswer, ProbeOtherGroup, start_of
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError
from causalcast.runtime.transport.identity import is_replaceable

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


_NOTHING_TO_LOSE: Final = "no member of its group has a journal or a state"
_ANOTHER_GROUP: Final = (
    "{} belongs to another group of the same name, and the two are never merged; give all members the same peers or "
    "join list, then resync one group from the other, or restart its members without their journals. "
    "If it is of another deployment, give each deployment its own group name instead"
)
_ANOTHER_BUS: Final = (
    "{} belongs to another group of the same name. If a list leads from one to the other, the members of one group "
    "will rejoin the other, unless both groups have a journal or a state. If it is of another deployment, give each "
    "its own group name"
)


class _SeedHolder(NamedTuple):
    """In a split brain, the other group's member that has last answered at a seed's address."""

    group_id: str
    start: tuple[str, ...]
    """What identifies the member at a seed's address across restarts: its `join` list, or its name. See `start_of`."""


def _claimant(standing: GroupStanding) -> Claimant:
    return Claimant(standing.heard == 0, not standing.may_give_way, standing.heard, standing.group_id)


def _remember[K](latest: dict[K, float], key: K) -> None:
    """Store the current time under `key` in `latest`, and keep only the last `SEARCHED_ADDRESSES` keys."""
    latest[key] = time.monotonic()
    if len(latest) > SEARCHED_ADDRESSES:
        del latest[next(iter(latest))]


class SplitBrainResolver:
    """Detects and resolves split brains, by tracking members of second groups and by querying the seeds."""

    def __init__(self, host: MemberCore, *, holds_a_seed: Callable[[], bool], ask_seeds: Callable[[], None]) -> None:
        """`holds_a_seed` tells whether a reachable member listens at a seed. `ask_seeds` starts querying seeds."""
        self._host = host
        self._mesh = host.mesh
        self._holds_a_seed = holds_a_seed
        self._ask_seeds = ask_seeds
        self._join_list = tuple(map(str, host.settings.contacts))
        self.heard: dict[Address, tuple[ProcessId, float]] = {}
        """The members of second groups by address, each with the time at which it was last heard."""
        self._related_at: dict[Address, float] = {}
        """The latest addresses at which a member of a second group of this deployment has answered."""
        self._callers: dict[Address, float] = {}
        """Addresses of other groups' members that list this process as a seed, or won a split brain against a peer."""
        self._related: dict[str, float] = {}
        """The ids of the latest other groups known to be of this deployment, each with when it was last seen."""
        self._at_seeds = ForeignAddresses()
        """The seeds at which a second group answers that is not yet known to belong to this deployment."""
        self._seed_holders: dict[Address, _SeedHolder] = {}
        """For each seed address, the member of a second group that last answered there.

        The entry outlasts that group's loss of the split brain, until a member answers at the address again.
        """
        self._duplicate_met_at = -math.inf
        """When this member last refused to join another group because one name was running in both groups."""
        self._awaited_group = ("", 0.0, 0.0)
        """The id of the last group that has lost a split brain to this bus, and when it has first and last answered."""
        self._twin = ""
        self._twin_met_at = -math.inf
        """The last member of another group that reported this member's name as running there too, and when."""
        self._peers_told_at = -math.inf
        """When any member last told this group to query a member of a second group."""
        self._calling: asyncio.Task[None] | None = None
        self._beaten: dict[Address, float] = {}
        """The seeds that run a second group which loses the split brain, and when each was last seen.

        Such a seed is queried often, so that after its restart it joins this group instead of bootstrapping again.
        """

    @property
    def has_duplicate_name(self) -> bool:
        """Whether another group has recently answered that it has a running member with this member's name."""
        return time.monotonic() - self._twin_met_at <= DISPUTE_S

    @property
    def conflict(self) -> str:
        """A description of the split brain for operators, or empty if no second group is known."""
        if self.has_duplicate_name:
            return twin_conflict(self._twin, member_name(self._host.name))
        return self._describe(min(self.heard.values())[0]) if self.heard else ""

    def related_members(self) -> dict[ProcessId, Address]:
        """Return the addresses of the recently seen members of second groups that belong to this deployment."""
        return {name: address for address, (name, _) in self.heard.items() if address in self._related_at}

    def _describe(self, other: ProcessId) -> str:
        return (_ANOTHER_GROUP if self._host.settings.policy.has_operator else _ANOTHER_BUS).format(other)

    def standing(self) -> GroupStanding:
        """Return this member's summary of its group, which decides who wins a split brain. It costs O(members)."""
        mesh = self._mesh
        others = self._host.protocol.active_members()
        bus_rank = min((self._host.name, *others)) if self._host.liveness.needs_no_majority else ""
        if self._is_lone_founder():
            may_give_way = not self._host.membership.has_stored_writes
            heard = 0
        else:
            # A bus may lose a split brain even without a `join` list, because it needs no such list to find the winning
            # group again.
            incarnations = (mesh.me.incarnation, *map(mesh.book.incarnation, others))
            may_give_way = bool(bus_rank) or all(map(is_replaceable, incarnations))
            heard = 1 + sum(map(mesh.is_connected, others))
        return GroupStanding(mesh.me.roster, may_give_way, heard, self._join_list, bus_rank=bus_rank)

    def standing_for(self, seed: Address) -> GroupStanding:
        """Return this group's summary for `seed`, naming the group at `seed` if that belongs to this deployment."""
        standing = self.standing()
        holder = self._seed_holders.get(seed)
        if holder is None or holder.group_id not in self._related:
            return standing
        is_beaten = time.monotonic() - self._beaten.get(seed, -math.inf) < CALL_BACK_S
        if not (is_beaten or seed in self.heard):
            return standing
        return replace(standing, related=(holder.group_id,), awaited=holder.start if is_beaten else ())

    def _is_lone_founder(self) -> bool:
        protocol = self._host.protocol
        return not (protocol.contact or protocol.known or protocol.gone or self._mesh.gone)

    def is_related(self, answer: PeerAnswer) -> bool:
        """Return whether the member that gave `answer` is known to be in a group of this deployment."""
        if answer.group_id in self._related:
            return True
        if not self._join_list:
            return answer.knows and not self._host.settings.peers and self._is_lone_founder()
        other = answer.standing
        if other is None:
            return False
        if other.join_list:
            return not set(self._join_list).isdisjoint(other.join_list)
        return self._knows_name_of(answer.identity)

    def _knows_name_of(self, identity: ProcessId) -> bool:
        name = member_name(identity)
        return any(member_name(each.name) == name for each in self._mesh.book.all())

    # ------------------------------------------------------------------ preventing a second group

    def tick(self) -> None:
        """Forget silent members of second groups, and start querying the seeds if that is due."""
        now = time.monotonic()
        if self.heard:
            self.heard = {where: each for where, each in self.heard.items() if now - each[1] <= DISPUTE_S}
        if self._is_calling_due() and (self._calling is None or self._calling.done()):
            self._calling = self._mesh.spawn(self._call_seeds())

    def _must_call(self) -> bool:
        """Return whether this member must query the seeds: no reachable member is a seed or has a smaller name."""
        host = self._host
        if not self._join_list or any(name < host.name and link.connected for name, link in self._mesh.links.items()):
            return False
        return not self._holds_a_seed()

    def _is_calling_due(self) -> bool:
        awaits_other_group = any(time.monotonic() - found_at < CALL_BACK_S for found_at in self._beaten.values())
        return self._host.membership.is_member and (awaits_other_group or self._must_call())

    async def _call_seeds(self) -> None:
        while self._is_calling_due():
            self._ask_seeds()
            await asyncio.sleep(SEED_CALL_S)

    def called_by(self, address: Address, standing: GroupStanding) -> None:
        """Remember a calling member of another group that lists this process as a seed."""
        own_id = self._mesh.me.roster
        if standing.group_id == own_id:
            return
        _remember(self._callers, address)
        if own_id:
            is_vouched_for = own_id in standing.related
        else:
            own_starts = [start_of(name, self._join_list) for name in (self._host.name, ANY_NAME)]
            is_vouched_for = standing.awaited in own_starts
        if is_vouched_for or not set(self._join_list).isdisjoint(standing.join_list):
            _remember(self._related, standing.group_id)

    def take_callers(self) -> list[Address]:
        """Return and forget the addresses of the other groups' members that have called this process as their seed."""
        callers = list(self._callers)
        self._callers.clear()
        return callers

    # ------------------------------------------------------------------ ending a second group

    def met(self, name: ProcessId, address: Address | None) -> None:
        """Remember and report that `name` is in a second group."""
        if not self.heard:
            self._host.log(
                logging.WARNING if self._host.liveness.needs_no_majority else logging.ERROR, self._describe(name)
            )
        if address is not None:
            self.heard[address] = name, time.monotonic()

    def none_at(self, address: Address, answer: PeerAnswer) -> None:
        """Take note that the process which has given `answer` at `address` is not in a second group."""
        self.heard.pop(address, None)
        self._related_at.pop(address, None)
        if answer.stage == "member":
            self._beaten.pop(address, None)
            self._seed_holders.pop(address, None)
        self._at_seeds.none_at(address)

    def told_of(self, address: Address, group_id: str) -> None:
        """Record a peer's announcement that it has lost a split brain to the group at `address`."""
        self._peers_told_at = time.monotonic()
        _remember(self._callers, address)
        if group_id:
            _remember(self._related, group_id)

    async def answered(self, address: Address, answer: PeerAnswer, *, is_seed: bool) -> None:
        """Handle a second group's answer, and rejoin there if it wins.

        `is_seed`: `address` is on this member's list.
        """
        host = self._host
        now = time.monotonic()
        self.met(answer.identity, address)
        if answer.standing is None or not (is_seed or address in self._callers):
            return
        if is_seed:
            name = answer.identity if self._knows_name_of(answer.identity) else ANY_NAME
            start = start_of(name, answer.standing.join_list)
            self._found_at_seed(address, _SeedHolder(answer.group_id, start))
        has_stayed = self._mesh.foreign_seeds.is_listed(address) and self._at_seeds.found_at(address, "", now)
        if not (has_stayed or self.is_related(answer)):
            return
        _remember(self._related, answer.group_id)
        _remember(self._related_at, address)
        self._note_own_name(answer)
        own = _claimant(self.standing())
        other = _claimant(answer.standing)
        if is_seed and loses_split_brain(other, own):
            _remember(self._beaten, address)
            if self._has_outstayed(answer, own) and await self.join_loser(address, answer):
                return
        # Move to the other group only if its kind of state is compatible. Otherwise that group would refuse this
        # member, which would then bootstrap a group once more.
        if loses_split_brain(own, other) and (answer.state == host.settings.takes or host.settings.send_only):
            why = "it has bootstrapped a second group" if own.is_lone_founder else _NOTHING_TO_LOSE
            # If this member bootstrapped its group alone, force its move to the winning group as an operator's `resync`
            # would, so that its next start copies that group's state despite its journal.
            await self._yield_to(address, answer, why, forced=own.is_lone_founder)

    async def join_loser(self, address: Address, answer: PeerAnswer) -> bool:
        """Rejoin through a seed that has lost a split brain but cannot dial this bus. Return whether that may work."""
        host = self._host
        if (
            may_work := host.membership.is_member
            and host.liveness.needs_no_majority
            and answer.state == host.settings.takes
        ):
            await self._yield_to(address, answer, "that group seems unable to connect to this one")
        return may_work

    def _has_outstayed(self, answer: PeerAnswer, own: Claimant) -> bool:
        """Record that a seed's group has lost a split brain, and return whether it is `SPLIT_BRAIN_S` overdue."""
        assert answer.standing is not None
        # A process of another deployment at a seed's address has no reason to join this group, so its failure to join
        # proves nothing.
        shares_list = not set(self._join_list).isdisjoint(answer.standing.join_list)
        is_own_seed = shares_list or (not answer.standing.join_list and self._knows_name_of(answer.identity))
        if own.must_stay or not (is_own_seed and self._host.liveness.needs_no_majority):
            return False
        now = time.monotonic()
        group_id, since, last = self._awaited_group
        if group_id != answer.group_id or now - last > SPLIT_BRAIN_S:
            since = now
        self._awaited_group = answer.group_id, since, now
        return now - since >= SPLIT_BRAIN_S

    def outnumbers(self, answer: PeerAnswer) -> bool:
        """Return whether all members are `Bus` clients, and this member's partition outnumbers that of `answer`."""
        own = self.standing()
        other = answer.standing
        return other is not None and bool(own.bus_rank and other.bus_rank) and own.heard > other.heard

    def _found_at_seed(self, seed: Address, holder: _SeedHolder) -> None:
        """Record which group answers at `seed`. For a new group, reset the seed's timers and stop frequent queries."""
        earlier = self._seed_holders.pop(seed, holder)
        if earlier.group_id != holder.group_id:
            self._at_seeds.none_at(seed)
            self._beaten.pop(seed, None)
        self._seed_holders[seed] = holder
        if len(self._seed_holders) > SESSIONS:
            self._seed_holders.pop(next(iter(self._seed_holders)))

    async def settle(self, address: Address, answer: PeerAnswer) -> bool:
        """Handle a conflict with another partition of this group, and return whether it needs no operator.

        Each partition has evicted the other, and has continued without it. Only a bus resyncs by itself here.
        """
        own = self.standing()
        other = answer.standing
        mine = Claimant(False, not own.bus_rank, own.heard, own.bus_rank)
        theirs = (
            Claimant(False, not other.bus_rank, other.heard, other.bus_rank) if other else Claimant(False, True, 1, "")
        )
        if loses_split_brain(mine, theirs):
            await self._yield_to(address, answer, "the two groups have evicted each other")
        return not (mine.must_stay and theirs.must_stay)

    def has_a_name_twice(self, answer: PeerAnswer) -> bool:
        """Return whether one name is running both in this group and in the answering group, and warn if so.

        Two names can be checked: this member's own, and that of the member that has answered. A name counts as running
        while it has a connection. So after a restart whose machine had stopped, this holds until the old connection
        has ended, which a join under that name awaits as well. That costs O(members).
        """
        host = self._host
        mesh = self._mesh
        name = member_name(answer.identity)
        holders = (
            each for each in host.protocol.active_members() if member_name(each) == name and mesh.is_connected(each)
        )
        if answer.namesake is not None:
            name = member_name(host.name)
            self._note_own_name(answer)
        elif all(mesh.book.incarnation(each) == answer.incarnation for each in holders):
            return False
        if time.monotonic() - self._duplicate_met_at > DISPUTE_S:
            host.log(logging.WARNING, duplicate_name_reason(answer.identity, name))
        self._duplicate_met_at = time.monotonic()
        return True

    def _note_own_name(self, answer: PeerAnswer) -> None:
        if answer.namesake is not None and self._host.membership.is_member:
            self._twin = answer.identity
            self._twin_met_at = time.monotonic()

    async def _yield_to(self, address: Address, other: PeerAnswer, why: str, *, forced: bool = False) -> None:
        """End this member after it loses a split brain. Have its peers query the winner, lest it rejoin them."""
        host = self._host
        mesh = self._mesh
        if self.has_a_name_twice(other):
            return
        if time.monotonic() - self._peers_told_at > DISPUTE_S:
            self._peers_told_at = time.monotonic()
            request = ProbeOtherGroup(*address, other.group_id)
            peers = (mesh.address_of(name) for name in host.protocol.active_members() if mesh.is_connected(name))
            if told := [self._tell(peer, request) for peer in filter(None, peers)]:
                await asyncio.gather(*told)
        if host.membership.is_member:
            ending = f"it has left its group to join the group of {other.identity}, since {why}"
            if count := host.protocol.delivered(host.name):
                ending += f"; that group may lack any of its {count:,} messages"
            host.perform(RemovalNoticed(ending, other.identity, (address.host, address.port), forced))

    async def _tell(self, peer: Address, request: ProbeOtherGroup) -> None:
        # Ignore a failure: a peer that is not told of the winning group finds that group later, at a seed.
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(ASK_S), self._mesh.rpc(peer, request) as rpc:
                await rpc.read(ANSWER)
