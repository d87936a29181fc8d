"""The reasons for which the manual lets a running member be evicted. Any other eviction is a failure.

| Page in docs/protocols | Reason |
|---|---|
| all | An operator has evicted it. |
| tcb, While a member is absent | It has no journal, and a connected majority has not heard it for a grace period. |
| the same | The backlog is full, and a connected majority has not heard it for 10 s. It may have a journal. |
| the same | Its contact was evicted by members that had not heard of its join. |
| tcb, Two groups of one name | It has met another group, which has a journal or a state, or at least as many members. |
| tcb and locamu | It has founded a second group, and has never had another member. |
| vcube-ps, Two groups | A name has had two founders, and another side alone has a journal, or is no smaller. |
| locamu, Replacing a node | Its parent was replaced before the node that admits the new parent had heard of it. |
| the same | More than f nodes directly above it were lost at the same time. |
| the same | It is off while the root is replaced, and has never reached the sibling through which the root joins. |

Add a reason only together with its sentence in the manual.

Who hears whom is read from the network, not from the members. Only `Group.members` says whom a member knows.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from causalcast import Group, member_name
from causalcast.runtime.limits import GRACE_S, SILENCE_S
from chaos.groups.oracle import Life
from chaos.groups.plan import parent

if TYPE_CHECKING:
    from chaos.groups.members import Member, World

LOOK_S: Final = 0.5
"""How often the reasons are looked for."""
SLACK_S: Final = 5.0
"""A silence may be so much longer than its fault, since heartbeats are periodic and a dial pauses between attempts."""


class EvictionReasons:
    """The evictions that the faults so far allow."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._joined_at: dict[str, float] = {}
        """By identity, when it has joined."""
        self._missed: dict[str, set[str]] = {}
        """By leaver, the members that it could not reach when it left."""
        self._contacts: dict[str, set[str]] = {}
        """By identity, the identities through which it may have joined."""
        self._removals: set[tuple[str, frozenset[str]]] = set()
        """Each identity that may be evicted, with the members that its evictor knew at that time."""
        self._orphans: set[str] = set()
        """The nodes of a tree that have lost all their near ancestors."""
        self._in_reach: set[tuple[str, str]] = set()
        """For a child of a tree's root, by name, the identities of the siblings that it could ever hear."""
        self._lone_founders: set[Life] = set()
        """The lives that have entered alone beside a running group, and have not been seen with another member."""
        self._outweighed: set[Life] = set()
        """The lives of TCB that have run beside a second group, to which theirs may give way."""
        self._apart: dict[tuple[str, str], tuple[float, float]] = {}
        """For a name and another member's identity, when they were first and last seen apart without a break."""
        self._in_majority_since: dict[str, float] = {}
        """By name, since when the member may have heard a majority without a break."""
        self._outnumbered: dict[str, bool] = {}
        """By name, whether another side of a cube was at least as large when the member was last seen in its group."""
        self._sides: deque[list[set[str]]] = deque(maxlen=int(SILENCE_S / LOOK_S))
        """The sides of a cube at the last looks. Members count a peer that has just died, until they suspect it."""

    def entered(self, member: Member, life: Life, members: tuple[str, ...]) -> None:
        """Record that `life` has joined a group of `members`."""
        self._joined_at.setdefault(life.identity, self._world.loop.time())
        if len(members) == 1 and len(self._world.lives) > 1:
            self._lone_founders.add(life)
        if self._world.plan.system == "locamu":
            contacts = {each for each in members if member_name(each) == parent(member.name)}
        else:
            contacts = {each for each in members if self._was_in_reach(member, each)}
        self._contacts[life.identity] = {each for each in contacts if member_name(each) != member.name}

    def _was_in_reach(self, member: Member, identity: str) -> bool:
        has_run = self._world.ended_at.get(identity, math.inf) >= member.started_at
        return has_run and (self._can_hear(member, identity) or self._apart_s(member.name, identity) < SLACK_S)

    def leaves(self, member: Member, group: Group) -> None:
        """Record whom `member` cannot reach as it begins to leave its `group`."""
        reached = {each for each in group.connected() if (member.name, each) not in self._apart}
        self._missed[group.identity] = set(group.members) - reached - {group.identity}

    def has_majority(self, group: Group, identity: str) -> bool:
        """Return whether those that `group` reaches are a majority against the dead `identity`, as the manual counts.

        No join or leave becomes stable while `identity` is absent. So a later member counts on neither side. A leaver
        that missed a voter counts against, since the voters cannot tell a death from a split in which the other side
        has that leaver's vote. Without a majority, the members ask the operator, and `backlog_limit` bounds them.
        """
        voters = {group.identity, *group.connected()}
        absent_since, _ = self._apart.get((member_name(group.identity), identity), (math.inf, math.inf))
        later = {each for each in voters if self._joined_at.get(each, 0.0) > absent_since - LOOK_S}
        leavers = {leaver for leaver, missed in self._missed.items() if missed & voters}
        return len(voters - later) > len(leavers.union(group.members) - voters)

    def allow(self, identity: str, known: tuple[str, ...]) -> None:
        """Record that a member which knows the members `known` has a reason to evict `identity`."""
        self._removals.add((identity, frozenset(known)))

    def covers(self, life: Life) -> bool:
        """Return whether the manual gives a reason for the eviction of `life`."""
        identity = life.identity
        if identity in self._orphans or life in self._lone_founders or life in self._outweighed:
            return True
        return any(removed in self._depends_on(identity, known) for removed, known in self._removals)

    def is_outnumbered(self, name: str) -> bool:
        """Return whether the member `name` of a cube may give way to a second group."""
        return self._outnumbered.get(name, False)

    def is_stranded(self, identity: str) -> bool:
        """Return whether the contact of `identity` was evicted by a member that had not heard of its join."""
        return any(removed in self._depends_on(identity, known)[1:] for removed, known in self._removals)

    def _depends_on(self, identity: str, known: frozenset[str]) -> list[str]:
        """Return `identity`, and the chain of contacts that leads from it to one of the `known` members."""
        chain = [identity]
        for each in chain:
            if each not in known:
                chain.extend(sorted(self._contacts.get(each, set()).difference(chain)))
        return chain

    async def watch(self) -> None:
        """Look for reasons until cancelled."""
        while self._world.plan.system in ("tcb-dynamic", "vcube-ps", "locamu"):
            self.look()
            await asyncio.sleep(LOOK_S)

    def look(self) -> None:
        """Record the reasons that hold now. A start and the end of a cut call this too, since a join is quick."""
        world = self._world
        if world.plan.system == "vcube-ps":
            if world.oracle.counts["names used twice"]:
                self._note_sides()
            return
        views = dict(self._views())
        self._lone_founders -= {member.life for member, known in views.items() if len(known) > 1}
        has_votes = world.plan.system == "tcb-dynamic"
        if has_votes:
            self._note_second_groups(views)
            self._note_silences({identity for known in views.values() for identity in known})
            self._note_majorities(views)
        if world.plan.system == "locamu":
            self._note_orphans()
            self._note_unmet_siblings(views)
        for judge, known in views.items():
            for identity in known:
                if self._is_claimed_at(judge, identity) or (has_votes and self._is_outvoted(identity, judge, known)):
                    self.allow(identity, known)

    def _reached_in_a_cube(self) -> Iterator[tuple[str, set[str]]]:
        """Yield each running member with the names that it reaches. One that recovers a journal runs already."""
        for name, member in self._world.members.items():
            group = None if member.run is None else member.run.group
            if group is not None and member.life is not None:
                with suppress(RuntimeError):  # It has not opened its journal yet.
                    if not group.evicted:
                        yield name, {*map(member_name, group.reachable())}

    def _note_sides(self) -> None:
        """Divide the running members of a cube by their connections."""
        running = dict(self._reached_in_a_cube())
        sides: list[set[str]] = []
        for name, reached in running.items():
            # Both ends must agree, since a frozen member still lists the peers that it had.
            linked = {name, *(peer for peer in reached if name in running.get(peer, ()))}
            sides = [each for each in sides if not each & linked] + [linked.union(*filter(linked.intersection, sides))]
        self._sides.append(sides)
        for own in sides:
            others = (side for earlier in self._sides for side in earlier if not side & own)
            is_outnumbered = any(self._may_prevail(side, own) for side in others)
            self._outnumbered.update(dict.fromkeys(own, is_outnumbered))

    def _may_prevail(self, side: set[str], over: set[str]) -> bool:
        """Return whether a cube's `side` may make `over` give way. A lone member may be a founder with a new disk."""
        has_journal, other_has_journal = (not each.isdisjoint(self._world.journaled) for each in (side, over))
        if other_has_journal and not has_journal and len(over) > 1:
            return False
        return len(side) >= len(over) or (has_journal and not other_has_journal)

    def _note_second_groups(self, views: dict[Member, tuple[str, ...]]) -> None:
        """Record who may give way by the manual's table. A lone founder never makes its old group do so."""
        groups: dict[str, list[tuple[Life, int]]] = {}
        for member, known in views.items():
            assert member.run is not None and member.run.group is not None and member.life is not None  # noqa: PT018
            with suppress(RuntimeError):  # It has not opened its journal yet.
                groups.setdefault(member.run.group.id, []).append((member.life, len(known)))
        # Restarted seeds must take the call of a survivor, unless its list is spelled differently. Then the two groups
        # are weighed a minute later, when the survivors no longer count the dead.
        are_spelled_alike = len({member.spelling for member in views}) == 1

        def has_data(group: list[tuple[Life, int]]) -> bool:
            return self._world.plan.has_state or any(life.name in self._world.journaled for life, _ in group)

        for own, other in itertools.permutations(groups.values(), 2):
            own_size = min(size for _, size in own) if are_spelled_alike else min(len(own), *(size for _, size in own))
            is_smaller = own_size <= max(size for _, size in other)
            is_lone = all(life in self._lone_founders for life, _ in other)
            if not has_data(own) and not is_lone and (is_smaller or has_data(other)):
                self._outweighed.update(life for life, _ in own)

    def _note_orphans(self) -> None:
        members = self._world.members
        for name, member in members.items():
            above = [parent(name)]
            for _ in range(self._world.plan.tolerated_nodes):
                above.append(parent(above[-1]))
            if member.life is not None and all(each in members and members[each].life is None for each in above):
                self._orphans.add(member.life.identity)

    def _note_unmet_siblings(self, views: dict[Member, tuple[str, ...]]) -> None:
        """Record the children of the root that a sibling may evict, so that a new root can join."""
        members = self._world.members
        for judge, known in views.items():
            root = members.get(parent(judge.name))
            if root is None or parent(root.name):
                continue
            is_joining = root.run is not None and root.life is None
            for sibling in (each for each in known if parent(member_name(each)) == root.name):
                if self._can_hear(judge, sibling):
                    self._in_reach.add((judge.name, sibling))
                elif is_joining and (judge.name, sibling) not in self._in_reach and not self._can_hear(root, sibling):
                    self.allow(sibling, known)

    def _views(self) -> Iterator[tuple[Member, tuple[str, ...]]]:
        for member in self._world.members.values():
            run = member.run
            if run is not None and run.group is not None and member.life is not None:
                yield member, tuple(run.group.members)

    def _is_claimed_at(self, judge: Member, identity: str) -> bool:
        """Return whether a successor of `identity` is joining, and may do so through `judge`."""
        successor = self._world.members.get(member_name(identity))
        if successor is None or successor.run is None or successor.life is not None or identity not in self._contacts:
            return False
        if self._world.plan.system == "locamu" and parent(successor.name) not in ("", judge.name):
            return False
        return self._world.loop.network.reaches(successor.hosts[0], judge.hosts[0])

    def _note_silences(self, identities: set[str]) -> None:
        world = self._world
        now = world.loop.time()
        self._apart = {pair: times for pair, times in self._apart.items() if now - times[1] < SLACK_S}
        for member, identity in itertools.product(world.members.values(), identities):
            if not self._can_hear(member, identity):
                since, _ = self._apart.get((member.name, identity), (now, now))
                self._apart[member.name, identity] = (since, now)

    def _can_hear(self, member: Member, identity: str) -> bool:
        world = self._world
        other = world.members.get(member_name(identity))
        if other is None or other.freezes or identity in world.ended_at:
            return False
        are_behind_nat = member is not other and {member.name, other.name} <= set(world.plan.behind_nat)
        return not are_behind_nat and world.loop.network.reaches(member.hosts[0], other.hosts[0])

    def _apart_s(self, name: str, identity: str) -> float:
        since, last = self._apart.get((name, identity), (0.0, 0.0))
        return last - since

    def _note_majorities(self, views: dict[Member, tuple[str, ...]]) -> None:
        now = self._world.loop.time()
        self._in_majority_since = {
            judge.name: self._in_majority_since.get(judge.name, now)
            for judge, known in views.items()
            if 2 * len(self._heard_by(judge.name, known)) > len(set(map(member_name, known)))
        }

    def _heard_by(self, name: str, known: tuple[str, ...]) -> set[str]:
        """Return the names among `known` that `name` need not call silent yet. A third member may relay them."""

        def directly(listener: str) -> set[str]:
            return {member_name(each) for each in known if self._apart_s(listener, each) < SILENCE_S + SLACK_S}

        return {name}.union(*map(directly, directly(name) & self._world.members.keys()))

    def _is_outvoted(self, identity: str, judge: Member, known: tuple[str, ...]) -> bool:
        """Return whether `judge` belongs to a majority that has not heard `identity` for long enough."""
        world = self._world
        is_full = self._may_have_filled_backlog(identity, judge)
        needed_s = (SILENCE_S if is_full else GRACE_S) - SLACK_S
        is_expected_back = member_name(identity) in world.journaled and not is_full
        if is_expected_back or self._apart_s(judge.name, identity) < needed_s:
            return False
        if world.loop.time() - self._in_majority_since.get(judge.name, math.inf) < needed_s:
            return False
        # A job has not been there for all of the absence, and seconds the others' vote.
        voters = [
            name
            for name in self._heard_by(judge.name, known)
            if self._apart_s(name, identity) >= (needed_s if name in world.plan.names else SILENCE_S - SLACK_S)
        ]
        return 2 * len(voters) > len(set(map(member_name, known)))

    def _may_have_filled_backlog(self, identity: str, judge: Member) -> bool:
        """Return whether the payloads that were sent since `judge` has heard `identity` reach the plan's limit."""
        limit = self._world.plan.backlog_limit
        if not limit or (judge.name, identity) not in self._apart:
            return False
        since, _ = self._apart[judge.name, identity]
        return sum(each.size for each in self._world.oracle.messages if each.at >= since - SLACK_S) >= limit
