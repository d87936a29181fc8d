"""Programs written for 0.1.0 expect `peers` to be the members for good. This module hides their changes from them.

The host reports each event that it queues, and `Group` asks for each that it hands over. The journal and the trace
still record the hidden events.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.model import MembershipChanged
from causalcast.model.roster import member_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from causalcast.model import Event, ProcessId


class Founders:
    """The names whose coming and going the application is not told of. Journal and trace still record it."""

    def __init__(self, names: Iterable[ProcessId]) -> None:
        self._names = frozenset(map(member_name, names))
        self.hidden = 0
        """How many events in the host's queue will not be handed over."""

    def hides(self, event: Event | None) -> bool:
        """Return whether `event` is a change of membership that concerns only founders."""
        return type(event) is MembershipChanged and self._names.issuperset(
            map(member_name, (*event.joined, *event.left, *event.evicted, *event.silent, *event.back))
        )

    def recount(self, queue: Iterable[Event]) -> None:
        """Count the events of the whole queue afresh, as is needed after a replay."""
        self.hidden = sum(map(self.hides, queue))

    def queued(self, event: Event) -> None:
        """Count an event that has entered the queue."""
        self.hidden += self.hides(event)

    def drops(self, event: Event) -> bool:
        """Count an event that has left the queue, and return whether it is hidden."""
        hides = self.hides(event)
        self.hidden -= hides
        return hides

    def complete(self, members: Sequence[ProcessId]) -> tuple[ProcessId, ...]:
        """Return `members`, and the founders whose name none of them has."""
        return (*members, *self._names.difference(map(member_name, members)))
