"""This module decides when a batch stays open for a moment, so that more clients' writes share one message.

Replies wait for their batch, so a client that waits sends nothing more. Lingering therefore pays only while a client
that was just answered has not come back yet. A single client, and any client of an idle site, is answered at once.

A batch stays open for up to a millisecond. Answering first and sending later would gather more writes. But a site
could then acknowledge a write that is in no message, no journal and no list of lost writes.
"""

from collections.abc import Collection
from typing import Final

LINGER_S: Final = 0.001
"""The longest that a batch waits for more clients."""
BUSY_S: Final = 0.005
"""A site is busy while its batches follow each other within so long."""


class Linger:
    """Counts the clients of the last two batches, whose number the next batch waits for.

    A call is O(clients of a batch).
    """

    def __init__(self) -> None:
        self._last: Collection[object] = ()
        self._expected = 0
        self._answered_at = 0.0

    def expects_more(self, waiting: int, now: float) -> bool:
        """Return whether a batch on which so many clients wait should stay open."""
        return 0 < waiting < self._expected and now - self._answered_at < BUSY_S

    def is_alone(self, client: object) -> bool:
        """Return whether the last batches were for this client and no other, so that nobody else is expected."""
        return self._expected <= 1 and len(self._last) == 1 and client in self._last

    def answered(self, clients: Collection[object], now: float) -> None:
        """Record that a batch is sent for these clients."""
        self._expected = len({*clients, *self._last}) if now - self._answered_at < BUSY_S else 0
        self._last = clients
        self._answered_at = now

    def hurry(self) -> None:
        """Let the open batch wait for nobody."""
        self._expected = 0
