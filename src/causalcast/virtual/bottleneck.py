"""A bottleneck gives simulated links a rate, which their connections share in turns."""

import asyncio
import contextvars
from collections import deque
from typing import Final, NamedTuple, Protocol, override

SEGMENT_BYTES: Final = 16 * 1024
"""What one connection sends in its turn."""
BUFFER_BYTES: Final = 4 * 2**20
"""Default for what the kernels take of one connection on a link with a rate. It is Linux's largest send buffer."""


class FarEnd(Protocol):
    """The end of a connection to which bytes travel."""

    @property
    def is_severed(self) -> bool: ...

    def is_closing(self) -> bool: ...

    def travel(self, segment: bytes, after_s: float) -> None: ...


class Bottleneck:
    """One direction of a line. Several links may share it, as all links of a site share its uplink.

    It has no slow start, no loss and no packet headers, so it is kinder than TCP.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, bytes_per_s: float, buffer_bytes: int = BUFFER_BYTES) -> None:
        if not bytes_per_s > 0:
            raise ValueError(f"a rate must be above 0, not {bytes_per_s!r}; use `cut` for a link that carries nothing")
        self.bytes_per_s = bytes_per_s
        self.buffer_bytes = buffer_bytes
        self._loop = loop
        self._waiting: dict[FarEnd, deque[bytes]] = {}
        """The segments of each connection. The connection whose turn is next comes first."""
        self._is_sending = False

    def holds(self, receiver: FarEnd) -> bool:
        """Return whether bytes for `receiver` wait here."""
        return receiver in self._waiting

    def put(self, receiver: FarEnd, data: bytes) -> None:
        """Queue `data`. Empty data is the end of the connection, and keeps its place too."""
        segments = self._waiting.setdefault(receiver, deque())
        segments.extend(data[start : start + SEGMENT_BYTES] for start in range(0, len(data) or 1, SEGMENT_BYTES))
        self.wake()

    def wake(self) -> None:
        """Send the next segment, unless one is being sent."""
        if not self._is_sending:
            self._send_next()

    def _send_next(self) -> None:
        for closed in [each for each in self._waiting if each.is_closing()]:
            del self._waiting[closed]
        receiver = next((each for each in self._waiting if not each.is_severed), None)
        self._is_sending = receiver is not None
        if receiver is None:
            return
        segments = self._waiting.pop(receiver)
        size = 0
        while segments and size + len(segments[0]) <= SEGMENT_BYTES:
            segment = segments.popleft()
            size += len(segment)
            receiver.travel(segment, size / self.bytes_per_s)
        if segments:
            self._waiting[receiver] = segments
        # In no process's context: the line goes on while a process is stopped.
        self._loop.call_later(size / self.bytes_per_s, self._send_next, context=contextvars.Context())


class InSeries(Bottleneck):
    """Two bottlenecks that bytes pass one after the other, as a machine's uplink and then a line between two sites."""

    def __init__(self, first: Bottleneck, second: Bottleneck) -> None:
        super().__init__(first._loop, min(first.bytes_per_s, second.bytes_per_s), first.buffer_bytes)
        self._first = first
        self._second = second

    @override
    def put(self, receiver: FarEnd, data: bytes) -> None:
        self._first.put(_Hop(self._second, receiver), data)

    @override
    def wake(self) -> None:
        self._first.wake()
        self._second.wake()


class _Hop(NamedTuple):
    """The far end of the first of two bottlenecks: it queues each segment in the second."""

    second: Bottleneck
    receiver: FarEnd

    @property
    def is_severed(self) -> bool:
        return self.receiver.is_severed

    def is_closing(self) -> bool:
        return self.receiver.is_closing()

    def travel(self, segment: bytes, after_s: float) -> None:
        self.second._loop.call_later(after_s, self.second.put, self.receiver, segment, context=contextvars.Context())
