"""Turns columns of violations into findings with names and sentences, and keeps a bounded sample of them.

A *root* is a violation that no other explains. The violations with the same *culprit*, the message at fault, are
explained by the first root among them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from causalcast.audit.arrays import Ints
from causalcast.audit.broadcasts.causality.clock import Clock
from causalcast.audit.broadcasts.causality.topic_clock import TopicClock
from causalcast.audit.broadcasts.checks import violations as reasons
from causalcast.audit.broadcasts.checks.violations import KINDS, ProcessViolations, Violations
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.file import AT_ONCE, FindingsFile
from causalcast.audit.broadcasts.findings.habits import by_habit, with_count
from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.result import MOST_LOST, FindingKind

SAMPLE: Final = 200
"""The most findings of one kind in a result."""
SUSPECTS: Final = 10
_STABILITY: Final = frozenset({"stable-order", "unstable"})


class Collection:
    """Counts all violations, keeps a sample of each kind, and hands those of the logs to a file when there is one.

    With `grouped`, all violations of one habit (see `habits`) share one root, and the sample has only roots. `counts`
    and `roots` are exact, however small the sample is.
    """

    def __init__(self, clock: Clock, file: FindingsFile | None = None, *, grouped: bool = False) -> None:
        self._grouped = grouped
        self.clock = clock
        self.counts: Counter[str] = Counter()
        self.roots: Counter[str] = Counter()
        self.suspected: Counter[str] = Counter()
        """How many roots each process has."""
        self._sample: dict[FindingKind, list[ViolationCase]] = {kind: [] for kind in KINDS}
        self._bars: dict[FindingKind, tuple[bool, str]] = {}
        """For each kind whose sample is full, the start of the sort key of its last finding."""
        self._file = file
        self.lost: list[ViolationCase] = []
        """With `grouped`, the first `MOST_LOST` messages that were never delivered."""

    def add_log_findings(self, findings: Iterable[LogFinding]) -> None:
        """Add findings about the logs themselves."""
        cases = [
            ViolationCase(
                kind=f.kind,
                process=f.process,
                topic=f.topic,
                message=None if f.origin is None or f.number is None else f"{f.origin}:{f.number}",
                cause=None,
                row=-1,
                cause_row=-1,
                at=0,
                cause_at=0,
                root=f.root,
                detail=f.detail,
            )
            for f in findings
        ]
        self._keep(cases)
        self.counts.update(case.kind for case in cases)
        self.roots.update(case.kind for case in cases if case.root)
        self.suspected.update(case.process for case in cases if case.root and case.process is not None)
        if self._file is not None:
            self._file.add(cases)

    def add(self, replay: ProcessViolations) -> None:
        """Add one process's violations."""
        culprits = None
        if self._grouped:
            replay, culprits = by_habit(replay, _culprits(replay))
        for violations in replay.violations:
            kind = KINDS[violations.kind]
            self.counts[kind] += len(violations)
            if roots := int(violations.root.sum()):
                self.roots[kind] += roots
                self.suspected[replay.process] += roots
        shown = any(self._may_be_shown(replay.process, part) for part in replay.violations)
        losses = [k for k, part in enumerate(replay.violations) if KINDS[part.kind] == "undelivered"]
        names_losses = self._grouped and bool(losses) and len(self.lost) < MOST_LOST
        if not (shown or names_losses):
            return
        naming = _Naming(replay, _first_effects(replay), culprits or _culprits(replay))
        for k in losses if names_losses else ():
            self.lost += self._cases(naming, k, np.arange(min(len(replay.violations[k]), MOST_LOST - len(self.lost))))
        if shown:
            explains = _explaining(replay, naming.culprits)
            for k, part in enumerate(replay.violations):
                some = np.lexsort((part.at, ~part.root))[: min(SAMPLE, part.root.sum()) if self._grouped else SAMPLE]
                cases = self._cases(naming, k, some)
                cases = [_with_explained(case, explains[k].get(i, 0)) for case, i in zip(cases, some, strict=True)]
                self._keep([with_count(case, part) for case in cases] if self._grouped else cases)

    def all_cases(self, replay: ProcessViolations) -> Iterator[list[ViolationCase]]:
        """Yield every violation of one process with its sentence, in lists of at most `AT_ONCE`. Counts nothing."""
        culprits = _culprits(replay)
        if self._grouped:
            replay, culprits = by_habit(replay, culprits)
        return self._in_order(_Naming(replay, _first_effects(replay), culprits))

    def _may_be_shown(self, process: str, violations: Violations) -> bool:
        """Return whether any of one process's violations could still enter the sample."""
        bar = self._bars.get(KINDS[violations.kind])
        return bar is None or (not bool(violations.root.any()), process) <= bar

    def sample(self) -> list[ViolationCase]:
        """Return the kept violations in the order in which a person should meet them."""
        for kept in self._sample.values():
            self._trim(kept)
        return sorted((case for cases in self._sample.values() for case in cases), key=lambda case: case.order)

    @property
    def suspects(self) -> tuple[tuple[str, int], ...]:
        """The processes with the most roots."""
        return tuple(sorted(self.suspected.items(), key=lambda item: (-item[1], item[0]))[:SUSPECTS])

    def _in_order(self, naming: _Naming) -> Iterator[list[ViolationCase]]:
        """Yield all violations of a process by topic, kind and row, in lists of at most `AT_ONCE`."""
        groups: dict[tuple[str, int], list[int]] = {}
        for k, part in enumerate(naming.replay.violations):
            groups.setdefault((part.topic, part.kind), []).append(k)
        for _, group in sorted(groups.items()):
            parts = [naming.replay.violations[k] for k in group]
            at = np.concatenate([part.at for part in parts])
            of = np.repeat(np.array(group, dtype=np.int64), [len(part) for part in parts])
            index = np.concatenate([np.arange(len(part)) for part in parts])
            order = np.argsort(at, kind="stable")
            for start in range(0, order.size, AT_ONCE):
                chosen = order[start : start + AT_ONCE]
                found = {k: iter(self._cases(naming, k, index[chosen[of[chosen] == k]])) for k in group}
                yield [next(found[k]) for k in of[chosen].tolist()]

    def _keep(self, cases: Iterable[ViolationCase]) -> None:
        for case in cases:
            kept = self._sample[case.kind]
            kept.append(case)
            if len(kept) > 4 * SAMPLE:
                self._trim(kept)
                self._bars[case.kind] = not kept[-1].root, kept[-1].process or ""

    def _trim(self, kept: list[ViolationCase]) -> None:
        kept.sort(key=lambda case: case.order)
        del kept[SAMPLE:]

    def _cases(self, naming: _Naming, number: int, chosen: Ints) -> list[ViolationCase]:
        """Return the violations `chosen` of the part with this `number`, with names and sentences."""
        violations = naming.replay.violations[number]
        names = naming.replay.names
        culprits = naming.culprits[number]
        process = naming.replay.process
        effects = naming.effects
        topic = self.clock.topics[violations.topic]
        across = violations.message_topic is not None
        own_topic = topic if violations.message_topic is None else self.clock.topics[violations.message_topic]
        kind = KINDS[violations.kind]
        cases = []
        for i in chosen.tolist():
            row = int(violations.message[i])
            cause = int(violations.cause[i])
            dot = None
            if violations.origin is not None and violations.counter is not None:
                dot = f"{names[int(violations.origin[i])]}:{int(violations.counter[i])}"
            message = own_topic.name(row) if row >= 0 else dot
            cause_name = topic.name(cause) if cause >= 0 else dot if row >= 0 else None
            effect = effects.get((violations.topic, row), (-1, 0)) if kind == "undelivered" else (-1, 0)
            at = int(violations.at[i])
            cause_at = int(violations.cause_at[i])
            names_in_detail = (_in(message, own_topic), _in(cause_name, topic)) if across else (message, cause_name)
            cases.append(
                ViolationCase(
                    kind=kind,
                    process=process,
                    topic=own_topic.topic,
                    cause_topic=topic.topic if across else None,
                    message=message,
                    cause=cause_name,
                    row=row,
                    cause_row=cause,
                    at=at,
                    cause_at=cause_at,
                    root=bool(violations.root[i]),
                    detail=_detail(kind, violations.reason, process, *names_in_detail, at, cause_at),
                    effect_row=effect[0],
                    effect_at=effect[1],
                    culprit=topic.name(int(culprits[i])) if culprits[i] >= 0 else dot,
                )
            )
        return cases


@dataclass(frozen=True, slots=True)
class _Naming:
    """One process's violations, with the effects and culprits that their findings name."""

    replay: ProcessViolations
    effects: dict[tuple[str, int], tuple[int, int]]
    culprits: list[Ints]


def _in(message: str | None, topic: TopicClock) -> str:
    return f"{message} of {topic.topic or 'the group'}"


def _first_effects(replay: ProcessViolations) -> dict[tuple[str, int], tuple[int, int]]:
    """Return, per topic and missing message, the first message delivered in spite of it and where."""
    found: dict[tuple[str, int], tuple[int, int]] = {}
    for violations in replay.violations:
        if KINDS[violations.kind] != "missing-cause" or violations.message_topic is not None:
            continue
        in_order = np.argsort(violations.at, kind="stable")
        _, first_of_cause = np.unique(violations.cause[in_order], return_index=True)
        for i in in_order[first_of_cause].tolist():
            key = (violations.topic, int(violations.cause[i]))
            found.setdefault(key, (int(violations.message[i]), int(violations.at[i])))
    return found


def _culprits(replay: ProcessViolations) -> list[Ints]:
    """Return, for the violations of each part, the row of the message at fault, -1 where the clock has none."""
    absent: dict[tuple[str, bool], tuple[Ints, Ints]] = {}
    for part in replay.violations:
        if part.because is not None:
            absent[part.topic, KINDS[part.kind] in _STABILITY] = (
                part.message,
                _first_reasons(part.message, part.because),
            )
    found = []
    for part in replay.violations:
        culprit = part.message
        if KINDS[part.kind] != "tag-mismatch":
            culprit = np.where(part.cause >= 0, part.cause, part.message)
        rows, first = absent.get((part.topic, KINDS[part.kind] in _STABILITY), (culprit[:0], culprit[:0]))
        if rows.size:
            at = np.minimum(np.searchsorted(rows, culprit), rows.size - 1)
            culprit = np.where(rows[at] == culprit, first[at], culprit)
        found.append(culprit)
    return found


def _first_reasons(rows: Ints, because: Ints) -> Ints:
    """Return the root of each absent message, by following `because`. Pointer jumping halves the way in each step."""
    to = np.where(because >= 0, np.searchsorted(rows, because), np.arange(rows.size))
    while True:
        further = to[to]
        if np.array_equal(further, to):
            return rows[to]
        to = further


def _explaining(replay: ProcessViolations, culprits: list[Ints]) -> list[dict[int, int]]:
    """Return, for each part, the number of violations that each root explains, by the root's index.

    Where several roots share a culprit, the first has all.
    """
    derived: Counter[tuple[str, bool, int]] = Counter()
    for part, culprit in zip(replay.violations, culprits, strict=True):
        rows, numbers = np.unique(culprit[~part.root], return_counts=True)
        stability = KINDS[part.kind] in _STABILITY
        for row, number in zip(rows.tolist(), numbers.tolist(), strict=True):
            derived[part.topic, stability, row] += number
    found: list[dict[int, int]] = []
    for part, culprit in zip(replay.violations, culprits, strict=True):
        roots = np.flatnonzero(part.root & (culprit >= 0)) if derived else culprit[:0]
        roots = roots[np.argsort(part.at[roots], kind="stable")]
        causes, first = np.unique(culprit[roots], return_index=True)
        stability = KINDS[part.kind] in _STABILITY
        explained = [derived.pop((part.topic, stability, row), 0) for row in causes.tolist()]
        found.append(dict(zip(roots[first].tolist(), explained, strict=True)))
    return found


def _with_explained(case: ViolationCase, number: int) -> ViolationCase:
    return replace(case, explains=number) if number else case


def _detail(
    kind: FindingKind, reason: int, process: str, message: str | None, cause: str | None, at: int, cause_at: int
) -> str:
    """Say in one sentence what happened and where it stands in the log."""
    where = f"(row {at} of its log)"
    if kind in ("causal-order", "fifo-order"):
        why = "sent before it by the same process" if kind == "fifo-order" else "which happened before it"
        return f"{process} delivered {message} {where} before {cause} (row {cause_at}), {why}"
    if kind == "missing-cause":
        return f"{process} delivered {message} {where} and never {cause}, which happened before it"
    if kind == "undelivered":
        return f"{process} was entitled to {message} and never delivered it"
    if kind == "duplicate":
        earlier = f" after row {cause_at}" if cause_at else ""
        return f"{process} delivered {message} again {where}{earlier}"
    if kind == "not-broadcast":
        if reason == reasons.EARLY_DELIVERY:
            return f"{process} delivered its own {message} {where} before it broadcast it (row {cause_at})"
        return f"{process} delivered {message} {where}, which its sender's log never broadcast"
    if kind == "altered":
        return f"{process} delivered {message} {where} with another size than it was broadcast with"
    if kind == "unstable":
        return f"{process} delivered {message} {where} and never reported it stable"
    if kind == "tag-mismatch":
        return _tag_detail(reason, message, cause)
    return _stability_detail(reason, process, message, cause, at, cause_at)


def _tag_detail(reason: int, message: str | None, cause: str | None) -> str:
    if reason == reasons.TAG_UNDER:
        return f"the tag of {message} leaves out {cause}, which happened before it"
    if reason == reasons.TAG_UNKNOWN:
        return f"the tag of {message} names {cause}, which no log knows"
    return f"the tag of {message} names {cause}, which did not happen before it"


def _stability_detail(reason: int, process: str, message: str | None, cause: str | None, at: int, cause_at: int) -> str:
    """Return the sentence for a violation of the kind `stable-order`."""
    where = f"(row {at} of its log)"
    if reason == reasons.TWICE_STABLE:
        return f"{process} reported {message} stable again {where} after row {cause_at}"
    if reason == reasons.STABLE_UNDELIVERED:
        return f"{process} reported {message} stable {where} and never delivered it"
    if reason == reasons.STABLE_BEFORE_DELIVERY:
        return f"{process} reported {message} stable {where} before it delivered it (row {cause_at})"
    if reason == reasons.STABLE_OUT_OF_ORDER:
        return f"{process} reported {message} stable {where} before {cause} (row {cause_at}), which happened before it"
    if reason == reasons.STABLE_SKIPPED:
        return f"{process} reported {message} stable {where} and never {cause}, which happened before it"
    if cause is None:
        return f"{process} reported {message} stable {where} and delivered a concurrent message later"
    return (
        f"{process} reported {message} stable {where} and delivered {cause} later (row {cause_at}), concurrent with it"
    )
