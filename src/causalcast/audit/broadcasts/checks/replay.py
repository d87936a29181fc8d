"""The replay stage: judges logs against the clock.

`screening` first clears the sections without any fault, for many processes and topics at once. Only the other sections
go through all checks, one `ProcessView` at a time.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property

import numpy as np

from causalcast.audit.arrays import Bools, Ints, keys_of, range_members
from causalcast.audit.broadcasts.causality.clock import Clock
from causalcast.audit.broadcasts.checks.across_topics import AcrossView
from causalcast.audit.broadcasts.checks.entitlement import entitle
from causalcast.audit.broadcasts.checks.excuses import account
from causalcast.audit.broadcasts.checks.integrity import check_payloads, locate_deliveries
from causalcast.audit.broadcasts.checks.order import check_order, check_undelivered
from causalcast.audit.broadcasts.checks.screening import Chosen, screen
from causalcast.audit.broadcasts.checks.stability import check_stability
from causalcast.audit.broadcasts.checks.tags import check_tags
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.checks.violations import KINDS, ProcessViolations, Violations
from causalcast.audit.broadcasts.logs.indices import Bodies, LogBody
from causalcast.audit.broadcasts.logs.membership import Attendance
from causalcast.audit.broadcasts.measures.sums import Measures
from causalcast.audit.events import SUBSCRIBE, UNSUBSCRIBE


@dataclass(frozen=True, slots=True)
class Replays:
    """The result of replaying some logs: the violations of the processes that have any, and the measures of all."""

    found: list[ProcessViolations]
    sums: Measures


def replay_logs(bodies: Bodies, clock: Clock, inspect: Callable[[ProcessView], None] | None = None) -> Replays:
    """Judge logs in every topic of the clock. `inspect` is called with each process in each topic once it is judged."""
    return _Replaying(bodies, clock, inspect).run()


class _Replaying:
    """One call of `replay_logs`."""

    def __init__(self, bodies: Bodies, clock: Clock, inspect: Callable[[ProcessView], None] | None) -> None:
        self.bodies = bodies
        self.chosen = np.arange(len(bodies.processes))
        self.clock = clock
        self.inspect = inspect
        self.sums = Measures()
        self._delivered: Ints | None = None
        """The merged index of each delivery's message, in the order across topics. It is computed on first use."""

    def run(self) -> Replays:
        """Screen all sections, and run the full checks on the others and on the topics in which a log is silent."""
        bodies = self.bodies
        if bodies.links is not None:
            self.sums.timeline.add_links(self.clock.grid, bodies.links)
        sections = np.arange(bodies.topic.size)
        log = np.repeat(self.chosen, np.diff(bodies.sections))
        clean = np.zeros(sections.size, dtype=bool) if self.inspect else self._screen(sections, log)
        closer: dict[int, set[str]] = {log_index: set() for log_index in self.chosen.tolist() if self.clock.across}
        for log_index, code in zip(log[~clean].tolist(), bodies.topic[sections[~clean]].tolist(), strict=True):
            closer.setdefault(log_index, set()).add(self._names[code])
        for log_index, topic in self._silent(log, bodies.topic[sections]):
            closer.setdefault(log_index, set()).add(topic)
        found = (self._closely(bodies.log(log_index), sorted(topics)) for log_index, topics in sorted(closer.items()))
        return Replays([replay for replay in found if replay.violations], self.sums)

    @cached_property
    def _names(self) -> list[str]:
        """The names of topics by their codes. The last entry, for the code -1, is the topic without a name."""
        return [*self.bodies.names, ""]

    def _screen(self, sections: Ints, log: Ints) -> Bools:
        """Return which sections need no closer look."""
        bodies = self.bodies
        clean = np.zeros(sections.size, dtype=bool)
        quiet = (np.diff(bodies.tag_starts) == 0) & (np.diff(bodies.stable_starts) == 0)
        for flat in self.clock.flat:
            numbers = np.array([flat.number.get(name, -1) for name in self._names], dtype=np.int64)
            topic = numbers[bodies.topic[sections]]
            fit = (topic >= 0) & quiet[sections]
            fit[fit] = ~flat.stability[topic[fit]]
            if not fit.any():
                continue
            chosen = Chosen(sections[fit], log[fit], topic[fit])
            right = screen(bodies, flat, chosen, self.sums, self.clock.grid)
            clean[np.flatnonzero(fit)[right]] = True
            whole = chosen.part(right)
            delivered = np.diff(bodies.starts)[whole.sections]
            self.sums.entitlements.add_complete(bodies.processes, whole.log, flat.topics, whole.topic, delivered)
        return clean

    def _silent(self, log: Ints, topic: Ints) -> Iterator[tuple[int, str]]:
        """Yield each log and topic such that the process may have been a member, but logged nothing in the topic."""
        marks = self.bodies.marks
        clock = self.clock

        @cache
        def spoken(log_index: int) -> Container[str]:
            return self.bodies.log(log_index).topics.sections

        if not clock.subscriptions.used:
            number = np.bincount(log, minlength=len(self.bodies.processes))
            for log_index in self.chosen[number[self.chosen] < len(clock.topics)].tolist():
                yield from ((log_index, name) for name in clock.topics if name not in spoken(log_index))
            return
        sizes = marks.starts[self.chosen + 1] - marks.starts[self.chosen]
        at = range_members(marks.starts[self.chosen], sizes)
        who = np.repeat(self.chosen, sizes)
        told = (marks.event[at] == SUBSCRIBE) | (marks.event[at] == UNSUBSCRIBE)
        who = who[told]
        about = marks.topic[at[told]]
        both = keys_of(np.concatenate((who, log)), np.concatenate((about, topic)))
        for i in np.flatnonzero(~np.isin(both[: who.size], both[who.size :])).tolist():
            for name in clock.subscriptions.topics_of(self._names[about[i]]):
                if name in clock.topics and name not in spoken(int(who[i])):
                    yield int(who[i]), name
        if "" in clock.topics and not clock.subscriptions.to_group:
            yield from ((log_index, "") for log_index in self.chosen.tolist() if "" not in spoken(log_index))

    def _closely(self, body: LogBody, topics: Sequence[str]) -> ProcessViolations:
        """Judge one process in some topics, one after the other."""
        clock = self.clock
        result = ProcessViolations(body.process, body.names)
        marks = self.bodies.marks.of(body.log_index)
        attendance = Attendance(body.process, marks, clock.subscriptions)
        across = self._across(body.log_index)
        for name in topics:
            topic = clock.topics[name]
            view = ProcessView(body, attendance, clock, topic, body.topics.get(name), result, self.sums, across)
            _replay_topic(view)
            if self.inspect is not None:
                self.inspect(view)
        if across is not None:
            across.check(result)
        return result

    def _across(self, log_index: int) -> AcrossView | None:
        if self.clock.across is None:
            return None
        if self._delivered is None:
            self._delivered = self.clock.across.numbering.delivered(self.bodies)
        rows = slice(*self.bodies.starts[self.bodies.sections[log_index : log_index + 2]])
        return AcrossView(self.clock.across, self._delivered[rows], self.bodies.seq[rows])


def _replay_topic(view: ProcessView) -> None:
    """Run all checks on one process in one topic. The order matters: each check reads what earlier ones set."""
    before = len(view.result.violations)
    if view.log is not None:
        locate_deliveries(view, view.log)
    if view.position.size and int(view.position.max()) < 2**31:
        view.position = view.position.astype(np.int32)
    entitle(view)
    account(view)
    if view.across is not None:
        view.across.lacks(view.topic.topic, view.owed & (view.position == 0))
    check_order(view, view.position, stable=False)
    check_undelivered(view)
    if view.log is not None:
        check_payloads(view, view.log)
        check_tags(view, view.log)
    if view.topic.stability:
        check_stability(view)
    if origins := [view.topic.origin_index[name] for name in view.clock.ambiguous if name in view.topic.origin_index]:
        found = view.result.violations
        found[before:] = filter(len, (_unambiguous(view, part, origins) for part in found[before:]))


def _unambiguous(view: ProcessView, part: Violations, origins: list[int]) -> Violations:
    """Drop the violations that would be none if an identifier of one of the `origins` stood for two messages."""
    if KINDS[part.kind] not in ("duplicate", "altered", "causal-order", "stable-order") or part.origin is not None:
        return part
    keep = ~np.isin(view.topic.owner[part.message], origins)
    return replace(part, **{name: getattr(part, name)[keep] for name in ("message", "cause", "at", "cause_at", "root")})
