"""Who could reach whom, and who may therefore have been given up. It knows the faults, and never asks a bus.

These are the only reasons for an eviction, from "Buses" in docs/guide/failures.md:

1. The process was outside every connected majority, during a separation that passed a bound on what is kept for it.
   Or it is connected with such a process outside the majority, so that their side may have given the others up.
2. It has started without finding the others, or outside their majority, so it may be in a second group.
3. There was no majority while such a second group may have existed.
4. Its tree has lost the root, and another is founded: by a process of another name that starts, unless the plan has
   only `ORDERLY_FAULTS`. Or in a routed tree by a node whose subscription waits for a root that has ended, or has been
   cut off for `GRACE_S`.
5. It was outside every majority while the root of its tree restarted. The new root may be unable to serve it in order.
6. The root of its tree has restarted while the member with a journal was away. That member may return as a second tree,
   and the side without a journal gives way.

Such a process is *in doubt* until the network has been whole for `MEETING_S`. Except by reasons 4 and 6, a member of
a connected majority is never in doubt, whatever happens to the others.
"""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from chaos.buses.plan import SMALL_BYTES
from chaos.buses.proxies import Proxies
from chaos.buses.record import Life, Record

if TYPE_CHECKING:
    from causalcast.virtual.network import VirtualNetwork

MEETING_S: Final = 60.0
"""So long after the last fault, all running members must be one group."""
TRAVEL_S: Final = 1.0
"""Between connected processes, a message or the end of a connection arrives within this time."""
RECONNECTING_S: Final = 5.0
"""An absence may seem so much longer than its cut: a member was last heard before it, and is dialled after it."""
SETTLING_S: Final = 15.0
"""Two processes that could reach each other for so long have their links, and have caught up."""
GRACE_S: Final = 60.0
KEPT_S: Final = {"pc": 150.0, "cptcast": 150.0, "vcube-ps": 300.0}
"""How long these systems keep a message at least. The others give up a member of `join` after `GRACE_S`."""
ROOTLESS_S: Final = 10.0
"""A routed tree waits at least so long for a root that has ended."""
ORDERLY_FAULTS: Final = frozenset(
    {"kill", "deploy", "stop", "stop-together", "rolling", "blue-green", "jobs", "late", "brief", "burst", "quiet"}
)
"""These leave the network whole, and the port of a process that has ended refuses connections."""
ENDS: Final = 8
"""TCB gives an absent member up sooner when so many others have ended."""


@dataclass
class _Separation:
    """A time in which a process does not reach another, or no majority."""

    began: float
    published_bytes: int
    ends: int
    """The counts of the run at its beginning."""
    ended: float = math.inf
    was_outside: bool = False
    """Whether the process was outside every majority at some moment of it, before the others had given the peer up."""


class Reach:
    """The connections that the network has allowed. Call `look` after each change of it, or of the processes."""

    def __init__(self, record: Record, network: VirtualNetwork, proxies: Proxies) -> None:
        self._record = record
        self._network = network
        self._proxies = proxies
        plan = record.plan
        self.kept_s = KEPT_S.get(plan.system, math.inf if plan.has_peers else GRACE_S)
        self._spans: defaultdict[frozenset[Life], list[list[float]]] = defaultdict(list)
        """For each pair, from when to when both have run and could reach each other."""
        self._troubles: list[list[float]] = []
        """From when to when some running processes could not reach each other."""
        self._outside: set[Life] = set()
        self._separations: dict[tuple[Life, Life | None], _Separation] = {}
        """By a process, and the other process or `None` for the majority."""
        self._roots: set[str] = set()
        """The names that may be the root of a tree."""
        self._pairs: set[frozenset[Life]] = set()
        """The pairs that are connected now."""
        self._strangers: set[Life] = set()
        """The processes that may be in a group of their own."""
        self._in_doubt: set[Life] = set()
        self._whole_since = 0.0
        self.ever_in_doubt: set[Life] = set()
        self.ever_outside: set[Life] = set()
        self._has_archive_missed_root = False

    @property
    def running(self) -> list[Life]:
        """The processes that have started and not ended."""
        return [life for life in self._record.lives if not life.end]

    def stayed_together(self, one: Life, other: Life, since: float, until: float) -> bool:
        """Return whether two processes could reach each other during all of a time."""
        return any(began <= since and until <= ended for began, ended in self._spans[frozenset((one, other))])

    def have_met(self, one: Life, other: Life, since: float, until: float) -> bool:
        """Return whether two processes could reach each other at any moment of a time."""
        return any(began <= until and since <= ended for began, ended in self._spans[frozenset((one, other))])

    def met_at(self, one: Life, other: Life) -> float:
        """Return when two processes could first reach each other, or infinity."""
        spans = self._spans[frozenset((one, other))]
        return spans[0][0] if spans else math.inf

    def parted_at(self, one: Life, other: Life, at: float) -> float | None:
        """Return when two processes had last heard each other before a time. `None`: never, or they still did."""
        spans = [each for each in self._spans[frozenset((one, other))] if each[0] <= at]
        ends = [ended for began, ended in spans if ended - began > TRAVEL_S or began == spans[0][0]]
        return ends[-1] if ends and ends[-1] <= at else None

    def trouble_began(self, since: float, until: float) -> float | None:
        """Return when the first network fault of a time began, if it had one. Faults in quick succession are one."""
        found = None
        for began, ended in reversed(self._troubles):
            if began <= until and since <= ended:
                found = began
                since = min(since, began - SETTLING_S)
        return found

    def has_healed(self, since: float, until: float) -> bool:
        """Return whether two running processes have reached each other again during a time, or for the first time."""
        return any(
            since <= began <= until and began > max(life.started_at for life in pair)
            for pair, spans in self._spans.items()
            for began, _ in spans
        )

    def is_heard_by_all(self, life: Life) -> bool:
        """Return whether `life` has been connected with each running process for long enough to have a link."""
        now = self._record.now()
        since = max(now - SETTLING_S, life.started_at)
        others = (each for each in self.running if each is not life)
        return all(self.stayed_together(life, each, max(since, each.started_at), now) for each in others)

    def finds_port_closed(self, life: Life, other: Life) -> bool:
        """Return whether the address of `other` refuses the connections of `life` now."""
        is_free = all(each.host != other.host for each in self.running)
        return is_free and self._has_route(life.host, other.host) and other.host not in self._network.dial_only

    def in_doubt(self) -> set[Life]:
        """Return the processes that may have been given up, and may not have joined again. Some may have ended."""
        self._pass_time()
        return self._in_doubt

    def look(self, reset: Collection[str] = ()) -> None:
        """Record the present connections. Those between the hosts in `reset` and all others have just broken."""
        self._pass_time()
        now = self._record.now()
        running = self.running
        pairs = {frozenset(pair) for pair in itertools.combinations(running, 2) if self._connects(*pair)}
        for pair, spans in self._spans.items():
            is_broken = pair not in pairs or sum(life.host in reset for life in pair) == 1
            if is_broken and spans and spans[-1][1] == math.inf:
                spans[-1][1] = now
        for pair in pairs:
            if not (spans := self._spans[pair]) or spans[-1][1] != math.inf:
                spans.append([now, math.inf])
        self._pairs = pairs
        is_whole = len(pairs) == math.comb(len(running), 2) and not any(life.is_frozen for life in running)
        is_troubled = bool(self._troubles) and self._troubles[-1][1] == math.inf
        if is_troubled and is_whole:
            self._troubles[-1][1] = now
        elif not is_troubled and (reset or not is_whole):
            self._troubles.append([now, now if is_whole else math.inf])
        self._whole_since = min(self._whole_since, now) if is_whole else math.inf
        self._find_majorities([life for life in running if life.entered_at <= now], pairs)

    def entered(self, life: Life) -> None:
        """Record that `life` has entered its bus, and decide whether it must have found the others."""
        now = self._record.now()
        others = [each for each in self.running if each is not life and each.entered_at <= now]
        listed = [each for each in others if each.host in life.contacts - self._network.dial_only]
        found = [
            each
            for each in listed
            if self.stayed_together(life, each, max(life.started_at, each.started_at), now) and each.closing_at > now
        ]
        if others and (not found or self._strangers.intersection(listed)):
            self._strangers.add(life)
        self.look()
        if self._record.plan.system == "locamu":
            self._follow_root(life, others)
        if life in self._outside or self._in_doubt.intersection(listed):
            self._doubt(life)
            self._whole_since = max(self._whole_since, now)

    def started(self, life: Life) -> None:
        """Record that `life` begins to enter its bus."""
        self.look()
        if self._lacks_a_root(life):
            self._need_a_root()
        for each in self._outside if life.name in self._roots else ():
            self._doubt(each)
        archives = [each for each in self._record.lives if each.has_journal]
        if archives and life.name in self._roots and not life.has_journal:
            self._has_archive_missed_root |= frozenset((life, archives[-1])) not in self._pairs
        if self._has_archive_missed_root and (life.has_journal or life.name in self._roots):
            self._doubt_all()

    def joined_again(self) -> None:
        """Record that a bus has joined again. In a routed tree that has lost its root, any node may be the new one."""
        if "routed=true" in self._record.plan.stack and any(map(self._is_gone_for_long, self._roots)):
            self._roots = {life.name for life in self.running}

    def _follow_root(self, life: Life, others: list[Life]) -> None:
        """Note who may be the root, now that `life` has entered. A founder may enter after those that it admits."""
        lacks_a_root = self._lacks_a_root(life)
        if not others or lacks_a_root or life in self._strangers:
            starters = (each for each in self.running if others and each not in others)
            self._roots.intersection_update(each.name for each in others)
            self._roots.update(each.name for each in (life, *starters))
        if others and lacks_a_root:
            self._need_a_root()

    def _need_a_root(self) -> None:
        """Record that a starter finds no root. It takes the position of one that is known to have ended."""
        if any(fault.kind not in ORDERLY_FAULTS for fault in self._record.plan.faults):
            self._doubt_all()

    def _lacks_a_root(self, life: Life) -> bool:
        """Return whether a possible root of another name has been out of the reach of `life` since its start."""
        now = self._record.now()
        near = (
            each
            for each in self.running
            if each.closing_at > now and self.stayed_together(life, each, max(life.started_at, each.started_at), now)
        )
        return bool(self._roots - {each.name for each in (life, *near)})

    def _is_gone_for_long(self, name: str) -> bool:
        lives = [life for life in self._record.lives if life.name == name and life.entered_at < math.inf]
        if not lives:
            return False
        now = self._record.now()
        root = lives[-1]
        cut = self._separations.get((root, None))
        is_cut_off = cut is not None and min(now, cut.ended) + RECONNECTING_S > cut.began + GRACE_S
        return now > root.ended_at + ROOTLESS_S or is_cut_off or root in self._outside & self._in_doubt

    def _doubt_all(self) -> None:
        for life in self.running:
            self._doubt(life)
        self._whole_since = max(self._whole_since, self._record.now())

    def _connects(self, one: Life, other: Life) -> bool:
        return not (one.is_frozen or other.is_frozen) and self._has_route(one.host, other.host)

    def _has_route(self, one: str, other: str) -> bool:
        return self._network.reaches(one, other) and not self._proxies.separates(one, other)

    def _find_majorities(self, members: list[Life], pairs: set[frozenset[Life]]) -> None:
        now = self._record.now()
        candidates = [life for life in members if life not in self._strangers]
        inside: set[Life] = set()
        for group in itertools.combinations(candidates, len(members) // 2 + 1):
            if not inside.issuperset(group) and all(
                frozenset(two) in pairs for two in itertools.combinations(group, 2)
            ):
                inside.update(group)
        self._outside = set(members) - inside
        self.ever_outside |= self._outside
        separated: set[tuple[Life, Life | None]] = {(life, None) for life in self._outside}
        separated.update(two for two in itertools.permutations(members, 2) if frozenset(two) not in pairs)
        for key in separated:
            new = _Separation(now, self._record.published_bytes, self._ends())
            separation = self._separations.setdefault(key, new)
            separation.ended = math.inf
            is_settled = self.kept_s == GRACE_S and now > separation.began + GRACE_S + SETTLING_S
            separation.was_outside |= key[0] in self._outside and not is_settled
        for key in self._separations.keys() - separated:
            self._separations[key].ended = min(self._separations[key].ended, now)
        self._pass_time()

    def _pass_time(self) -> None:
        now = self._record.now()
        for key, separation in list(self._separations.items()):
            if separation.was_outside and (self._strangers or self._is_beyond_a_bound(separation)):
                self._doubt(key[0])
            if now > separation.ended + RECONNECTING_S:
                del self._separations[key]
        for life in self._outside - self._in_doubt:
            if any(frozenset((life, each)) in self._pairs for each in self._outside & self._in_doubt):
                self._doubt(life)
        if "routed=true" in self._record.plan.stack and any(map(self._is_gone_for_long, self._roots)):
            self._doubt_all()
        if now > self._whole_since + MEETING_S:
            self._in_doubt.clear()
            self._strangers.clear()
            self._outside.clear()
            self._separations.clear()

    def _is_beyond_a_bound(self, separation: _Separation) -> bool:
        record = self._record
        seconds = min(record.now(), separation.ended) - separation.began
        is_full = bool(record.plan.limits) and record.published_bytes - separation.published_bytes > SMALL_BYTES / 4
        has_many_ends = record.plan.system == "tcb-dynamic" and self._ends() - separation.ends >= ENDS
        return is_full or has_many_ends or seconds + RECONNECTING_S > self.kept_s

    def _ends(self) -> int:
        return len(self._record.lives) - len(self.running)

    def _doubt(self, life: Life) -> None:
        if life not in self._in_doubt:
            self._record.note(f"{life.label} may be given up from now on")
        self._in_doubt.add(life)
        self.ever_in_doubt.add(life)
