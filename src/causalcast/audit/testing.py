"""The audit as an assertion, for the tests of a system that broadcasts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.pipeline import Traces, run_audit

if TYPE_CHECKING:
    from collections.abc import Collection

    from causalcast.audit.result import AuditResult

SHOWN: Final = 3
"""Findings in the text of a failure."""


def assert_causal(
    sources: Traces,
    *,
    crashed: Collection[str] = (),
    processes: int | Collection[str] | None = None,
    properties: Collection[str] | None = None,
) -> AuditResult:
    """Audit rows or files in this process, without Java, and return the result if it is a pass.

    The arguments are those of `run_audit`.

    Raises:
        AssertionError: with the first findings and their pictures, or with the reason why nothing could be judged.
    """
    __tracebackhide__ = True  # pytest then shows the caller's line
    try:
        result = run_audit(sources, engine="local", crashed=crashed, processes=processes, properties=properties)
    except InputUnusable as error:
        raise AssertionError(str(error)) from None
    if result.verdict == "pass":
        return result
    from causalcast.audit.report import finding_lines  # noqa: PLC0415 - slow to import

    counts = ", ".join(f"{number} {kind}" for kind, number in result.counts.items())
    shown = ("\n".join(finding_lines(finding, ascii_only=True)) for finding in result.findings[:SHOWN])
    raise AssertionError("\n\n".join([f"the audit of {result.events:,} events found {counts}", *shown]))
