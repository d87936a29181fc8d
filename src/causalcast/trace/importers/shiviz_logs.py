"""ShiViz and GoVector logs: any regular expression with the groups `host` and `clock`.

The format is ShiViz's own: an expression that is matched over and over through the whole text, in JavaScript's
syntax, with `^` and `$` at line ends; its match may span lines. What it does not match is no event. A second
expression may split the text into executions. A log may carry both in its first two lines. Clocks are JSON objects;
their zero entries are dropped.

* `--regex` is ShiViz's JavaScript expression, with the groups `host`, `clock` and optionally `event`. A match may span
  lines, and text outside the matches is ignored. The import does not stop an expression that backtracks endlessly.
* `--delimiter '^=== (?<trace>.*) ===$'` splits executions, which are judged separately. Executions with the same name
  are joined across files, but not within one file. A ShiViz header replaces both options.
* The default format is GoVector's, with or without timestamps, and with multi-line texts below or above their clocks.
  Leading text and truncated events are rejected. Runs that were appended to a log are matched by their position, so all
  logs need the same number of runs.
* `--broadcast`, `--deliver` and `--crash` are expressions that identify these events. Without these options, only the
  clocks are judged. `--broadcast` and `--deliver` must capture the message: `--deliver 'delivered (?<message>[0-9]+)'`.
* Clocks may have TLC's escaped quotes. Zero entries are dropped.
* Lines may come in any order and in several files, up to 1 GiB a file and 1 MiB a line.
"""

import mmap
import os
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from causalcast.trace.importers.items import (
    MAX_LINE_BYTES,
    MAX_LOG_BYTES,
    MAX_TEXT,
    ClockedEvent,
    ImportUnusable,
    Item,
    Rejected,
    rejected,
    whole_clock,
)
from causalcast.trace.importers.text import open_log
from causalcast.trace.schema import TraceEvent

GOVECTOR: Final = r"(?<host>\S*) (?<clock>{.*})\n(?<event>.*)"
"""The expression of GoVector's logs. It stands for all their variants, and for logs with the text first."""
_TIMED: Final = rf"(?<timestamp>\d+) {GOVECTOR}"
_HEAD: Final = rb"^[ \t]*+(?:\d++ )?(?P<host>\S++) (?P<clock>\{.*\})[ \t]*$"
"""The line with an event's host and clock, behind a timestamp or not."""
_FIRST_TEXT: Final = rb'(?!(?:\d++ )?(?P<next>\S++) \{.*"(?P=next)\\?":).*'
"""Any line but one with a host and a clock that names it."""
_MORE_TEXT: Final = rb'(?!(?:\d++ )?\S++ \{(?:.*\}[ \t]*$|\\?"))(?!.* \{\\?"[^"\n]++":\d++[,}]).*'
"""A line that does not begin an event, even a torn one, and has no clock behind other output."""
_CLOCK_FIRST: Final = re.compile(rb"%s(?:\n(?P<event>%s(?:\n%s)*))?" % (_HEAD, _FIRST_TEXT, _MORE_TEXT), re.MULTILINE)
_TEXT_FIRST: Final = re.compile(rb"^(?P<event>(?:%s\n){0,100})%s" % (_MORE_TEXT, _HEAD), re.MULTILINE)
"""ShiViz's own default. The bound keeps the search linear where no clock follows."""
_APPENDED: Final = re.compile(rb"^(?:\d* +\n)?(?:[A-Z]+ )?=== Execution #.*  ===$", re.MULTILINE)
"""The line with which GoVector begins each run in a log that it appends to."""
_GROUP: Final = re.compile(r"\(\?<(?=[A-Za-z_$])")
_ANYTHING: Final = re.compile(rb"\S[^\r\n]*")
_BACK_REFERENCE: Final = re.compile(r"\\k<(\w+)>")


@dataclass(frozen=True, slots=True)
class ShivizPatterns:
    """The expressions of an import, in JavaScript's or Python's syntax.

    `broadcast`, `deliver` and `crash` say which events mean what; they are searched in the text of the group
    `event`. The first two name the message by the group `message`. Without them an import has clocks only.
    """

    event: str = GOVECTOR
    delimiter: str | None = None
    """Splits executions; its group `trace`, if it has one, names them."""
    broadcast: str | None = None
    deliver: str | None = None
    crash: str | None = None


@dataclass(frozen=True, slots=True)
class _Compiled:
    given: str
    """The expression of events as it was given."""
    event: re.Pattern[bytes]
    delimiter: re.Pattern[bytes] | None
    kinds: tuple[tuple[str, re.Pattern[str]], ...]


@dataclass(frozen=True, slots=True)
class _Told:
    """An event that a pattern gave a meaning. `own` is its process's entry in its clock, which orders the process."""

    own: int
    path: Path
    line: int
    kind: str
    message: str | None


_Meanings: TypeAlias = dict[str | None, dict[str, list[_Told]]]
"""By execution, then by host."""


def shiviz(*paths: str | os.PathLike[str], patterns: ShivizPatterns | None = None) -> Iterator[Item]:
    """Yield the events of ShiViz logs: one file, or the files of several hosts of one run.

    Every match is a `ClockedEvent`. A match whose text `broadcast`, `deliver` or `crash` finds something in is a
    `TraceEvent` too: messages are numbered per broadcaster, rows per process, both in the order of the process's own
    clock entry, so lines may stand in any order. In a log of several executions the names of processes begin with
    their execution's. The text is not kept in memory; the events with a meaning are, until the end.

    Raises:
        ImportUnusable: an expression is none or lacks a group, nothing matches, the file is larger than
            `MAX_LOG_BYTES` or has a line longer than `MAX_LINE_BYTES`.
        OSError: the file cannot be read.
    """
    told: _Meanings = {}
    runs = Counter[str]()
    given = patterns or ShivizPatterns()
    for source in map(Path, paths):
        with open_log(source, MAX_LOG_BYTES, keep_returns=r"\r" in given.event) as file:
            if file.seek(0, 2) == 0:
                raise ImportUnusable(source, "the file is empty")
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
                yield from _ShivizLog(source, text, given, told, runs).items()
    if len(set(runs.values())) > 1:
        (most, many), *_, (least, few) = runs.most_common()
        unlike = f"{most} has {many} appended runs and {least} has {few}, so it is unknown which belong together"
        raise ImportUnusable(Path(paths[0]), f"{unlike}; cut the logs to the same runs")
    for execution, events in told.items():
        yield from _schema_rows(events, f"{execution or 1}/" if len(told) > 1 else "")


class _ShivizLog:
    """One log while it is read. `told` and `runs` are shared with the other files of the import."""

    def __init__(self, path: Path, text: mmap.mmap, given: ShivizPatterns, told: _Meanings, runs: Counter[str]) -> None:
        self.told = told
        self.runs = runs
        """How many runs each host has appended so far, in all files."""
        self.path = path
        self.text = text
        self._at = 0
        self._line = 1
        self._refuse_long_lines()
        self._start, given = self._header(given)
        self.patterns = _compile(path, given)
        if given.event == GOVECTOR and self._has_text_first():
            self.patterns = replace(self.patterns, event=_TEXT_FIRST)
        self._begun: set[str] | None = None
        """The hosts with an event since a line began an appended run; `None` before such a line."""

    def items(self) -> Iterator[Item]:
        """Yield the clocked events of every execution, and the text that is no event."""
        matched = False
        for name, start, end in self._executions():
            done = start
            for match in self.patterns.event.finditer(self.text, start, end):
                if match.end() == match.start():
                    continue
                matched = True
                yield from self._between(done, match.start())
                yield from self._event(match, name)
                done = match.end()
            yield from self._between(done, end)
        if not matched:
            raise ImportUnusable(
                self.path, f"no event matches '{self.patterns.given}'; give the log's own expression by --regex"
            )

    def _header(self, given: ShivizPatterns) -> tuple[int, ShivizPatterns]:
        """Return where events begin, and the patterns with those of the log's first two lines unless others were given.

        ShiViz anchors both expressions of a header at the ends of a line.
        """
        first = self.text.readline()
        second = self.text.readline()
        if not all(re.search(rb"\(\?P?<%s>" % group, first) for group in (b"host", b"clock")):
            return 0, given
        event, delimiter = (line.decode(errors="replace").strip() for line in (first, second))
        if given.event == GOVECTOR and event not in (GOVECTOR, _TIMED):
            given = replace(given, event=rf"^{event}[ \t]*$")
        if delimiter and _compile(self.path, given).event.match(self.text, len(first)):
            return len(first), given  # the line for the delimiter was left out
        if delimiter and given.delimiter is None:
            given = replace(given, delimiter=f"^{delimiter}$")
        return len(first) + len(second), given

    def _has_text_first(self) -> bool:
        """Return whether the log begins with one line of text before a clock, and ends with a clock."""
        top = (self.patterns.delimiter or _APPENDED).sub(b"", self.text[self._start : self._start + MAX_LINE_BYTES])
        lines = [*top.lstrip().split(b"\n", 2)[:2], self.text[-MAX_LINE_BYTES:].rstrip().rpartition(b"\n")[2]]
        return [re.match(_HEAD, line) is not None for line in lines] == [False, True, True]

    def _between(self, start: int, end: int) -> Iterator[Rejected]:
        """Reject the text between two events. With an expression of the user's own, such text is skipped instead."""
        if self.patterns.given == GOVECTOR and (found := _ANYTHING.search(self.text, start, end)):
            reason = "no event as GoVector writes them; give the log's own expression by --regex"
            yield rejected(self.path, self._line_of(found.start()), reason, found[0])

    def _refuse_long_lines(self) -> None:
        start = 0
        line = 1
        while start < len(self.text):
            end = self.text.find(b"\n", start)
            end = len(self.text) if end < 0 else end
            if end - start > MAX_LINE_BYTES:
                raise ImportUnusable(self.path, f"longer than {MAX_LINE_BYTES:,} bytes", line)
            start = end + 1
            line = line + 1

    def _executions(self) -> Iterator[tuple[str | None, int, int]]:
        """Yield name, begin and end of each execution; what stands before the first delimiter is one if it matches."""
        delimiter = self.patterns.delimiter
        start = self._start
        name = None
        names: set[str] = set()
        for number, match in enumerate((delimiter or _APPENDED).finditer(self.text, start), start=1):
            if delimiter is None:
                yield None, start, match.start()
                self._begun = set()
            else:
                if number > 1 or self.patterns.event.search(self.text, start, match.start()):
                    names.add(name or "0")
                    yield name or "0", start, match.start()
                given = match.groupdict().get("trace")
                name = given.decode("utf-8", "replace")[:MAX_TEXT] if given else str(number)
                while name in names:
                    name = f"{name} ({number})"
            start = match.end()
        yield name, start, len(self.text)

    def _run_of(self, host: str) -> str | None:
        """Return the appended run of a host's event, or `None` for the first.

        Runs are matched by count, not by date.
        """
        if self._begun is not None and host not in self._begun:
            self._begun.add(host)
            self.runs[host] += 1
        return str(self.runs[host]) if self.runs.setdefault(host, 1) > 1 else None

    def _event(self, match: re.Match[bytes], execution: str | None) -> Iterator[Item]:
        """Yield a match as a clocked event or a rejected row. Record in `told` what the event means, if anything."""
        line = self._line_of(match.start("clock"))
        groups = match.groupdict()
        try:
            host = (groups["host"] or b"").decode()
            if not host:
                raise ValueError("the group host is empty")
            clock = _clock(groups["clock"] or b"")
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            reason = "the clock is nested" if isinstance(error, RecursionError) else _told(error)
            yield rejected(self.path, line, reason, match[0])
            return
        words = (groups.get("event") or b"").decode(errors="backslashreplace").rstrip("\n")
        execution = execution or self._run_of(host)
        told = self.told.setdefault(execution, {})
        sends: str | None = None
        receives: tuple[str, ...] | None = None
        for kind, pattern in self.patterns.kinds:
            found = pattern.search(words)
            if found is None:
                continue
            message = found.groupdict().get("message")
            told.setdefault(host, []).append(_Told(clock.get(host, 0), self.path, line, kind, message))
            if kind == "broadcast":
                sends = message
            elif kind == "deliver" and message is not None:
                receives = (message,)
            break
        yield ClockedEvent(
            host, str(self.path), line, clock, sends, receives, execution=execution, text=words[:MAX_TEXT] or None
        )

    def _line_of(self, at: int) -> int:
        if at < self._at:
            self._at = 0
            self._line = 1
        self._line += self.text[self._at : at].count(b"\n")
        self._at = at
        return self._line


def _clock(text: bytes) -> dict[str, int]:
    """Return a clock; TLC prints one inside a string, with its quotes escaped."""
    if re.match(rb'[\s{\[]*\\"', text):
        text = b'"' + text.strip() + b'"'
    value = msgspec.json.decode(text)
    return whole_clock(msgspec.json.decode(value) if isinstance(value, str) else value)


def _schema_rows(told: dict[str, list[_Told]], prefix: str) -> Iterator[TraceEvent | Rejected]:
    """Yield the rows of schema 1 for one execution's events, by host. Every process's name gets the `prefix`."""
    dots: dict[str, tuple[str, int]] = {}
    for host, events in told.items():
        events.sort(key=lambda event: event.own)
        counter = 0
        for event in events:
            if event.kind == "broadcast" and event.message is not None:
                counter += 1
                dots.setdefault(event.message, (host, counter))
    for host, events in told.items():
        seq = 0
        counter = 0
        for event in events:
            if event.kind == "crash":
                seq += 1
                yield TraceEvent(prefix + host, seq, "crash")
                continue
            dot = dots.get(event.message or "")
            if event.kind == "broadcast" and event.message is not None:
                counter += 1
                dot = (host, counter)
            if dot is None:
                what = "names no message" if event.message is None else f"no line broadcasts {event.message!r}"
                yield rejected(event.path, event.line, f"a {event.kind} event: {what}", "")
                continue
            seq += 1
            yield TraceEvent(prefix + host, seq, event.kind, prefix + dot[0], dot[1])


def _compile(path: Path, patterns: ShivizPatterns) -> _Compiled:
    event = _CLOCK_FIRST if patterns.event == GOVECTOR else _expression(path, patterns.event, ("host", "clock"))
    kinds = []
    for kind, text, needed in (
        ("broadcast", patterns.broadcast, ("message",)),
        ("deliver", patterns.deliver, ("message",)),
        ("crash", patterns.crash, ()),
    ):
        if text is not None:
            kinds.append((kind, re.compile(_expression(path, text, needed).pattern.decode(), re.MULTILINE)))
    delimiter = None if patterns.delimiter is None else _expression(path, patterns.delimiter, ())
    return _Compiled(patterns.event, event, delimiter, tuple(kinds))


def _expression(path: Path, text: str, needed: tuple[str, ...]) -> re.Pattern[bytes]:
    """Compile an expression in JavaScript's syntax, which names groups `(?<name>` and refers to them by `\\k<name>`."""
    python = _BACK_REFERENCE.sub(r"(?P=\1)", _GROUP.sub("(?P<", text))
    try:
        compiled = re.compile(python.encode(), re.MULTILINE)
        re.compile(python)
    except (re.error, OverflowError, RecursionError, UnicodeEncodeError) as error:
        raise ImportUnusable(path, f"'{text}' is no regular expression: {error}") from error
    for group in needed:
        if group not in compiled.groupindex:
            raise ImportUnusable(path, f"the expression '{text}' has no group {group}; write (?<{group}>...)")
    return compiled


def _told(error: Exception) -> str:
    if isinstance(error, UnicodeDecodeError):
        return "not UTF-8"
    return f"the clock is no JSON: {error}" if isinstance(error, msgspec.DecodeError) else str(error)
