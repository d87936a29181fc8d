"""What can stop a job on Spark. `causalcast.audit` exports these errors, and has given their base its name."""

from typing import override


class AuditError(Exception):
    """Base of the errors of Spark and of the audit; `exit_code` is what the command line ends with."""

    exit_code = 2
    offer = ""
    """The text of a mapping file that may resolve the error. It is printed below the message."""

    @override
    def __str__(self) -> str:
        return f"{super().__str__()}\n\n{self.offer}" if self.offer else super().__str__()


class EnvironmentUnusable(AuditError):  # noqa: N818
    """Spark cannot run here: no suitable Java, or PySpark is not installed."""

    exit_code = 3


class JobFailed(EnvironmentUnusable):
    """Spark ran, and failed a job. On a busy machine the same job may succeed at the next attempt."""
