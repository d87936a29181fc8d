"""Tracks members that vanished without a graceful shutdown, so that a lone member can tell that it is not the last.

No member of an overlay lists the group. But when a part of the group is partitioned, or the rest is killed, some member
of that part loses a neighbour. It passes the neighbour's name on when it leaves, so the last member of the partition
knows that name too.

A member forgets a name after `MISSED_S`, but only while it has a neighbour and reaches all seeds. Otherwise it may be
its own partition that is isolated. So a dead seed stays missing.
"""

import time
from collections import deque
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols import WireMessage
from causalcast.runtime.limits import MISSED_S

MISSING_NAMES: Final = 16
"""The most vanished (unreachable, not shut down) members to remember. Even one is enough to refuse a leave."""


class MissingReport(WireMessage, frozen=True, array_like=True, gc=False, tag=210):
    """A leaving or closing member's list of the members that it cannot reach."""

    names: tuple[str, ...]
    details: tuple[tuple[int, bool], ...]
    """For each vanished member, the seconds since it became unreachable, and whether its link has failed."""
    left: list[str]
    """The members that have lately announced their shutdown to the sender, but perhaps not to the receiver."""


class _Disappearance(NamedTuple):
    since: float
    has_failed: bool
    has_answered: bool = False
    """Whether the member has completed a handshake since it was last found to be unreachable."""


class MissingMembers:
    """The members that vanished without a graceful shutdown, as seen here or as reported by leaving neighbours."""

    def __init__(self) -> None:
        self._entries: dict[ProcessId, _Disappearance] = {}
        self._left_at: dict[ProcessId, float] = {}
        """The latest `MISSING_NAMES` members that have announced their shutdown here, and when."""
        self._reporters: deque[ProcessId] = deque(maxlen=MISSING_NAMES)

    def __iter__(self) -> Iterator[ProcessId]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def seconds(self, name: ProcessId) -> float:
        """Return the seconds since the member `name` vanished without a graceful shutdown, or 0 if it has not."""
        return time.monotonic() - self._entries[name].since if name in self._entries else 0.0

    def is_going(self, name: ProcessId) -> bool:
        """Return whether `name` has lately sent the report with which a member begins to leave or close."""
        return name in self._reporters

    def add(self, name: ProcessId, *, has_failed: bool, age_s: float = 0) -> None:
        """Record that the member `name` has vanished: its link has failed, or its answer to a probe is late."""
        entries = self._entries
        if name not in entries or (has_failed and not entries[name].has_failed):
            entries[name] = _Disappearance(time.monotonic() - age_s, has_failed)
        else:
            entries[name] = entries[name]._replace(has_answered=False)
        if len(entries) > MISSING_NAMES:
            del entries[min(entries, key=entries.__getitem__)]

    def heard_from(self, identity: ProcessId) -> None:
        """Stop counting any incarnation of `identity` as vanished, since it has connected or shut down gracefully."""
        self._left_at.pop(identity, None)
        name = member_name(identity)
        self._entries = {each: entry for each, entry in self._entries.items() if member_name(each) != name}

    def answered(self, identity: ProcessId, *, is_alone: bool) -> None:
        """Note that `identity` is running. If this member `is_alone`, `identity` stays missing until they are linked.

        An answer proves only that the other member runs. Without a session it gets none of this member's messages.
        """
        entry = self._entries.get(identity)
        self.heard_from(identity)
        if is_alone and entry is not None:
            self._entries[identity] = entry._replace(has_answered=True)

    def linked(self, neighbours: Collection[ProcessId]) -> None:
        """Stop counting as vanished the `neighbours` with a new handshake. An older session may be silently dead."""
        for name in [name for name, entry in self._entries.items() if entry.has_answered and name in neighbours]:
            self.heard_from(name)

    def left(self, identity: ProcessId) -> None:
        """Note that `identity` has shut down gracefully. Reports that it has vanished are ignored for `MISSED_S`."""
        self.heard_from(identity)
        self._left_at[identity] = time.monotonic()
        if len(self._left_at) > MISSING_NAMES:
            del self._left_at[next(iter(self._left_at))]

    def _recent_leavers(self) -> list[ProcessId]:
        return [name for name, at in self._left_at.items() if time.monotonic() - at < MISSED_S]

    def port_closed(self, name: ProcessId) -> None:
        """Handle a refused connection to `name`: unmark it as missing, if it was only late with an answer.

        That member may have left since, and announced its leave to other members.
        """
        if name in self._entries and not self._entries[name].has_failed:
            del self._entries[name]

    def expire(self) -> None:
        """Forget the members that have been unreachable for `MISSED_S`, which are presumed dead."""
        now = time.monotonic()
        self._entries = {name: entry for name, entry in self._entries.items() if now - entry.since < MISSED_S}

    def report(self) -> MissingReport:
        """Return the message that tells a neighbour which members have vanished and which have lately left."""
        now = time.monotonic()
        details = tuple((round(now - entry.since), entry.has_failed) for entry in self._entries.values())
        return MissingReport(tuple(self._entries), details, self._recent_leavers())

    def inherit(self, report: MissingReport, leaver: ProcessId, me: ProcessId) -> None:
        """Adopt the `leaver`'s list of vanished members, except this member (`me`) and members known to have left."""
        self._reporters.append(leaver)
        for name, (age_s, has_failed) in zip(report.names, report.details, strict=False):
            self.add(name, has_failed=has_failed, age_s=age_s)
        for name in (*report.left, *self._recent_leavers()):
            self._entries.pop(name, None)
        self.heard_from(me)
