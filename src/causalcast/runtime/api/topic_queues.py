"""`TopicQueues` lets each iterated topic, and the group's own iteration, take its events at its own pace.

The events stay in the host's one queue until the application gets them, so the journal, the bounds of the queue and the
causes of the next message work as they do for one iteration. This module only keeps an index. It numbers the events in
the order of their arrival, and files each number under the iteration that will take the event.

It serves stacks without `Stable` events, whose processes let different topics be taken in any order. Taking an event
costs O(log queue) steps, and beginning to iterate a topic O(queue).
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from itertools import count, islice
from typing import TYPE_CHECKING

from causalcast.model import Delivered, MembershipChanged, Subscribed, Unsubscribed
from causalcast.runtime.limits import QUEUED_EVENTS

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import Event
    from causalcast.runtime.hosts.base import BaseHost


class TopicQueue:
    """The numbers of the events that one iteration has yet to take."""

    __slots__ = ("arrived", "has_ended", "numbers")

    def __init__(self, arrived: asyncio.Event) -> None:
        self.numbers: deque[int] = deque()
        self.arrived = arrived
        """Set when an event has come, or none will come any more."""
        self.has_ended = False
        """Whether the topic's last event, `Unsubscribed`, was taken."""


class TopicQueues:
    """The index of one host's queue.

    Invariant: `_numbers` ascends, and has one number for each event in a prefix of the host's queue. Each of these
    numbers is also in exactly one of `_topics`, `_rest` and `_news`. Nobody else takes events from the host.
    """

    def __init__(self, host: BaseHost, on_taken: Callable[[Event], None]) -> None:
        self._host = host
        self._on_taken = on_taken
        self._counter = count()
        self._numbers: deque[int] = deque()
        self._topics: dict[str, TopicQueue] = {}
        self._rest = TopicQueue(host.arrived)
        """The events of the topics that are not iterated."""
        self._news: deque[int] = deque()
        """The events of no topic. The group's iteration takes them together with `_rest`."""
        self._keeps_news = False
        """Whether the application iterates the group too. Otherwise old news is dropped before it fills the queue."""
        self._rewrites = host.queue_rewrites
        host.on_arrival = self._file_new

    def of(self, topic: str) -> TopicQueue:
        """Return the queue of `topic`, which gets all the topic's untaken events until it has ended."""
        if topic not in self._topics:
            self._topics[topic] = TopicQueue(asyncio.Event())
            self._forget()
        return self._topics[topic]

    def rest(self) -> TopicQueue:
        """Return the queue of the group's own iteration."""
        self._keeps_news = True
        return self._rest

    def take(self, queue: TopicQueue) -> Event | None:
        """Take the next event of `queue` from the host. Returns `None` if there is none."""
        self._file_new()
        numbers = queue.numbers
        if queue is self._rest and self._news and (not numbers or self._news[0] < numbers[0]):
            numbers = self._news
        if not numbers:
            return None
        event = self._take(numbers)
        # If more events follow, the application has subscribed again.
        if type(event) is Unsubscribed and queue is not self._rest and not numbers:
            del self._topics[event.topic]
            queue.has_ended = True
            queue.arrived.set()
        return event

    def wake_all(self) -> None:
        """Wake every iteration, because the member has stopped."""
        self._keeps_news = True
        for queue in (self._rest, *self._topics.values()):
            queue.arrived.set()

    def _take(self, numbers: deque[int]) -> Event:
        position = 0 if numbers[0] == self._numbers[0] else bisect_left(self._numbers, numbers[0])
        event = self._host.take_at(position)
        numbers.popleft()
        del self._numbers[position]
        self._on_taken(event)
        return event

    def _forget(self) -> None:
        """Empty the index, so that `_file_new` files all events anew."""
        self._rewrites = self._host.queue_rewrites
        self._numbers.clear()
        self._news.clear()
        for queue in (self._rest, *self._topics.values()):
            queue.numbers.clear()

    def _file_new(self) -> None:
        """File the events that have come since the last call, and wake their iterations."""
        host = self._host
        if self._rewrites != host.queue_rewrites:
            self._forget()
        if host.is_evicted or host.left:
            self.wake_all()
        fresh = len(host.queue) - len(self._numbers)
        if not fresh:
            return
        for event in reversed([*islice(reversed(host.queue), fresh)]):
            number = next(self._counter)
            self._numbers.append(number)
            topic = _topic_of(event)
            queue = self._rest if topic is None else self._topics.get(topic, self._rest)
            (self._news if topic is None else queue.numbers).append(number)
            queue.arrived.set()
        if self._has_old_news:
            # Not at once: this may be the middle of an input.
            asyncio.get_running_loop().call_soon(self._drop_old_news)

    @property
    def _has_old_news(self) -> bool:
        return not self._keeps_news and len(self._news) > QUEUED_EVENTS // 4

    def _drop_old_news(self) -> None:
        self._file_new()
        while self._has_old_news:
            self._take(self._news)
        self._host.between_events()


def _topic_of(event: Event) -> str | None:
    """Return the topic that `event` belongs to, if it has one. The gaps of one event are all in one topic."""
    if type(event) is Delivered:
        return event.message.topic
    if isinstance(event, MembershipChanged):
        return event.missed[0].topic if event.missed else None
    return event.topic if isinstance(event, Subscribed | Unsubscribed) else None
