"""The audit as an assertion, for the tests of a system that broadcasts."""

import warnings
from collections.abc import Collection
from typing import Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping.file import MappingSource
from causalcast.audit.pipeline import Traces, run_audit
from causalcast.audit.result import QUEUE_LOSS, AuditResult
from causalcast.audit.rules import Wildcards

SHOWN: Final = 3
"""Findings in the text of a failure."""


def assert_causal(  # noqa: PLR0913 - the options of the command
    sources: Traces,
    *,
    crashed: Collection[str] = (),
    processes: int | Collection[str] | None = None,
    properties: Collection[str] | None = None,
    members_throughout: bool = False,
    grace: float | None = None,
    across_topics: bool | None = None,
    wildcards: Wildcards = "auto",
    mapping: MappingSource | None = None,
) -> AuditResult:
    """Audit rows or files in this process, without Java, and return the result if it is a pass.

    The arguments are those of `run_audit`. A pass in which missing messages may have been lost gives a `UserWarning`.

    Raises:
        AssertionError: with the first findings and their pictures, or with the reason why nothing could be judged.
    """
    __tracebackhide__ = True  # pytest then shows the caller's line
    try:
        result = run_audit(
            sources,
            engine="local",
            crashed=crashed,
            processes=processes,
            properties=properties,
            members_throughout=members_throughout,
            grace=grace,
            across_topics=across_topics,
            wildcards=wildcards,
            mapping=mapping,
        )
    except InputUnusable as error:
        raise AssertionError(str(error)) from None
    if result.loss_undecided and result.queue is not None:
        warnings.warn(f"not judged: {result.not_judged[QUEUE_LOSS]}", stacklevel=2)
    elif result.loss_undecided:
        advice = "give members_throughout=True, or grace=SECONDS if the logs have one clock"
        warnings.warn(f"loss was not judged, since {result.not_judged['P2']}: {advice}", stacklevel=2)
    if result.verdict == "pass":
        return result
    if result.verdict == "inconclusive":
        raise AssertionError(f"the audit is inconclusive: {'; '.join(result.doubts)}")
    from causalcast.audit.report import finding_lines  # noqa: PLC0415 - slow to import

    counts = ", ".join(f"{number} {kind}" for kind, number in result.counts.items())
    shown = ("\n".join(finding_lines(finding, ascii_only=True)) for finding in result.findings[:SHOWN])
    raise AssertionError("\n\n".join([f"the audit of {result.events:,} events found {counts}", *shown]))
