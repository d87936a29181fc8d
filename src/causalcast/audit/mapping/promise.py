"""The part of a mapping that only queues have: their events, and the table `[promise]`."""

from typing import Final, Literal, NamedTuple

import msgspec

QUEUE_EVENTS: Final = (
    "published",
    "aborted",
    "received",
    "acknowledged",
    "failed",
    "retried",
    "dead_lettered",
    "subscribed",
)
"""An event's code is its index. All but the last are about a message."""
QUEUE_FIELDS: Final = ("group", "key", "partition", "offset", "last_offset", "next_offset")
DEFAULT_TOLERANCE: Final = 1.0
"""Seconds by which the clocks of two processes may differ, where the mapping does not say."""


class TopicRoute(NamedTuple):
    """One hop of a pipeline: what `group`, or any group for `None`, handles on `source` goes on to `target`."""

    source: str
    group: str | None
    target: str


class Promise(msgspec.Struct, frozen=True):
    """The table `[promise]`: what a queue owes to each consumer group."""

    delivery: Literal["at-least-once", "at-most-once", "exactly-once"] = "exactly-once"
    order: Literal["none", "key", "partition", "topic"] = "none"
    one_at_a_time: Literal["none", "key", "partition", "topic"] = "none"
    """What the messages share on which a group must not work at the same time."""
    offsets: Literal["consecutive", "sparse"] = "consecutive"
    """`sparse` for compacted or transactional topics, where a gap between offsets is no loss."""
    groups: tuple[str, ...] | dict[str, tuple[str, ...]] | None = None
    """The groups that are owed all messages, or the groups of each topic. By default the logs tell."""
    routes: tuple[TopicRoute, ...] = ()
    """Written as `{ raw = "rich" }`, or with the group as `{ raw = { enrich = "rich" } }`. A message keeps its id."""

    @property
    def named_groups(self) -> set[str]:
        """All groups that `groups` names."""
        if isinstance(self.groups, dict):
            return {group for groups in self.groups.values() for group in groups}
        return set(self.groups or ())
