"""What can stop an audit before there is a verdict. Each error is one line that a person can act on."""

from causalcast.spark.errors import AuditError, EnvironmentUnusable, JobFailed

__all__ = [
    "AuditError",
    "EnvironmentUnusable",
    "FolderNotShared",
    "InputUnusable",
    "JobFailed",
    "NoTraceFile",
    "NothingJudged",
]


class InputUnusable(AuditError):  # noqa: N818
    """There is nothing to judge: no such file, nothing readable in it, or no usable row."""

    exit_code = 2


class NoTraceFile(InputUnusable):
    """A directory has no trace file in it."""


class FolderNotShared(AuditError):  # noqa: N818
    """A worker does not see, or may not write to, the directory where values wait between stages."""


class NothingJudged(InputUnusable):
    """A trace has no finding, but no broadcast or no delivery either, so it cannot pass."""
