"""The inbox is the queue of events that the process has delivered and the application has not consumed.

The host appends to `queue`, and `Group` consumes it through `BaseHost.take`. The inbox bounds the queue by pausing
reads, which passes the backpressure on to the senders. Invariants:

* `queue` is one object for the life of the host, so callers may keep a reference to it.
* Reading stops at `QUEUED_EVENTS` events or `QUEUED_BYTES`, and resumes below half of both.
* Reading never stops while a caller waits for the send window or for acknowledgements, because both depend on reading.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from causalcast.model import Delivered, Event, Gap, Stable
from causalcast.runtime.hosts.fast_path import FastPath
from causalcast.runtime.hosts.full_queue import FullQueue
from causalcast.runtime.hosts.topic_filter import TopicFilter
from causalcast.runtime.limits import QUEUED_BYTES, QUEUED_EVENTS

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost

_GAPS_NAMED: Final = 3
"""The most gaps to list in one line of the log."""


def _gap_text(gap: Gap) -> str:
    return f"{gap.origin}:{gap.first} to {gap.last}" + (f" in {gap.topic!r}" if gap.topic else "")


class Inbox:
    """The queue of events of one host, and its bounds."""

    folds: ClassVar[bool] = False
    """Whether `fold` can take `Stable` events out of the event queue and give them to its caller, see `Idleness`."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.queue: deque[Event] = deque()
        """The events that the application has not consumed."""
        self.fast_path = FastPath(host.take, host.grants)
        self.rewrites = 0
        """How often queued events were replaced by others. Each time, earlier positions in the queue become invalid."""
        self.full_queue = FullQueue(self, host.log)
        self.arrived = asyncio.Event()
        """Wakes an application that waits for an event. It is set when the queue grows or the group closes."""
        self.on_arrival: Callable[[], object] = self.arrived.set
        """Called when the event queue is not empty, or when events wait for their payloads to be decrypted."""
        self.topic_filter = TopicFilter(has_labels=host.stack.one_order)
        self.missed = 0
        """The number of messages that gaps have reported as missed since this process started."""
        self._waiting = 0
        """How many callers wait for data from the links, which are then read even if the queue is full."""
        self.is_full = False
        """Whether reading has stopped because the application consumes too few events."""
        self._measure_at = 0
        """The total bytes read at which the queue's size is next measured. Counting each event would slow delivery."""

    def take_filtered(self) -> Event:
        """Consume the next event, replacing a message by `Skipped` if its topic has been unsubscribed from."""
        return self.topic_filter.passed(self._host.take())

    def take_at(self, position: int) -> Event:
        """Consume the event at `position` in the queue, which must be the first queued event of its topic."""
        raise RuntimeError(f"the events of {self._host.stack.name!r} are consumed in order")

    def fold(self) -> None:
        """Remove the `Stable` events of this member's messages from the queue, for the caller to keep."""
        raise RuntimeError(f"the events of {self._host.stack.name!r} stay in the queue")

    def unfolded(self, event: Stable) -> None:
        """Record that the application now receives a `Stable` event that `fold` had removed from the queue."""
        raise RuntimeError(f"the events of {self._host.stack.name!r} stay in the queue")

    def add_waiting(self, change: int) -> None:
        """Add `change` to the number of callers that wait for the send window, a join or final acknowledgements.

        While there is such a caller, the links are read even if the queue is full.
        """
        self._waiting += change
        if self.is_full or self.overflows:
            self.update_reading()

    @property
    def overflows(self) -> bool:
        """Whether the event queue may just have become full, so that the host must call `update_reading`."""
        is_due = len(self.queue) >= QUEUED_EVENTS or self._host.mesh.traffic.unpacked >= self._measure_at
        return is_due and not self.is_full and not self._waiting

    @property
    def has_spare_room(self) -> bool:
        """Whether the event queue is below its limits on both events and bytes."""
        return not self.queue_reaches(1)

    def queue_reaches(self, share: float) -> bool:
        """Return whether the queue has reached the fraction `share` of its event or byte limit. This costs O(queue)."""
        if len(self.queue) >= int(QUEUED_EVENTS * share):
            return True
        size = sum([len(event.message.payload) for event in self.queue if type(event) is Delivered])
        return size >= QUEUED_BYTES * share

    def update_reading(self) -> None:
        """Pause or resume the reading of the links."""
        self._measure()
        self._host.mesh.update_reading()

    def _measure(self) -> None:
        """Decide whether the event queue is too full to read the links. Reading resumes once it is half empty."""
        self.is_full = not self._waiting and self.queue_reaches(1 / 2 if self.is_full else 1)
        if self.is_full:
            self.full_queue.watch()
        if not self._waiting:
            self._measure_at = self._host.mesh.traffic.unpacked + QUEUED_BYTES // 8

    def resume_if_drained(self) -> None:
        """Resume reading if the queue, which was full, is below half of its bounds."""
        if not self.queue_reaches(1 / 2):
            self.full_queue.reset()
            self.update_reading()

    def wake_by(self, on_arrival: Callable[[], object]) -> None:
        """Call `on_arrival` from now on when events are queued, instead of setting the flag `arrived`."""
        self.on_arrival = on_arrival

    def report_gaps(self, gaps: Sequence[Gap], why: str = "were not kept for it") -> None:
        """Count and log messages that the application will never get."""
        count = sum(gap.last - gap.first + 1 for gap in gaps)
        self.missed += count
        named = ", ".join(map(_gap_text, gaps[:_GAPS_NAMED])) + (" and more" if len(gaps) > _GAPS_NAMED else "")
        self._host.log(logging.WARNING, f"has missed {count:,} messages that {why}: {named}")
