"""The payloads of multicasts that one process has sent or got. Each is kept until its `Stable` event is taken.

While a member is absent that takes long, so the oldest move to pages in the store of the `backlog`. These pages have
negative numbers, and no joiner gets them. Memory per page: the range of its counters for each origin. Source: ours.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import RawDot
from causalcast.protocols.tcb_dynamic.backlog import PAGE_WEIGHT
from causalcast.protocols.tcb_dynamic.messages import Copied

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from causalcast.model import ProcessId
    from causalcast.protocols.tcb_dynamic.backlog import Backlog

PAYLOAD_WEIGHT: Final = 256
"""Bytes that a payload is taken to need in memory, beyond its own."""

PAYLOAD_PAGES: Final = 16
"""So many pages' weight of payloads stays in memory."""


class PayloadPage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What stays in memory of a page."""

    number: int
    ranges: dict[str, tuple[int, int]]
    """By origin, the least and the greatest counter."""
    size: int


class PayloadsState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`Payloads` in a snapshot."""

    recent: list[Copied]
    pages: list[PayloadPage]
    made: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[RawDot, bytes]).decode


class Payloads:
    """Payloads by dot, in the order in which they came."""

    __slots__ = ("_backlog", "_made", "_read", "_weight", "pages", "recent", "size")

    def __init__(self, backlog: Backlog) -> None:
        self._backlog = backlog
        self.recent: OrderedDict[RawDot, bytes] = OrderedDict()
        self.pages: list[PayloadPage] = []
        self.size = 0
        """Bytes of all pages."""
        self._weight = self._made = 0
        self._read: tuple[int, dict[RawDot, bytes]] = (0, {})
        """The page that was read last."""

    def put(self, dot: RawDot, payload: bytes) -> None:
        """Keep `payload`, in place of another one under that dot."""
        self._pop(dot)
        self.recent[dot] = payload
        self._weight += PAYLOAD_WEIGHT + len(payload)
        while self._weight > PAYLOAD_PAGES * PAGE_WEIGHT:
            self._make_page()

    def _pop(self, dot: RawDot) -> bytes:
        if dot in self.recent:
            self._weight -= PAYLOAD_WEIGHT + len(self.recent[dot])
        return self.recent.pop(dot, b"")

    def _make_page(self) -> None:
        contents, ranges, rest = {}, dict[str, tuple[int, int]](), self._weight - PAGE_WEIGHT
        while self._weight > rest and self.recent:
            origin, counter = dot = next(iter(self.recent))
            contents[dot] = self._pop(dot)
            first, last = ranges.get(origin, (counter, counter))
            ranges[origin] = min(first, counter), max(last, counter)
        self._made -= 1
        self._backlog.store[self._made] = data = _encode(contents)
        self.pages.append(PayloadPage(self._made, ranges, len(data)))
        self.size += len(data)

    def get(self, dot: RawDot) -> bytes | None:
        """The payload of `dot`, if it is here. O(pages) if it is not in memory."""
        payload = self.recent.get(dot)
        if payload is not None:
            return payload
        origin, counter = dot
        for page in reversed(self.pages):
            first, last = page.ranges.get(origin, (0, 0))
            if first <= counter <= last and dot in (contents := self._contents(page)):
                return contents[dot]
        return None

    def _contents(self, page: PayloadPage) -> dict[RawDot, bytes]:
        if self._read[0] != page.number:
            self._read = page.number, _decode(self._backlog.store[page.number])
        return self._read[1]

    def sweep(self, is_over: Callable[[ProcessId, int], bool]) -> None:
        """Drop the oldest payloads, for as long as nobody can need them any more."""
        pages, recent = self.pages, self.recent
        while pages and all(is_over(origin, last) for origin, (_, last) in pages[0].ranges.items()):
            page = pages.pop(0)
            self.size -= page.size
            self._read = 0, {}
            del self._backlog.store[page.number]
        while recent and is_over(*(dot := next(iter(recent)))):
            self._pop(dot)

    def _copies(self) -> Iterator[Copied]:
        return ((*dot, payload) for dot, payload in self.recent.items())

    def snapshot(self) -> PayloadsState:
        """The state to write down."""
        return PayloadsState(list(self._copies()), self.pages, self._made)

    def restore(self, state: PayloadsState) -> None:
        """Continue from a snapshot."""
        self.recent.update(((origin, counter), payload) for origin, counter, payload in state.recent)
        self._weight = sum(PAYLOAD_WEIGHT + len(payload) for payload in self.recent.values())
        self.pages, self._made, self.size = state.pages, state.made, sum(page.size for page in state.pages)
