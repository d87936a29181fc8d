"""Tells apart two runs (incarnations) of one member name, which both number their messages from 1.

This module has no input or output.

A contact gives a joiner a new identity if it knows the name. But no member of an overlay knows all names: a seed may
bootstrap a group of its own, and a member may restart in another partition. When the partitions merge, the second run's
messages would pass for the first run's.

So each member remembers which run a plain name stands for: the first of which it has heard. It calls any other run
`name+run`. Before a member first mentions an origin on a session, it tells the peer its run for that name. If the two
differ, the peer renames what comes on that session. A healthy group thus sends and shows plain names only.

For example, paris takes `seed` for run 1 and tokyo for run 2. Tokyo tells paris `(seed, 2)`. From then on, paris reads
tokyo's `seed` as `seed+00000002`, and tokyo's `seed+00000001` as `seed`.

A message's id always has the long form, `seed+00000001:7`, on which all members agree.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.model.roster import SUFFIX_BITS, RunRoster, member_name
from causalcast.protocols import WireMessage
from causalcast.runtime.limits import ORIGIN_RUNS, TOLD_NAMES

_FORGET_TRIES: Final = 4
"""The most old names to consider for removal from the table of incarnations each time a name is added."""
_COUNTS: Final = ("counts", "dormant")
"""The fields of a protocol's messages that pair origins with numbers."""


class SessionOrigins:
    """What the two ends of one session have told each other about which incarnation (run) each name stands for."""

    __slots__ = ("aliases", "heard", "told")

    def __init__(self) -> None:
        self.aliases: dict[ProcessId, ProcessId] = {}
        """Maps the peer's name for an origin to this member's name for it, where the two names differ."""
        self.told: set[ProcessId] = set()
        """The origins whose incarnation (run) the peer has been told; at most `TOLD_NAMES`."""
        self.heard: deque[ProcessId] = deque(maxlen=TOLD_NAMES)
        """The latest names whose incarnation the peer has announced, including all that it will not announce again."""

    def uses(self, name: ProcessId) -> bool:
        """Return whether either end of the session may mention `name` without first announcing its incarnation."""
        return name in self.told or name in self.aliases or name in self.heard


class OriginRuns:
    """Records, at one member, which incarnation (run) each member name without a suffix stands for.

    Beyond `ORIGIN_RUNS`, the oldest names are forgotten, unless they are in use: their next message would get another
    id here than elsewhere.
    """

    def __init__(self, me: ProcessId, incarnation: int, group: str, is_used: Callable[[ProcessId], bool]) -> None:
        """`is_used` returns whether a session or the protocol still relies on which incarnation a name stands for."""
        self.rosters: dict[ProcessId, RunRoster] = {}
        """For each member name, the member list in its messages' tags, which records the name's incarnation."""
        if me == member_name(me):
            self.rosters[me] = RunRoster(group, incarnation >> 2 & (1 << SUFFIX_BITS) - 1)
        self._group = group
        self._is_used = is_used
        self._others: deque[ProcessId] = deque()
        """The other members' names with a recorded incarnation, in the order in which they may be forgotten."""

    def to_tell(self, origins: Iterable[ProcessId], session: SessionOrigins) -> dict[ProcessId, int]:
        """Return the incarnations of `origins` to announce to the peer of `session`, and mark them as announced."""
        runs = {}
        for origin in origins:
            name = member_name(origin)
            roster = self.rosters.get(name)
            if roster is not None:
                runs[name] = roster.run
            # A member name whose incarnation is still unknown is not marked as announced, so that its incarnation is
            # announced once it is known.
            if roster is not None or name != origin:
                session.told.add(origin)
        if len(session.told) > TOLD_NAMES:
            session.told.clear()
        return runs

    def learn(self, runs: Mapping[ProcessId, int], session: SessionOrigins) -> None:
        """Record the incarnations (`runs`) that a peer announces, and update the translation of its origins' names."""
        for name, theirs in runs.items():
            if name not in self.rosters:
                self._make_room()
                self.rosters[name] = RunRoster(self._group, theirs)
                self._others.append(name)
            session.heard.append(name)
            mine = self.rosters[name]
            if mine.run == theirs:
                session.aliases.pop(name, None)
            else:
                session.aliases[name] = RunRoster(self._group, theirs).unique_name(name)
                session.aliases[mine.unique_name(name)] = name

    def _make_room(self) -> None:
        for _ in range(_FORGET_TRIES):
            if len(self._others) < ORIGIN_RUNS:
                return
            name = self._others.popleft()
            if self._is_used(name):
                self._others.append(name)
            else:
                del self.rosters[name]


def origins_in(message: Any) -> Iterable[ProcessId]:
    """Return the senders that a protocol message mentions. A `Past` message mentions only those of its `State`."""
    counted = [origin for field in _COUNTS for origin, _ in getattr(message, field, ())]
    return (message.origin, *counted) if hasattr(message, "origin") else counted


def renamed(message: Any, aliases: Mapping[ProcessId, ProcessId]) -> WireMessage:
    """Return a broadcast protocol's message with each origin's name replaced by its alias, if it has one."""
    changes: dict[str, object] = {}
    for field in message.__struct_fields__:
        value = getattr(message, field)
        if field == "origin":
            changes[field] = aliases.get(value, value)
        elif field in _COUNTS:
            changes[field] = tuple((aliases.get(origin, origin), count) for origin, count in value)
        elif field == "message":
            changes[field] = replace(value, origin=aliases.get(value.origin, value.origin))
    result: WireMessage = replace(message, **changes)
    return result
