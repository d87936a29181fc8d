"""The audit of a demonstration that is expected to pass, and what is printed of it."""

import os
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from rich.console import Console

from causalcast.audit.errors import AuditError
from causalcast.audit.pipeline import run_audit
from causalcast.audit.report import entitlement_table, finding_lines, summary_table, write_report
from harness.processes import RunError

PIPE_WIDTH: Final = 110
FINDINGS_SHOWN: Final = 3
GRACE_SECONDS: Final = 3.0
"""All members share this machine's clock, so what is sent this long after a join and before a leave is owed."""


def console() -> Console:
    """Where a demonstration prints."""
    return Console(width=None if sys.stdout.isatty() else PIPE_WIDTH)


def judge[Outcome](
    run: Callable[[], Outcome],
    traces_of: Callable[[Outcome], tuple[Path, Sequence[str]]],
    meaning: str,
    screen: Console,
) -> int:
    """Run, audit the traces (`traces_of` says where they are, and who crashed), and tell; 0 only if it passes."""
    began = time.monotonic()
    try:
        traces, crashed = traces_of(run())
        screen.print(f"Audit of {os.path.relpath(traces)} on Spark", highlight=False)
        out = traces.parent / "audit"
        shutil.rmtree(out, ignore_errors=True)
        result = run_audit(
            [traces],
            out=out,
            crashed=crashed,
            grace=GRACE_SECONDS,
            progress=lambda step: screen.print(f"  {step}", highlight=False),
        )
        write_report(result, out / "report.html")
    except (RunError, AuditError, OSError) as error:
        screen.print(f"demo: {error}", markup=False, highlight=False, style="red")
        return 1
    except KeyboardInterrupt:
        screen.print("demo: interrupted")
        return 130
    passes = result.verdict == "pass"
    screen.print(summary_table(result, title="The audit"))
    screen.print(entitlement_table(result))
    for finding in [finding for finding in result.findings if finding.root][:FINDINGS_SHOWN]:
        for line in finding_lines(finding, width=screen.width):
            screen.print(line, markup=False, highlight=False, soft_wrap=True)
    screen.print(f"report: {os.path.relpath(out / 'report.html')}", highlight=False, soft_wrap=True)
    if result.loss_undecided:
        screen.print(f"No loss is shown, but {result.not_judged['P2']}.", style="yellow")
    screen.print(
        f"As it should be: {meaning}." if passes else "Not as it should be: the audit has to pass.",
        style="green" if passes else "red",
    )
    screen.print(f"{time.monotonic() - began:.0f} s in all", highlight=False)
    return 0 if passes else 1
