"""Grouping of violations by *habit*: one kind of fault of one process in one topic, as a slow or lossy handler has."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.broadcasts.checks.violations import KINDS, ProcessViolations, Violations
from causalcast.audit.broadcasts.findings.case import ViolationCase

HABITS: Final = {
    "causal-order": "late",
    "fifo-order": "late",
    "undelivered": "lost",
    "missing-cause": "lost",
    "duplicate": "again",
    "altered": "altered",
}
"""The kinds that are grouped. Their topic is that of the message at fault: the late one, not the one that overtook."""


def by_habit(
    replay: ProcessViolations, culprits: Sequence[NDArray[np.int64]]
) -> tuple[ProcessViolations, list[NDArray[np.int64]]]:
    """Leave only the first root of each habit and topic a root, and give its culprit to all the habit's violations."""
    parts = list(replay.violations)
    culprits = list(culprits)
    habits: dict[tuple[str, str], list[int]] = {}
    for number, part in enumerate(parts):
        if habit := HABITS.get(KINDS[part.kind]):
            habits.setdefault((habit, part.topic), []).append(number)
    for numbers in habits.values():
        roots = {number: np.flatnonzero(parts[number].root) for number in numbers}
        firsts = [(n, int(some[parts[n].at[some].argmin()])) for n, some in roots.items() if some.size]
        if not firsts:
            continue
        leader, first = min(firsts, key=lambda each: parts[each[0]].at[each[1]])
        culprit = culprits[leader][first]
        for number in numbers:
            size = len(parts[number])
            parts[number] = replace(parts[number], root=np.arange(size) == (first if number == leader else -1))
            culprits[number] = np.full(size, culprit)
    return replace(replay, violations=parts), culprits


def with_count(root: ViolationCase, part: Violations) -> ViolationCase:
    """Add to a root's sentence how often its habit shows. A loss counts once, whatever followed from it."""
    times = len(part) if root.kind == "undelivered" else root.explains + 1
    return replace(root, detail=f"{root.detail}; {times:,} such cases in all") if times > 1 else root
