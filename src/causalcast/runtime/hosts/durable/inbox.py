"""The event queue of a host with durable links, which also pauses single links and journals its own reordering.

A link is paused while `PENDING_MESSAGES` of its peer's messages wait for their causal predecessors, and resumes at half
as many. Every change of the queue's order is an input in the journal, so that a replay builds an identical queue.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, override

from causalcast.model import Event, Gap, Stable
from causalcast.runtime.hosts.inbox import Inbox
from causalcast.runtime.journal.inputs import Folded, MovedAhead, Unfolded
from causalcast.runtime.journal.snapshot import HostState, events
from causalcast.runtime.limits import PENDING_MESSAGES
from causalcast.runtime.links.link import DurableLink

if TYPE_CHECKING:
    from causalcast.runtime.hosts.durable.host import DurableHost


class DurableInbox(Inbox):
    """A queue of events for the application that can be rebuilt from a journal."""

    _host: DurableHost
    folds = True

    def __init__(self, host: DurableHost) -> None:
        super().__init__(host)
        self.paused_links: set[DurableLink] = set()
        """The links that are not read, because too many of their peer's messages wait for causal predecessors."""
        self._more_pending = 0
        """How many messages beyond `PENDING_MESSAGES` may currently wait for their causal predecessors."""

    def replace_by_gaps(self, gaps: Sequence[Gap]) -> None:
        """Count and log the `gaps` (reports of missed messages) that have just replaced messages in the event queue."""
        self.rewrites += 1
        if gaps and not self._host.is_replaying:
            self.report_gaps(gaps)

    @override
    def fold(self) -> None:
        self._host.perform(Folded())

    @override
    def unfolded(self, event: Stable) -> None:
        host = self._host
        host.perform(Unfolded(event.tag.counter, event.topic, time.time_ns()))
        host.storage.commit()

    def move_ahead(self, position: int) -> None:
        """Move the event at `position` to the head of the queue."""
        event = self.queue[position]
        del self.queue[position]
        self.queue.appendleft(event)

    def remove_own_stable(self) -> None:
        """Consume the queued `Stable` events of this member's own messages, and leave all other events queued."""
        host = self._host
        queue = self.queue
        events = list(queue)
        queue.clear()
        own: list[Event] = []
        for event in events:
            if type(event) is Stable and event.tag.origin == host.name:
                own.append(event)
            else:
                queue.append(event)
        for event in own:
            host.process.take(event)

    @override
    def take_at(self, position: int) -> Event:
        host = self._host
        if position:
            self.move_ahead(position)
            host.storage.record(MovedAhead(position))
        return host.take()

    @override
    def update_reading(self, link: DurableLink | None = None) -> None:
        """Pause or resume reading on the links.

        The peer of `link` has just sent messages, and too many of them may now wait for their causal predecessors.
        """
        host = self._host
        self._measure()
        pending = host.process.pending
        most = PENDING_MESSAGES + self._more_pending
        self.paused_links = {paused for paused in self.paused_links if pending(paused.peer) >= most // 2}
        if link is not None and pending(link.peer) >= most:
            self.paused_links.add(link)
        host.mesh.update_reading()

    def allow_more_pending(self, count: int) -> None:
        """Raise the limit on each peer's messages that await causal predecessors to `PENDING_MESSAGES + count`."""
        self._more_pending = count

    def restore(self, state: HostState) -> None:
        """Restore the event queue from a snapshot, starting with the consumed events that are to be redelivered."""
        host = self._host
        self.topic_filter.left = dict.fromkeys(state.unsubscribed)
        self.queue.extend(events(state, host.roster, one_roster=host.one_roster))
