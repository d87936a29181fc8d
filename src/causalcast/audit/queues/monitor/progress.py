"""How far each process's log has come, and so up to which time the monitor may conclude that a line is absent.

A group's *frontier* is the least time that the logs of its consumers have reached. No other log moves it forward.

1. A log that has had no line for `silence` is *retired*: its pod has probably gone, and it is no longer waited for. If
   all logs of a group are retired, the frontier is the furthest of them, so a group that has stopped stands still.
2. A partition of Kafka that gave records in this step may have more, of pods that are not known yet. It holds every
   frontier back at the time that it has reached. Spark reads at least one record of every partition that is not at its
   end offset, so a partition that gave none is at its end, and holds nothing back. A file that one step did not read
   to its end counts as such a partition.
3. In the backlog that a topic has when the monitor begins, silence counts from a log's last line, once its partition
   is at its end. So a replay need not wait for pods that were replaced long ago.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from causalcast.audit.mapping.envelopes.notices import MOST_NOTICES, is_unit_of
from causalcast.audit.queues.checks import MICROS
from causalcast.audit.queues.monitor.arrivals import Arrival, Case, DroppedStretch, notice
from causalcast.audit.queues.monitor.terms import MonitorTerms

LONGEST_STEP: Final = 60 * MICROS
"""The most time between two steps that counts as silence. In a longer pause, it was the monitor that did not run."""
MOST_RETIRED: Final = 100
"""The most retired logs of one group that are remembered, the furthest first."""
MANY_SHAPELESS: Final = 10_000
"""So many lines in a row without an event show at once that the mapping does not fit."""


class LogReach(msgspec.Struct):
    """The log of one process in one role. `heard` is the value of `LogProgress.watched` at its last line."""

    reached: int
    heard: int
    backlog_of: str | None
    """The partition of the last line, if that line was in the backlog of rule 3."""
    is_retired: bool = False
    was_reported: bool = False


class LogProgress(msgspec.Struct):
    """The positions of all logs. Every bucket has its own copy, and all copies get the same news."""

    logs: dict[tuple[str | None, str], LogReach] = {}
    """By group, or `None` for a publisher, and by process."""
    began: dict[str, int] = {}
    """The time of each group's first line."""
    now: int = 0
    watched: int = 0
    """The wall-clock time for which the monitor has run."""
    held_at: int | None = None
    """The least time that the partitions of rule 2 have reached."""
    has_caught_up: bool = False
    last_event: int = 0
    """The value of `watched` when a line last was an event."""
    shapeless: int = 0
    """The lines since then in which the mapping found nothing, or -1 once that was reported."""
    dropped: list[tuple[int, int]] = []
    """The first and the last time of each stretch of which a collector has dropped lines. Old ones count as one."""

    def advance(self, arrivals: Sequence[Arrival], now: int, terms: MonitorTerms) -> list[Case]:
        """Take in the news of one step. Return the cases `dropped`, `silent` and `misfit` that are new."""
        of_collectors = [self._add_dropped(stretch, terms) for arrival in arrivals for stretch in arrival.dropped]
        self.watched += min(max(now - self.now, 0), LONGEST_STEP) if self.now else 0
        self.now = now
        partitions: dict[str, int] = {}
        moved: dict[tuple[str | None, str], LogReach] = {}
        for arrival in arrivals:
            for name, reached in arrival.partitions.items():
                partitions[name] = max(reached, partitions.get(name, 0))
            for news in arrival.news:
                key = (news.group, news.process)
                is_backlog = news.file in arrival.partitions and not self.has_caught_up
                if key not in moved or moved[key].reached < news.reached:
                    moved[key] = LogReach(news.reached, self.watched, news.file if is_backlog else None)
                if news.group is not None:
                    self.began[news.group] = min(news.first, self.began.get(news.group, news.first))
        self.logs |= moved
        self.held_at = min(partitions.values(), default=None)
        self.has_caught_up |= self.held_at is None or now - self.held_at < terms.silence
        for log in self.logs.values():
            ended_long_ago = log.backlog_of not in (None, *partitions) and now - log.reached > terms.silence
            log.is_retired |= ended_long_ago or self.watched - log.heard > terms.silence
        cases = [*of_collectors, *self._silent(terms), *self._misfit(arrivals, terms)]
        self._forget_retired()
        return cases

    def frontier(self, group: str | None) -> int:
        """Return the time up to which a group's lines have come, or the publishers' for `None`; 0 before any line."""
        logs = [log for (role, _), log in self.logs.items() if role == group]
        awaited = [log.reached for log in logs if not log.is_retired]
        reached = min(awaited) if awaited else max((log.reached for log in logs), default=0)
        return reached if self.held_at is None else min(reached, self.held_at)

    def unheard(self, group: str) -> int:
        """Return for how long no line of a group has come."""
        return self.watched - max((log.heard for (role, _), log in self.logs.items() if role == group), default=0)

    def memberships(self) -> dict[str, str]:
        """Return the group of each process that has named only one."""
        groups: dict[str, list[str]] = {}
        for group, process in self.logs:
            if group is not None:
                groups.setdefault(process, []).append(group)
        return {process: named[0] for process, named in groups.items() if len(named) == 1}

    def _add_dropped(self, stretch: DroppedStretch, terms: MonitorTerms) -> Case:
        """Note a stretch. It begins at its unit's last line before the pause, which an earlier step may have had."""
        reached = [log.reached for (_, process), log in self.logs.items() if is_unit_of(stretch.unit, process)]
        since = stretch.since or min((time for time in reached if time < stretch.until - MICROS), default=0)
        # A message that was published up to a grace earlier may have been handled in the stretch.
        self.dropped.append((max(since - terms.grace, 0), stretch.until))
        if len(self.dropped) > MOST_NOTICES:
            oldest, second, *others = sorted(self.dropped)
            self.dropped = [(oldest[0], max(oldest[1], second[1])), *others]
        reason = f"the collector has dropped lines ({stretch.notice}), so a loss at that time is undecided"
        return notice("dropped", reason, stretch.until)

    def _silent(self, terms: MonitorTerms) -> list[Case]:
        cases = []
        for (group, process), log in self.logs.items():
            if not log.was_reported and self.watched - log.heard > terms.silence:
                log.was_reported = True
                reason = (
                    f"no line of {process} has come for {terms.silence / MICROS:g} s, so it is no longer waited for"
                )
                cases.append(notice("silent", reason, log.reached, group=group, message=process))
        return cases

    def _misfit(self, arrivals: Sequence[Arrival], terms: MonitorTerms) -> list[Case]:
        if any(arrival.news for arrival in arrivals):
            self.last_event = self.watched
            self.shapeless = 0
        elif self.shapeless >= 0:
            self.shapeless += sum(arrival.shapeless for arrival in arrivals)
        has_lasted = self.shapeless > 0 and self.watched - self.last_event >= terms.quiet
        if not (has_lasted or self.shapeless >= MANY_SHAPELESS):
            return []
        reason = "lines come, but the mapping finds no event in any of them: has a field or a wording changed?"
        case = notice("misfit", reason, self.now, count=self.shapeless)
        self.shapeless = -1
        return [case]

    def _forget_retired(self) -> None:
        retired: dict[str | None, list[tuple[int, str]]] = {}
        for (group, process), log in self.logs.items():
            if log.is_retired:
                retired.setdefault(group, []).append((log.reached, process))
        for group, logs in retired.items():
            for _, process in sorted(logs)[:-MOST_RETIRED]:
                del self.logs[group, process]
