"""The limits on how long messages are kept for retransmission, and silent origins are remembered.

A member finds gaps by comparing a message count for each origin. It remembers these counts for the last 1,024 origins
that have been silent for 10 to 20 minutes. Their order tells an origin that a member has missed from one that it has
forgotten, unless over 512 origins were active or fell silent while that member was away.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from causalcast.protocols.overlay.history.identity import MessageId


@dataclass(frozen=True, slots=True)
class Retention:
    """The limits on the delivered messages and per-origin counts that an overlay member keeps."""

    period_ns: int | None = 150_000_000_000
    """The retention period. Messages are kept for one to two periods, or with `None` until newer ones displace them."""
    messages: int = 4096
    """Half of the most messages that are kept, since the limit covers two retention periods."""
    forget_after: int = 4
    """The periods of silence after which an origin is forgotten. It may be remembered for up to twice as long.

    Its next message then counts as new whatever its number, so no copy of a message may be in flight for longer. Over
    safe links, the origin's latest number is first kept in a bounded table of silent origins, see `dormant`.
    """
    payload_bytes: int = 32 * 2**20
    """The most payload bytes to keep over safe links. A new link gets them at once, so they must fit its buffer."""
    past_bytes: int = 2**20
    """The most bytes of recent payloads that a joiner is sent so that it can retransmit them to other members.

    It applies to the protocols with safe (causally ordered) links. New messages wait behind these payloads.
    """
    dormant: int = 1024
    """The most long-silent origins whose message counts are remembered, over safe links.

    A remembered count distinguishes lost messages from an origin that was forgotten.
    """


DEFAULT_RETENTION: Final = Retention()
BY_NUMBER: Final = Retention(period_ns=None)
"""Retention that is limited by message count only, for fixed groups and for the model checker, which has no clock."""


class Kept[T]:
    """A bounded buffer of the latest messages, in order of arrival and indexed by message id."""

    __slots__ = ("_limit", "_messages", "_old", "_order")

    def __init__(self, retention: Retention) -> None:
        self._limit = 2 * retention.messages
        self._messages: dict[MessageId, T] = {}
        self._order: deque[MessageId] = deque()
        self._old = 0
        """How many of the buffered messages, counted from the oldest, arrived before the current retention period."""

    def add(self, name: MessageId, message: T) -> None:
        """Keep a new message, and drop the oldest if there are too many."""
        self._messages[name] = message
        self._order.append(name)
        if len(self._order) > self._limit:
            self._drop()

    def _drop(self) -> None:
        self._messages.pop(self._order.popleft(), None)
        self._old = max(self._old - 1, 0)

    def get(self, name: MessageId) -> T | None:
        """Return the message with the id `name`, if it is still kept."""
        return self._messages.get(name)

    def age(self) -> bool:
        """End a retention period, drop the previous period's messages, and return whether any message is left."""
        while self._old:
            self._drop()
        self._old = len(self._order)
        return bool(self._old)

    def __iter__(self) -> Iterator[MessageId]:
        return iter(self._messages)

    def messages(self) -> Iterator[tuple[MessageId, T]]:
        """Iterate over the kept messages with their ids, oldest first."""
        return iter(self._messages.items())

    def __len__(self) -> int:
        return len(self._messages)
