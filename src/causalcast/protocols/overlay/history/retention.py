"""How long messages are kept to be sent again, and silent origins remembered.

A member finds gaps by comparing a message count for each origin. It remembers these counts for the last 1,024 origins
that have been silent for 10 to 20 minutes. Their order tells an origin that a member has missed from one that it has
forgotten, unless over 512 origins were active or fell silent while that member was away.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from causalcast.protocols.overlay.history.identity import MessageId


@dataclass(frozen=True, slots=True)
class Retention:
    """Bounds of what is remembered."""

    period_ns: int | None = 150_000_000_000
    """Messages are kept for this long, and at most twice as long; `None`: until newer ones displace them."""
    messages: int = 4096
    """Twice so many messages are kept at most, for the two periods together."""
    forget_after: int = 4
    """An origin is forgotten once it was silent for so many periods, and at most for twice as many: its next message
    counts as new whatever its number. No copy of a message may be under way for longer. Over safe links it
    becomes dormant first.
    """
    payload_bytes: int = 32 * 2**20
    """Over safe links, payloads that are kept at most. A new link gets them at once, so they must fit its buffer."""
    past_bytes: int = 2**20
    """Over safe links, the latest payloads that a joiner gets to keep. New messages wait behind them."""
    dormant: int = 1024
    """Over safe links, silent origins whose counts are kept, the latest. They tell a gap from a forgotten origin."""


DEFAULT_RETENTION: Final = Retention()
BY_NUMBER: Final = Retention(period_ns=None)
"""Nothing is forgotten by time: for groups whose members are fixed, and where time is nobody's, as in the explorer."""


class Kept[T]:
    """The latest messages in the order in which they came, by identity."""

    __slots__ = ("_limit", "_messages", "_old", "_order")

    def __init__(self, retention: Retention) -> None:
        self._limit = 2 * retention.messages
        self._messages: dict[MessageId, T] = {}
        self._order: deque[MessageId] = deque()
        self._old = 0
        """How many of the kept messages, the first ones, came before this period."""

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
        """The message of that name, if it is kept."""
        return self._messages.get(name)

    def age(self) -> bool:
        """End a period: drop the messages of the one before. Return whether any message is left."""
        while self._old:
            self._drop()
        self._old = len(self._order)
        return bool(self._old)

    def __iter__(self) -> Iterator[MessageId]:
        return iter(self._messages)

    def messages(self) -> Iterator[tuple[MessageId, T]]:
        """Every message with its name, oldest first."""
        return iter(self._messages.items())

    def __len__(self) -> int:
        return len(self._messages)
