"""These rules decide when a process was a member, and which messages it therefore had to deliver.

Logs determine membership only up to happens-before, so a delivery is required only if every execution with these logs
requires it. For each topic, a process has *intervals* of membership in its own log. An interval begins at the start of
the log or at a `join`, and also needs a `subscribe` once any process in the trace subscribes. It ends at a `leave`,
`unsubscribe` or `evict`, or with the log. In an interval, the process must deliver message `m` of origin `o` if both of
these conditions hold:

*It had joined.* The interval reaches back to the start of the log. Or the process's first broadcast in the interval is
in the past of `m`, so that the join happened before `m`. Or the process delivered an earlier message of `o` in the
interval, because a sender that has reached a member keeps that member in its view.

*It had not left yet.* The interval is still open when the log ends, and the process neither crashed nor was evicted. Or
`m` is in the past of a message that the process delivered or broadcast in the interval, and, for an evicted process,
`m` does not come after the eviction.

Where the logs cannot show both conditions, the process is excused, so a correct system never fails because a process
joined late. A process that never appears to join or leave was a member from start to end.

The user's `AuditRules` extend these rules. With a grace time, the clock can also show either condition. With
`members_throughout`, each process has one interval from start to end, in every topic that it ever uses.

A process has crashed if its last `crash` row has no later `recover`, or if the user says so. A message of a crashed or
evicted sender is required only if some other process delivered it. After a crash without an eviction, `unstable` is not
judged. A process that joins late may have received messages in a state transfer, which no log shows, so tags and
stability reports that such a transfer would explain are excused.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.audit.broadcasts.logs.subscriptions import TopicSubscriptions
from causalcast.audit.events import CRASH, EVICT, JOIN, LEAVE, NO_VALUE, RECOVER, SUBSCRIBE, UNSUBSCRIBE
from causalcast.trace.schema import GAP

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.logs.indices import LogIndex, MembershipMark

FOREVER: Final = 2**62


@dataclass(frozen=True, slots=True)
class Interval:
    """A period of membership between two rows of the process's own log. Row 0 is its start, `FOREVER` its end."""

    start: int
    end: int
    start_ns: int = NO_VALUE
    end_ns: int = NO_VALUE
    joined_ns: int = NO_VALUE
    """The time of the last `join` up to the start. `start_ns` and `end_ns` are those of the two rows."""
    evicted: bool = False
    """Whether the interval ends with a row in which the process logs its own eviction."""
    left: bool = False
    """Whether the interval ends with a graceful leave. The rows that report a gap are no such leave."""


class LoggedEviction(NamedTuple):
    """A row that evicts another process."""

    evictor: str
    seq: int
    time: int


@dataclass(frozen=True, slots=True)
class LoggedProcess:
    """What the whole trace says of one process.

    `evictions` are the rows, in others' logs, that evict it. `holes` is true when rows of its log are missing or
    contradict each other, so that an absent row proves nothing. `returned` is true when it joins after its first row,
    so that an eviction may be of an earlier membership.
    """

    process: str
    logged: bool
    crashed: bool
    evictions: tuple[LoggedEviction, ...]
    holes: bool
    joined_late: bool
    left: bool
    returned: bool

    @property
    def correct(self) -> bool:
        """Whether the process has a log, and neither crashed nor was evicted."""
        return self.logged and not self.crashed and not self.evictions

    @property
    def fate(self) -> str:
        """What became of the process, in the report's word."""
        if not self.logged:
            return "absent"
        if self.crashed:
            return "crashed"
        if self.evictions:
            return "evicted"
        if self.left:
            return "left"
        return "joined late" if self.joined_late else "member"


def find_members(
    logs: Sequence[LogIndex], crashed: Collection[str], incomplete: Collection[str]
) -> dict[str, LoggedProcess]:
    """Return what the trace says of each process with a log.

    `crashed` are the processes that the user names. `incomplete` are those that may have lost rows to the quarantine.
    """
    fallen = set(crashed)
    evictions: dict[str, list[LoggedEviction]] = {}
    turns = [log.turns for log in logs]
    for log, marks in zip(logs, turns, strict=True):
        fallen |= _crashed(log.process, marks)
        for mark in marks:
            if mark.peer is None or mark.peer == log.process:
                continue
            if mark.event == EVICT:
                evictions.setdefault(mark.peer, []).append(LoggedEviction(log.process, mark.seq, mark.time))
            elif mark.event == CRASH:
                fallen.add(mark.peer)
    return {
        log.process: LoggedProcess(
            process=log.process,
            logged=True,
            crashed=log.process in fallen,
            evictions=tuple(evictions.get(log.process, ())),
            holes=bool(log.missing or log.conflicts) or log.process in incomplete,
            joined_late=_first(marks, JOIN, LEAVE) == JOIN,
            left=_last(marks, JOIN, LEAVE) == LEAVE,
            returned=any(mark.event == JOIN and mark.seq > 1 for mark in marks),
        )
        for log, marks in zip(logs, turns, strict=True)
    }


def _crashed(process: str, turns: Sequence[MembershipMark]) -> set[str]:
    """Return the process in a set if its log has a crash and no later recovery, and else an empty set."""
    own = [m for m in turns if m.event in (CRASH, RECOVER) and (m.peer is None or m.peer == process)]
    crashes = [m.seq for m in own if m.event == CRASH]
    recoveries = [m.seq for m in own if m.event == RECOVER]
    return {process} if crashes and max(crashes) >= max(recoveries, default=0) else set()


def _first(marks: Sequence[MembershipMark], *events: int) -> int | None:
    return next((m.event for m in marks if m.event in events), None)


def _last(marks: Sequence[MembershipMark], *events: int) -> int | None:
    return next((m.event for m in reversed(marks) if m.event in events), None)


class Attendance:
    """The periods in which one process was a member of each topic, from the membership events of its log."""

    def __init__(self, process: str, marks: Sequence[MembershipMark], subscriptions: TopicSubscriptions) -> None:
        self._process = process
        self._subscriptions = subscriptions
        self._general = [mark for mark in marks if mark.event not in (SUBSCRIBE, UNSUBSCRIBE)]
        self._topics: dict[str, list[MembershipMark]] = {}
        self._shared: set[str] = set()
        for mark in marks:
            if mark.event in (SUBSCRIBE, UNSUBSCRIBE):
                for topic in subscriptions.topics_of(mark.topic or ""):
                    if subscriptions.is_shared(mark.topic or ""):
                        self._shared.add(topic)
                    else:
                        self._topics.setdefault(topic, []).append(mark)
        self._opening = 0
        """The number of `subscribe` rows with which the log begins."""
        for row, mark in enumerate(marks, start=1):
            if mark.event != SUBSCRIBE or mark.seq not in (0, row):
                break
            self._opening = row

    def shares(self, topic: str) -> bool:
        """Return whether the process subscribes to a topic, and only by shared subscriptions."""
        return topic in self._shared and topic not in self._topics

    def arrivals(self, topic: str) -> tuple[int, ...]:
        """Return the rows at which the process may have been given a state that its log does not show.

        That is every `join`, and every `subscribe` to the topic but those that its log begins with.
        """
        joins = [mark.seq for mark in self._general if mark.event == JOIN]
        joins.extend(
            mark.seq for mark in self._topics.get(topic, ()) if mark.event == SUBSCRIBE and mark.seq > self._opening
        )
        return tuple(sorted(joins))

    def intervals(self, topic: str, first_delivery: MembershipMark | None, *, throughout: bool) -> list[Interval]:
        """Return the intervals in which the process was a member of the topic, in order.

        `first_delivery` is of another's message. It stands for a `subscribe` that the log lacks, and lasts until the
        first `unsubscribe`.
        """
        if self.shares(topic):
            return []
        told = self._topics.get(topic, [])
        needed = self._subscriptions.needed_for(topic)
        if throughout:
            return [Interval(0, FOREVER)] if told or first_delivery or not needed else []
        unlogged = not told or told[0].event == UNSUBSCRIBE
        delivered_before_any_row = first_delivery and (not told or first_delivery.seq < told[0].seq)
        delivery_implies_subscription = needed and unlogged and delivered_before_any_row
        if not delivery_implies_subscription:
            first_delivery = None
        marks = sorted([*self._general, *told, *filter(None, [first_delivery])], key=lambda mark: mark.seq)
        joined = _first(marks, JOIN, LEAVE) != JOIN
        joined_ns = NO_VALUE
        # The names and patterns that it is subscribed to; `None` stands for a subscription without a row.
        names: set[str | None] = set() if needed else {None}
        begun = Interval(0, FOREVER) if joined and names else None
        found: list[Interval] = []
        for mark in marks:
            ends_membership = mark.event == LEAVE or (mark.event == EVICT and mark.peer == self._process)
            if mark.event == JOIN:
                joined = True
                joined_ns = mark.time
            elif ends_membership:
                joined = False
            elif mark.event == SUBSCRIBE:
                names.add(None if mark is first_delivery else mark.topic or "")
            elif mark.event == UNSUBSCRIBE:
                names -= {None, mark.topic or ""}
            is_member = joined and bool(names)
            if is_member and begun is None:
                begun = Interval(mark.seq, FOREVER, start_ns=mark.time, joined_ns=joined_ns)
            elif not is_member and begun is not None:
                left = mark.event == LEAVE and mark.peer != GAP
                found.append(replace(begun, end=mark.seq, end_ns=mark.time, evicted=mark.event == EVICT, left=left))
                begun = None
        return found if begun is None else [*found, begun]
