"""What a monitor goes by: the terms of the checks, and how long it waits."""

from dataclasses import dataclass, replace
from typing import Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.queues.checks import MICROS, CheckTerms, lane_checks
from causalcast.audit.rules import MAX_GRACE, AuditRules

BUCKETS: Final = 2
"""The tasks that share the messages of a stream. Each costs about a tenth of a second in every micro-batch."""
LEAST_SILENCE: Final = 300.0
"""The default `silence` is five graces, and at least so many seconds."""


@dataclass(frozen=True, slots=True)
class MonitorTerms:
    """The terms of one monitor. All times are in microseconds."""

    checks: CheckTerms
    grace: int
    lateness: int
    """How much later than its neighbours a line of one process, or the first line of a new process, may come."""
    silence: int
    """The wall-clock time after which a log without new lines is reported, and no longer waited for."""
    buckets: int

    @classmethod
    def of(
        cls, mapping: LogMapping, grace: float | None, lateness: float | None, silence: float | None, *, by_lines: bool
    ) -> MonitorTerms:
        """Return the terms for some seconds. Raises `InputUnusable` if the mapping lacks what a monitor needs."""
        if mapping.promise is None:
            raise InputUnusable(f"{mapping.name} is that of a broadcast, not of a queue: give the stream to watch")
        grace = AuditRules(grace=mapping.options.grace if grace is None else grace).grace
        if not grace:
            raise InputUnusable(
                "a stream needs a grace above 0: give the seconds within which a message must be handled"
            )
        lateness = grace if lateness is None else lateness
        silence = max(5 * grace, LEAST_SILENCE) if silence is None else silence
        for name, seconds in (("lateness", lateness), ("silence", silence)):
            if not isinstance(seconds, int | float) or not 0 <= seconds <= 5 * MAX_GRACE:
                raise InputUnusable(f"{name} is {seconds!r}, expected a number of seconds from 0 to {5 * MAX_GRACE:,}")
        if "time" not in mapping.fields:
            raise InputUnusable(
                f'{mapping.name}: a stream needs the field time in [fields]; that of Kafka is "$timestamp"'
            )
        has_publisher = "published" in mapping.events.values()
        checks = CheckTerms.of(
            mapping, has_publisher=has_publisher, by_lines=by_lines and mapping.options.order == "lines"
        )
        if mapping.promise.groups is None and checks.has_groups and checks.has_publisher:
            raise InputUnusable(
                f"{mapping.name}: a stream cannot know which groups must handle a message: "
                'add groups = ["GROUP"] to [promise], or groups = { TOPIC = ["GROUP"] }'
            )
        checks = replace(checks, deadline=round(grace * MICROS))
        # Lanes and offsets join the lines of different ids, and the query has only one stateful function.
        buckets = 1 if lane_checks(checks, has_grace=True) or checks.has_offsets else BUCKETS
        return cls(checks, round(grace * MICROS), round(lateness * MICROS), round(silence * MICROS), buckets)

    @property
    def quiet(self) -> int:
        """The time without news after which a message counts as ended."""
        return self.grace + self.checks.tolerance

    @property
    def wait(self) -> int:
        """How far the consumers' logs must have gone beyond a message's last line before it is judged."""
        return self.quiet + self.lateness

    @property
    def groups(self) -> tuple[str, ...] | dict[str, tuple[str, ...]]:
        """The groups that are owed the published messages."""
        return self.checks.promise.groups or (() if self.checks.has_groups else (self.checks.only_group,))

    @property
    def named_groups(self) -> set[str]:
        """The groups that are known without any line."""
        return self.checks.promise.named_groups or set(self.groups)
