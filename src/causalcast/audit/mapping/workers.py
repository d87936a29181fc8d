"""The lines of Celery, RQ, Dramatiq and Sidekiq, for their presets.

A line is split into the worker's prefix and its message, and the preset's patterns must match from the message's
start. So what a job prints, or has among its arguments, is never taken for an event. `WorkerLines.settle` then corrects
the lines whose meaning depends on their neighbours.

What the presets can and cannot tell:

* The four workers do not log publications. If your application does, add a pattern for `published`.
* Celery does not log an ETA or a countdown, so set a `grace` that covers the longest wait. Without one, an unfinished
  task is undecided while its worker runs on, and lost once that worker stops, restarts or loses a process. If the log
  lacks the worker's `ready.` line, the task is also lost where another of its name has run from start to end.
* A worker that has stopped finishing jobs makes the logs inconclusive, from four open jobs on. Tasks of Celery do not
  count there if no task of their name has run, since they may all be waiting for an ETA.
* A retry of Celery or Dramatiq can be lost once the longest logged delay has passed.
* A note names the jobs that end without a start. If most jobs do, the logs are inconclusive.
* Nested spans, and the lines of one retry of RQ or Dramatiq, are related across a rotation if they are within 200 lines
  of it. They are not related across the rotations in a DataFrame, or the steps of `watch`.
* If consumers have only `receive` spans with links, add `received = "receive start"` and `acknowledged = "receive end"`
  to `[events]`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from causalcast.audit.mapping.patterns import EVENT, SEARCHED, TIME, TIMESTAMP, LinePattern, with_plain_spaces
from causalcast.audit.mapping.presets import BARE_STARTS, DESCRIBED_STARTS
from causalcast.audit.mapping.records import without_colours

_PREFIXES: Final = {
    "celery": re.compile(r"\[[^\]]*: [A-Z]+/[^\]]*\] "),
    "rq": re.compile(r".{0,100}?\bWorker \S+: |(?:\S+[ T])?\d\d:\d\d:\d\d\S* "),
    "dramatiq": re.compile(r"\[[^\]]*\] \[PID \d+\] \[[^\]]*\] \[[^\]]*\] \[[A-Z]+\] "),
    "sidekiq": re.compile(r".{0,100}?\bpid=\d+ tid=.*?: "),
}
WORKERS: Final = frozenset(_PREFIXES)
_WITH_ANY_FORMAT: Final = ("celery", "dramatiq")
"""The workers whose messages are plain enough to be looked for behind a prefix of the user's own."""
_OF_SIDEKIQ: Final = re.compile(r"\b(jid|class|elapsed)=((?<=jid=).+?(?= \S+=|(?: [A-Z]+)?: $)|\w+(?:::\w+)*)")
_SIDEKIQ_FIELDS: Final = {"jid": "id", "class": "topic", "elapsed": "elapsed"}
_TAIL: Final = 512
"""Characters at the end of a long line that are kept, since the id follows the arguments."""
_ABOUT_A_JOB: Final = re.compile(
    r"""Task \S+\[|jid=|Worker \S+: |message '|"(log|MESSAGE|_source|textPayload|line)":"""
)
FRESH_START: Final = "$fresh_start"
"""The field of a line by which Celery's worker has started, or has lost a process of its pool."""
_FRESH_START: Final = re.compile(r"\S@\S+ ready\.\s*$|Task handler raised error: WorkerLostError")
LAST_LINE: Final = "$last_line"
"""The field of the worker's last line among some, which shows that its log has gone on until then."""
IN_OTHER_FILE: Final = "$in_other_file"
"""The field of a line that only helps to settle its neighbours, since another span counts that line."""
MOST_OPEN_JOBS: Final = 100_000
"""The most jobs of one span of which only the start or only the end is remembered."""
UNKNOWN_DELAY: Final = 10.0**9
"""The seconds for which a retry may wait if its line does not say."""


@dataclass(slots=True)
class JobTally:
    """What one span of a worker's log shows beside its events."""

    halves: dict[str, str] = field(default_factory=dict)
    """The jobs with only a start or only an end, and the event of that half."""
    longest_delay: float | None = None
    """The most seconds for which a retry was put off, where the worker logs its delays."""
    names: dict[str, bool] = field(default_factory=dict)
    """The names of Celery's tasks, and whether any task of that name has both its start and its end."""
    fresh_starts: dict[str, int] = field(default_factory=dict)
    """The time of each worker's last line with `FRESH_START`, in nanoseconds."""
    last_lines: dict[str, int] = field(default_factory=dict)
    """The same for `LAST_LINE`."""
    has_eta: dict[str, bool] = field(default_factory=dict)
    """The names of Celery's tasks, and whether the last receipt shows an ETA, as it does before Celery 5."""


class TaskHolder(NamedTuple):
    """A worker that may still hold the tasks of one name that it received within a period, given in nanoseconds.

    Celery logs a task with an ETA or a countdown as received at once, and does not log when it is due.
    """

    process: str
    name: str
    since: int
    until: int


def may_be_about_a_job(text: str) -> bool:
    """Return whether a line that cannot be parsed may be the worker's, and not something that a job has printed."""
    return _ABOUT_A_JOB.search(with_plain_spaces(text)) is not None


class WorkerLines:
    """Reads the lines of one span of a worker's log with the `patterns` of its preset, beside the user's `own`."""

    def __init__(self, preset: str, patterns: Sequence[LinePattern], own: Sequence[LinePattern]) -> None:
        self.tally = JobTally()
        self._preset = preset
        self._prefix = _PREFIXES[preset]
        self._expressions = {pattern.text: pattern.expression for pattern in patterns if pattern.expression}
        self._event_of = {pattern.text: pattern.event for pattern in patterns}
        self._halves_of_user = {each.text: each.event for each in own if each.event in ("received", "acknowledged")}
        self._being_retried: set[str] = set()
        self._logs_elapsed = False
        self._start_forms: set[tuple[str, bool]] = set()
        """Each queue of RQ on which a job has run from start to end, and whether its start was of `BARE_STARTS`."""

    def fields_of(self, line: str) -> dict[str, str]:
        """Return the fields of a line without colour codes, with `EVENT` if the line is one."""
        if len(line) > SEARCHED:
            line = line[: SEARCHED - _TAIL] + line[-_TAIL:]
        line = with_plain_spaces(line)
        prefix = self._prefix.match(line)
        if prefix is None and self._preset not in _WITH_ANY_FORMAT:
            return {}
        for text, expression in self._expressions.items():  # noqa: B007 - the text is used after the loop
            if found := expression.match(line, prefix.end()) if prefix else expression.search(line):
                break
        else:
            if self._preset == "celery" and _FRESH_START.search(line):
                return {FRESH_START: line, **_time_in(line)}
            return {}
        before = line[: found.start()]
        if before.endswith(".DQ)] [DEBUG] "):  # Dramatiq keeps a message in this queue only until its delay is over
            return {}
        fields = {name: value for name, value in found.groupdict().items() if value}
        if self._preset == "sidekiq":
            fields |= {_SIDEKIQ_FIELDS[key]: value for key, value in _OF_SIDEKIQ.findall(before)}
        return {**fields, **_time_in(before), EVENT: text} if "id" in fields else {}

    def mark_last_line(self, lines: Sequence[str], found: Sequence[dict[str, str]]) -> None:
        """Add `LAST_LINE` and its time to the fields that were `found` in the last line with the worker's prefix."""
        for line, fields in zip(reversed(lines), reversed(found), strict=True):
            if prefix := self._prefix.match(with_plain_spaces(without_colours(line[:SEARCHED]))):
                fields.update(_time_in(prefix[0]) | fields | {LAST_LINE: prefix[0]})
                return

    def settle(self, records: Sequence[dict[str, Any]]) -> None:
        """Take `EVENT` from the records that only seem to start or end a job. They must come from the oldest on."""
        if self._preset == "rq":
            self._drop_false_starts(records)
        self._logs_elapsed |= self._preset == "sidekiq" and any("elapsed" in record for record in records)
        failures: dict[str, dict[str, Any]] = {}
        for record in records:
            if (event := self._event_of.get(record.get(EVENT, ""))) is None:
                if (half := self._halves_of_user.get(record.get(EVENT, ""))) and isinstance(record.get("id"), str):
                    self._pair(record, half)
                continue
            job = record["id"]
            if self._logs_elapsed and event in ("acknowledged", "retried") and "elapsed" not in record:
                del record[EVENT]  # the job itself has logged "done" or "fail"
            elif event == "retried":
                self._note_delay(record)
                if (failure := failures.pop(job, None)) is not None and self._preset == "rq":
                    del failure[EVENT]  # RQ logs every exception alike, and then the retry
                elif self._preset in ("rq", "dramatiq"):
                    self._being_retried.add(job)
            elif job in self._being_retried and self._ends_a_retried_attempt(event):
                self._being_retried.remove(job)
                del record[EVENT]
            elif event == "dead_lettered":
                failures[job] = record
            else:
                self._note_half(record, event)
                failures.pop(job, None)
                if self._preset == "rq":
                    self._being_retried.discard(job)

    def _note_half(self, record: dict[str, Any], event: str) -> None:
        """Add the start or the success of a job to the tally."""
        is_whole = self._pair(record, event)
        if self._preset == "celery":
            name = record["topic"]
            self.tally.names[name] = self.tally.names.get(name) or is_whole
            if event == "received":
                self.tally.has_eta[name] = "eta" in record

    def _drop_false_starts(self, records: Sequence[dict[str, Any]]) -> None:
        """Keep a line such as `mail: sent a file (1.5 MB)` only if jobs on a queue `mail` start in that form."""
        events = [(self._event_of.get(record.get(EVENT, "")), record) for record in records]
        ended = {(record["topic"], record["id"]) for event, record in events if event == "acknowledged"}
        starts = [(each, (each["topic"], each[EVENT] in BARE_STARTS)) for event, each in events if event == "received"]
        self._start_forms.update(form for record, form in starts if (record["topic"], record["id"]) in ended)
        for record, form in starts:
            if record[EVENT] in (DESCRIBED_STARTS[-1], BARE_STARTS[-1]) and form not in self._start_forms:
                del record[EVENT]

    def _ends_a_retried_attempt(self, event: str) -> bool:
        """Dramatiq acknowledges an attempt after it has published the retry. RQ does so with a job that repeats."""
        return event == "acknowledged" or (event == "dead_lettered" and self._preset == "rq")

    def _note_delay(self, record: dict[str, Any]) -> None:
        if self._preset not in _WITH_ANY_FORMAT:
            return
        seconds = UNKNOWN_DELAY
        if "delay" in record:
            seconds = float(record["delay"]) / (1000 if self._preset == "dramatiq" else 1)
        self.tally.longest_delay = max(self.tally.longest_delay or 0, min(seconds, UNKNOWN_DELAY))

    def _pair(self, record: dict[str, Any], event: str) -> bool:
        """Remember the start or the end of a job. Return whether its other half came before."""
        if IN_OTHER_FILE in record:
            return False
        job = record["id"]
        halves = self.tally.halves
        if halves.get(job, event) != event:
            del halves[job]
            return True
        if len(halves) < MOST_OPEN_JOBS:
            halves[job] = event
        return False


def _time_in(text: str) -> dict[str, str]:
    found = TIMESTAMP.search(text)
    return {TIME: found[0]} if found else {}
