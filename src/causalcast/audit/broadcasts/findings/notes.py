"""The rest of a result: notes on what the verdict rests on, findings on unusable input, and the table of processes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.reading.quarantine import BadRows
from causalcast.audit.result import Entitlement, ProcessSummary
from causalcast.model.properties import ACROSS_TOPICS

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.causality.clock import Clock, ClockWithFindings
    from causalcast.audit.broadcasts.logs.indices import LogIndex
    from causalcast.audit.broadcasts.measures.histogram import DurationHistogram
    from causalcast.audit.reading.sources import Unread

MAX_NOTED: Final = 8
_SPELT: Final = {ACROSS_TOPICS: "order across topics"}


def bad_row_findings(bad: BadRows) -> Iterator[LogFinding]:
    """Yield a finding for each file with unusable rows. Such a row may have been any event, so the audit fails."""
    files = sorted({file for file, _, _ in bad.per_file})
    for file in files:
        number = sum(count for name, _, count in bad.per_file if name == file)
        first = next((row for row in bad.rows if row.file == file), None)
        example = f"; the first: {file_and_line(file, first.line)}: {first.reason}" if first is not None else ""
        rows = "1 row" if number == 1 else f"{number} rows"
        yield LogFinding("absent-log", None, None, None, "", f"{rows} of {file} could not be used{example}")


def unread_findings(unread: Sequence[Unread]) -> list[LogFinding]:
    """Return a finding for each file that was not read and may be a log."""
    return [LogFinding("absent-log", None, None, None, "", each.detail) for each in unread if each.suspect]


def unread_notes(unread: Sequence[Unread]) -> list[str]:
    """Return notes on the other files that were not read."""
    others = [each for each in unread if not each.suspect]
    more = [f"Not read either: {listed([each.path for each in others[MAX_NOTED:]])}."] if others[MAX_NOTED:] else []
    return [f"{each.detail}." for each in others[:MAX_NOTED]] + more


def file_and_line(file: str, line: int | None) -> str:
    """Return `file:line`, or the file where a line has no number."""
    return file if line is None else f"{file}:{line}"


def summaries(logs: dict[str, LogIndex], known: ClockWithFindings) -> tuple[ProcessSummary, ...]:
    """Return a row of the report for each process, also for those without a log."""
    found = [
        ProcessSummary(
            process=process,
            events=log.rows,
            broadcasts=log.broadcasts,
            deliveries=log.deliveries,
            stables=log.stables,
            fate=known.clock.members[process].fate,
        )
        for process, log in logs.items()
    ]
    found.extend(ProcessSummary(process, 0, 0, 0, 0, "absent") for process in known.absent)
    return tuple(sorted(found, key=lambda summary: summary.process))


def notes(
    logs: dict[str, LogIndex],
    known: ClockWithFindings,
    crashed: frozenset[str],
    bad: BadRows,
    latency: DurationHistogram,
    total: Entitlement,
) -> Iterator[str]:
    """Yield the notes on what the verdict rests on: who was excused and why, and what was set aside."""
    members = known.clock.members
    fates: dict[str, list[str]] = {}
    for process, member in members.items():
        fates.setdefault(member.fate, []).append(process)
    why = {
        "crashed": "their obligations end with their logs",
        "evicted": "their obligations end with their logs and with the eviction",
        "left": "they need deliver nothing after they left",
        "joined late": "they must deliver what was broadcast after their join, as far as the logs tell",
    }
    if known.clock.rules.members_throughout:
        why = {"crashed": why["crashed"]}
    for fate, reason in why.items():
        if fate in fates:
            yield f"{fate}: {listed(fates[fate])}; {reason}."
    if known.absent:
        yield f"No log: {listed(known.absent)}; they are judged only by what others say of their messages."
    if unknown := sorted(crashed - members.keys()):
        yield f"Named as crashed, but not in the trace: {listed(unknown)}."
    if holes := [process for process, member in members.items() if member.holes]:
        unproven = total.excused.get("incomplete-log", 0)
        yield (
            f"Rows are missing or in doubt in the logs of {listed(holes)}: what is missing there proves nothing, "
            f"so {unproven} messages that they do not show as delivered are not held against them."
        )
    yield from _membership_notes(known.clock, total)
    if bad.count:
        yield f"{bad.count} rows were set aside; what they held is unknown, so the verdict cannot be a pass."
    if repeated := sum(log.repeated for log in logs.values()):
        yield f"{repeated} rows stand in the traces more than once and were counted once."
    if latency.negative:
        yield f"{latency.negative} latencies are below zero: clocks disagree. Clocks never decide order here."


def _membership_notes(clock: Clock, total: Entitlement) -> Iterator[str]:
    """Yield the notes on how membership and subscriptions were judged."""
    rules = clock.rules
    subscriptions = clock.subscriptions
    if rules.members_throughout:
        yield "Every process is taken to have been a member, and a subscriber of its topics, throughout."
    elif rules.grace is not None:
        yield f"Membership is judged by one clock too, with a grace time of {rules.grace:g} s."
    if clock.across is not None:
        yield "Causal order was judged across topics too."
    if total.undecided > total.excused.get("shared-subscription", 0):
        advice = "or, if the logs have one clock, --grace SECONDS"
        if rules.grace is not None:
            advice = "or a shorter --grace, with a time in each broadcast and row of membership"
        yield f"To have missing messages judged as lost, give --members-throughout {advice}."
    for syntax in sorted(set(subscriptions.syntaxes.values())):
        patterns = [name for name, read_as in subscriptions.syntaxes.items() if read_as == syntax]
        yield f"Read as patterns, as with --wildcards {syntax}: {listed(patterns)}."
    if subscriptions.unmatched:
        yield f"Nothing was published to these subscriptions: {listed(subscriptions.unmatched)}."


def not_judged_notes(not_judged: Mapping[str, str]) -> Iterator[str]:
    """Say which properties were not judged, those with one reason together."""
    for reason in dict.fromkeys(not_judged.values()):
        *others, last = (_SPELT.get(name, name) for name, why in not_judged.items() if why == reason)
        names = f"{', '.join(others)} and {last} were" if others else f"{last} was"
        yield f"{reason[:1].upper()}{reason[1:]}: {names} not judged."


def listed(names: Sequence[str]) -> str:
    """Return the first names, and how many more there are."""
    shown = ", ".join(names[:MAX_NOTED])
    return shown if len(names) <= MAX_NOTED else f"{shown} and {len(names) - MAX_NOTED} more"
