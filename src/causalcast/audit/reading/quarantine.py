"""The account of what was read: rows that were set aside, with file, line and reason, odd times and names."""

import unicodedata
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import msgspec

from causalcast.audit.result import Quarantined

MAX_QUARANTINED: Final = 1000
"""The most unusable rows that are kept with their text. Their count is always exact."""
MAX_TEXT: Final = 2000
_UNITS: Final = {"seconds": 1, "milliseconds": 10**3, "microseconds": 10**6}
_OUR_ERA: Final = range(1_400_000_000, 2_200_000_000)
"""Seconds since 1970, from 2014 to 2039."""
_LONGEST_RUN: Final = 7 * 24 * 3600
"""The seconds that a run may plausibly last. Times that spread further are more likely nanoseconds since a start."""
_ROUNDED: Final = 10**12
"""A spreadsheet saves a time as 1.70001E+18."""


class Facts(msgspec.Struct):
    """The account of one span of a file. Lines count from the start of the span; in Parquet they are rows."""

    fingerprint: str = ""
    rows: int = 0
    """Usable rows."""
    lines: int = 0
    bad: int = 0
    sample: list[tuple[int, str, str]] = []
    """Line, reason and text of the first bad rows."""
    incomplete: set[str] = set()
    """The processes that bad rows name."""
    unnamed: int = 0
    """The number of bad rows that name no process."""
    peers: set[str] = set()
    """Processes that sends and receptions name as their peer."""
    times: tuple[int, int] | None = None
    """The lowest and the highest time."""
    notes: set[str] = set()
    """Assumptions that the parser made."""
    void: int = 0
    """The number of deliveries whose payload was lost."""
    gaps: int = 0
    """The number of gaps that subscribers were told of."""


@dataclass(frozen=True, slots=True)
class BadRows:
    """The quarantine: a bounded sample of the rows, their number, and the processes whose logs they touch."""

    count: int
    rows: tuple[Quarantined, ...]
    per_file: tuple[tuple[str, str, int], ...]
    """For each file with bad rows: its path, the first reason, and the number of bad rows."""
    processes: frozenset[str]
    """The processes that the bad rows name."""
    unnamed: tuple[tuple[str, int], ...]
    """Files with rows that name no process, and how many."""


NO_BAD_ROWS: Final = BadRows(0, (), (), frozenset(), ())


def bad_rows(spans: Iterable[tuple[str, Facts]]) -> BadRows:
    """Return the quarantine of all spans, each given with its file's path, those of a file in their order."""
    lines = Counter[str]()
    bad = Counter[str]()
    unnamed = Counter[str]()
    rows: list[Quarantined] = []
    reasons: dict[str, str] = {}
    processes: set[str] = set()
    for path, facts in spans:
        if facts.bad:
            sample = facts.sample[: MAX_QUARANTINED - len(rows)]
            rows += [Quarantined(path, lines[path] + line, reason, text) for line, reason, text in sample]
            reasons.setdefault(path, facts.sample[0][1])
            bad[path] += facts.bad
            unnamed[path] += facts.unnamed
            processes |= facts.incomplete
        lines[path] += facts.lines
    per_file = tuple((path, reasons[path], bad[path]) for path in sorted(bad))
    return BadRows(bad.total(), tuple(rows), per_file, frozenset(processes), tuple(sorted((+unnamed).items())))


def time_notes(spans: Iterable[tuple[str, Facts]]) -> list[str]:
    """Return a note on files whose times read as dates in a coarser unit than nanoseconds, or were rounded.

    They are not converted: a clock that counts nanoseconds from a machine's start passes through the same values.
    """
    times: dict[str, list[int]] = {}
    for path, facts in spans:
        if facts.times is not None:
            times.setdefault(path, []).extend(facts.times)
    oddities: dict[str, list[str]] = {}
    for path, ends in times.items():
        if oddity := _oddity_of(min(ends), max(ends)):
            oddities.setdefault(oddity, []).append(path)
    return [
        f"time_ns of {paths[0]}{f' and {len(paths) - 1} more' if paths[1:] else ''} ({min(times[paths[0]])}) {oddity}. "
        "Times never decide the verdict."
        for oddity, paths in oddities.items()
    ]


def parser_notes(spans: Iterable[tuple[str, Facts]]) -> list[str]:
    """Return each assumption of a parser once, with the files that it was made for."""
    files: dict[str, set[str]] = {}
    for path, facts in spans:
        for note in facts.notes:
            files.setdefault(note, set()).add(path)
    return [
        f"{min(paths)}{f' and {len(paths) - 1} more' if len(paths) > 1 else ''}: {note}."
        for note, paths in sorted(files.items())
    ]


def void_notes(spans: Iterable[tuple[str, Facts]]) -> list[str]:
    """Return a note on the deliveries that count in the order, although their payloads were discarded."""
    count = sum(facts.void for _, facts in spans)
    return [f"Void deliveries, whose payloads were lost with their senders: {count:,}."] if count else []


def gap_notes(spans: Iterable[tuple[str, Facts]]) -> list[str]:
    """Return a note on the gaps, whose messages are excused although they are lost."""
    count = sum(facts.gaps for _, facts in spans)
    return [f"Gaps, in which a subscriber was told of messages that it will never get: {count:,}."] if count else []


def name_notes(names: Iterable[str]) -> list[str]:
    """Return a note on names that differ only in letter case, Unicode form, or spaces and full stops around them."""
    spellings: dict[str, list[str]] = {}
    for name in sorted(names):
        spellings.setdefault(unicodedata.normalize("NFKC", name).casefold().strip().rstrip("."), []).append(name)
    alike = [" and ".join(map(ascii, same[:2])) for same in spellings.values() if len(same) > 1]
    more = f" (and {len(alike) - 1} more such pairs)" if alike[1:] else ""
    return [f"{alike[0]} count as two processes{more}: if they are one, spell it alike in all rows."] if alike else []


def _oddity_of(low: int, high: int) -> str | None:
    """Return why times from `low` to `high` seem not to be exact nanoseconds, or `None`."""
    for unit, per_second in _UNITS.items():
        if low // per_second in _OUR_ERA and high - low < _LONGEST_RUN * per_second:
            factor = 10**9 // per_second
            return f"looks like {unit} since 1970, not nanoseconds: if so, latencies are {factor:,} times too small"
    if low // 10**9 in _OUR_ERA and low % _ROUNDED == high % _ROUNDED == 0:
        return "looks rounded, as a spreadsheet saves long numbers: latencies mean nothing"
    return None
