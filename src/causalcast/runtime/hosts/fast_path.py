"""`FastPath` is the inbox's side of iteration: how the application consumes the next event with the fewest calls.

`Group.__anext__` tries three ways, and the first that applies gives the event:

1. While `grant.left` is above zero, it pops the head of `queue`. The host is later told of all events that were popped,
   in one call.
2. While `queue` has events, it calls `take`, and may then ask `grant` for the events that continue the same span.
3. Otherwise it waits, and checks all that can stand between the inbox and the application. That may `open` this path.

The first two ways are written out in `__anext__`, because a call for each event would be a large part of their cost.
Only this class changes which way applies.
"""

from collections import deque
from collections.abc import Callable

from causalcast.model import Event
from causalcast.runtime.hosts.grants import Grants
from causalcast.runtime.limits import QUICK_EVENTS_AT_ONCE


class FastPath:
    """Lets iteration pop events straight from the inbox's queue, skipping the usual checks. It starts disabled."""

    __slots__ = ("grant", "queue", "take")

    def __init__(self, take: Callable[[], Event] | None = None, grants: Grants | None = None) -> None:
        """Without arguments, this creates the disabled fast path of a group that has no host yet."""
        self.queue: deque[Event] = deque()
        """The event queue while the fast path is enabled, and an empty deque while it is disabled."""
        self.take = take or self.queue.popleft
        """Removes the first event from the inbox's queue, and tells the protocol that it was consumed."""
        self.grant = (grants or Grants()).takes
        """The batch of events at the head of `queue` that may be popped without calling `take` for each."""

    def open(self, queue: deque[Event]) -> None:
        """Enable the fast path, so that events are consumed from the inbox's `queue` without further checks."""
        self.queue = queue

    def close(self) -> None:
        """Disable the fast path, so that iteration checks each event. No batch of events may be open."""
        self.queue = deque()

    def take_by(self, take: Callable[[], Event]) -> None:
        """Consume every event by calling `take` from now on, and so none in a batch."""
        self.take = take
        self.grant = Grants().takes

    def ready_after(self, taken: Event, most: int, counts: dict[type, int]) -> list[Event]:
        """Return the event `taken` and further consumed events, up to `most` in all. Tally their types in `counts`."""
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
