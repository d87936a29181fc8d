"""`FastPath` is the inbox's side of iteration: how the application consumes the next event with the fewest calls.

`Group.__anext__` tries three ways, and the first that applies gives the event:

1. While `grant.left` is above zero, it pops the head of `queue`. The host is told of all those events at once later.
2. While `queue` has events, it calls `take`, and may then ask `grant` for the events that continue the same span.
3. Otherwise it waits, and checks all that can stand between the inbox and the application. That may `open` this path.

The first two ways are written out in `__anext__`, because a call for each event would be a large part of their cost.
Only this class changes which way applies.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from causalcast.runtime.hosts.grants import Grants
from causalcast.runtime.limits import QUICK_EVENTS_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import Event


class FastPath:
    """The state of the two fast ways. It is closed at first."""

    __slots__ = ("grant", "queue", "take")

    def __init__(self, take: Callable[[], Event] | None = None, grants: Grants | None = None) -> None:
        """Without arguments, this is the path of a group that has no host yet."""
        self.queue: deque[Event] = deque()
        """The inbox's queue while `take` may be called without further checks, and an empty deque at other times."""
        self.take = take or self.queue.popleft
        """Removes the head of the inbox's queue, and tells the process."""
        self.grant = (grants or Grants()).takes
        """The events at the head of `queue` that need no call of `take`."""

    def open(self, queue: deque[Event]) -> None:
        """Let the events of the inbox's `queue` be taken without further checks."""
        self.queue = queue

    def close(self) -> None:
        """Send iteration the slow way. The open grant must have ended."""
        self.queue = deque()

    def take_by(self, take: Callable[[], Event]) -> None:
        """Take every event through `take` from now on, and so none under a grant."""
        self.take = take
        self.grant = Grants().takes

    def ready_after(self, taken: Event, most: int, counts: dict[type, int]) -> list[Event]:
        """Return `taken` and the events behind it, `most` in all. These are consumed, and added to `counts` by type."""
        queue = self.queue
        grant = self.grant
        events = [taken]
        while queue and len(events) < most:
            if grant.left:
                count = min(grant.left, most - len(events))
                events += [queue.popleft() for _ in range(count)]
                grant.left -= count
                continue
            event = self.take()
            counts[type(event)] += 1
            events.append(event)
            if grant.spans and queue:
                grant.grant(event, QUICK_EVENTS_AT_ONCE)
        return events
