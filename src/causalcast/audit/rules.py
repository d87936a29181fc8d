"""What the user states about a system beyond its logs: who was a member when, and which order is promised."""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias, get_args

from causalcast.audit.errors import InputUnusable

Wildcards: TypeAlias = Literal["auto", "nats", "mqtt", "amqp", "glob", "none"]

MAX_GRACE: Final = 10**9
"""Seconds; a time plus the grace time must fit in 64 bits of nanoseconds."""


@dataclass(frozen=True, slots=True)
class AuditRules:
    """The assumptions of an audit. The constructor raises `InputUnusable` for an invalid grace or wildcard syntax."""

    members_throughout: bool = False
    """Whether each process was a member, and a subscriber of all its topics, from start to end."""
    grace: float | None = None
    """For logs with one clock: the seconds that a join may take to have effect, and a message to arrive."""
    across_topics: bool | None = False
    """Whether causal order is promised between topics too. `None` lets a mapping decide, and else means no."""
    wildcards: Wildcards = "auto"
    """The syntax of subscriptions to patterns."""

    def __post_init__(self) -> None:
        grace: object = self.grace
        if grace is not None and not (isinstance(grace, int | float) and 0 <= grace <= MAX_GRACE):
            raise InputUnusable(f"the grace time is {grace!r}: give a number of seconds from 0 to {MAX_GRACE:,}")
        if self.wildcards not in get_args(Wildcards):
            choices = ", ".join(get_args(Wildcards))
            raise InputUnusable(f"there are no wildcards of {self.wildcards!r}: choose among {choices}")

    @property
    def grace_ns(self) -> int | None:
        """The grace time in nanoseconds."""
        return None if self.grace is None else round(self.grace * 1e9)


DEFAULT_RULES: Final = AuditRules()
