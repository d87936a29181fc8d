"""The verdict on the earlier runs of members, whose traces a restart without a journal has set aside.

Each run numbers its messages from 1, so it is audited by itself. A run may have ended by a kill, which no log shows, so
its members count as crashed: a message that was only under way at the end is no loss.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from causalcast.audit.broadcasts.findings.notes import listed
from causalcast.audit.errors import InputUnusable, NothingJudged
from causalcast.audit.result import AuditResult, Finding

if TYPE_CHECKING:
    from causalcast.audit.reading.formats import File


@dataclass(slots=True)
class EarlierRuns:
    """What the earlier runs add to the result of the last one."""

    findings: list[Finding] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    roots: Counter[str] = field(default_factory=Counter)
    doubts: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @classmethod
    def judged(
        cls, logs: Sequence[Sequence[Sequence[File]]], audit: Callable[[Sequence[File], frozenset[str]], AuditResult]
    ) -> EarlierRuns:
        """Audit the runs. `logs` has the earlier runs of each log, the latest first; `audit` also takes the crashed."""
        found = cls()
        counts = set(map(len, logs))
        for depth in range(max(counts, default=0)):
            files = [file for runs in logs if depth < len(runs) for file in runs[depth]]
            where = listed([file.path for file in files])
            try:
                result = audit(files, frozenset())
                if result.verdict != "pass":
                    result = audit(files, frozenset(each.process for each in result.processes))
            except NothingJudged:
                found.notes.append(f"An earlier run has nothing to judge: {where}.")
            except InputUnusable as error:
                found.doubts.append(f"an earlier run cannot be judged: {error}")
            else:
                found._add(result, where, is_matched=len(counts) == 1)
        return found

    def _add(self, result: AuditResult, where: str, *, is_matched: bool) -> None:
        """Add one run. Unless it `is_matched`, members have restarted unequally often, and its files may not fit."""
        if result.counts and (not is_matched or "absent-log" in result.counts):
            self.doubts.append(
                f"the files of an earlier run do not fit together ({where}): "
                "move the files of each run to a directory of its own, and audit these one by one"
            )
            return
        self.notes.append(f"An earlier run was judged by itself: {where}.")
        self.findings += (
            replace(each, detail=f"in an earlier run ({where}): {each.detail}") for each in result.findings
        )
        self.counts.update(result.counts)
        self.roots.update(result.roots)
        self.doubts += (f"in an earlier run ({where}), {each}" for each in result.doubts)

    def added_to(self, result: AuditResult) -> AuditResult:
        """Return the result of all runs, given that of the last."""
        counts = dict(Counter(result.counts) + self.counts)
        return replace(
            result,
            verdict="fail" if counts else "inconclusive" if self.doubts else result.verdict,
            counts=counts,
            roots=dict(Counter(result.roots) + self.roots),
            findings=(*result.findings, *self.findings),
            log_doubts=(*result.log_doubts, *self.doubts),
            notes=(*result.notes, *self.notes),
        )
