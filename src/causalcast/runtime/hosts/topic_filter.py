"""`TopicFilter` implements `unsubscribe` on stacks whose topics are only labels, so all members get every message."""

from causalcast.model import Delivered, Event, Skipped, Subscribed, Unsubscribed
from causalcast.protocols.topics import TOPICS


class TopicFilter:
    """Replaces a topic's messages by `Skipped`, from its event `Unsubscribed` until its next `Subscribed`.

    It sees the events as they are consumed, so it does not affect the process, the tags or stability. It remembers the
    last `TOPICS` topics that were left, and lets the messages of older ones pass again.
    """

    __slots__ = ("_has_labels", "left")

    def __init__(self, *, has_labels: bool) -> None:
        """`has_labels` says that every member receives all topics, so that unsubscribed topics need filtering."""
        self._has_labels = has_labels
        self.left: dict[str, None] = {}
        """The topics that are unsubscribed, the oldest first. A journal's snapshot has them."""

    def passed(self, event: Event) -> Event:
        """Return the event that the application gets in place of `event`, which was just removed from the queue."""
        if type(event) is Delivered:
            message = event.message
            return Skipped(message.tag, message.topic) if message.topic in self.left else event
        if type(event) is Subscribed:
            self.left.pop(event.topic, None)
        elif type(event) is Unsubscribed and self._has_labels:
            self.left[event.topic] = None
            if len(self.left) > TOPICS:
                del self.left[next(iter(self.left))]
        return event
