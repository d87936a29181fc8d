"""The backlog of `tcb-dynamic`: old unstable dots, moved out of memory in pages.

Nothing becomes stable while a member is unreachable. Each time the application has taken or sent `PAGE_WEIGHT` bytes, a
*mark* records what is taken. When too many marks are unstable, the dots up to the oldest one become a *page* in a store
that the host provides. Marks are causally closed and grow, so pages are in causal order and bisection finds a dot.

This one copy serves every unreachable member, the pasts of late messages that name old dots, and the `Stable` events.
Memory per page: its mark. Source: ours.

A page has about 1,900 small messages or 2 MiB. The latest 48 pages stay in the graph, or 4 while a member is parked.
If the store's disk is full, senders wait and the messages of others stay in memory. If its file is damaged, the
member stops with `JournalError`. A member that is evicted itself loads the unstable messages that the group may lack
into memory, to report them.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, MutableMapping
from functools import cached_property
from typing import Final

import msgspec

from causalcast.model import ProtocolViolationError, RawDot
from causalcast.protocols.tcb.wire.messages import BacklogState, Dotted, DottedMessage, Page, column_of
from causalcast.protocols.wire import UNDECODABLE

DOT_WEIGHT: Final = 1024
"""The estimated memory overhead of one unstable message beyond its payload, in bytes."""

PAGE_WEIGHT: Final = 2 * 2**20
"""The estimated size in bytes of one backlog page: the old unstable messages that are paged out together."""

MARKS: Final = 48
"""The memory limit for unstable messages, in multiples of the page size. It fits the bursts of a healthy group."""

MARKS_WHILE_ABSENT: Final = 4
"""The memory limit for unstable messages while a member lags far behind, in multiples of the page size."""

CACHED_PAGES: Final = 12
"""How many decoded backlog pages are cached: enough to last from supplying a page until it is acknowledged."""


class PageContents(msgspec.Struct, array_like=True, dict=True):
    """The dots of a backlog page in delivery order, each with its causal past as a version vector over `columns`."""

    columns: tuple[str, ...]
    dots: list[Dotted]
    pasts: list[tuple[int, ...]]

    @cached_property
    def positions(self) -> dict[RawDot, int]:
        """Return the index of each dot of this backlog page in the list `dots`."""
        return {(column_of(dot), dot.counter): position for position, dot in enumerate(self.dots)}


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(PageContents).decode


def is_within(mark: Mapping[str, int], counts: Mapping[str, int]) -> bool:
    """Whether the version vector `counts` dominates `mark`, ignoring the entries that `counts` no longer has."""
    return all(counts.get(column, count) >= count for column, count in mark.items())


class DotBacklog:
    """The paged-out unstable messages of one process, and the checkpoints (marks) that delimit the pages.

    `paging` adds and removes both. Invariants: the marks of `pages`, followed by `marks`, never fall in any column. The
    numbers of pages are positive and grow, and `size` is the sum of their sizes.
    """

    __slots__ = ("_cache", "_made", "last_told", "marks", "pages", "room", "size", "store", "unseen")

    def __init__(self) -> None:
        self.store: MutableMapping[int, bytes] = {}
        """The encoded pages of old unstable messages, by page number.

        If this is a plain dict, snapshots include it. A host that supplies another mapping must persist it.
        """
        self.room = PAGE_WEIGHT
        """The estimated bytes of messages still to be sent or consumed before the next page boundary is recorded."""
        self.marks: list[dict[str, int]] = []
        """The page boundaries (marks) among the unstable messages in memory, oldest first, each as a version vector."""
        self.pages: list[Page] = []
        self.size = 0
        """The total size of all stored backlog pages, in bytes."""
        self.last_told: RawDot | None = None
        """The last dot of the page of old messages whose `Stable` events wait for the application.

        The next page is reported as stable only when the application has consumed this dot's event.
        """
        self.unseen: dict[str, int] = {}
        """In a joiner without application state, the version vector at its join. Messages within it cause no events."""
        self._made = 0
        self._cache: dict[int, PageContents] = {}

    def mark(self, taken: Mapping[str, int], stable: Mapping[str, int], *, absence: bool) -> list[dict[str, int]]:
        """Add a page boundary at the version vector `taken`, and return the boundaries of the pages to write now.

        At most two are returned, to bound latency.
        """
        self.room = PAGE_WEIGHT
        marks = self.marks
        marks.append(dict(taken))
        while marks and not self.pages and is_within(marks[0], stable):
            del marks[0]
        due = marks[: -(MARKS_WHILE_ABSENT if absence else MARKS)][:2]
        del marks[: len(due)]
        return due

    def append(self, mark: dict[str, int], contents: PageContents) -> None:
        """Store a new backlog page with the dots between the last page and the version vector `mark`."""
        self._made += 1
        data = _encode(contents)
        self.store[self._made] = data
        self.pages.append(Page(self._made, mark, len(data)))
        self.size += len(data)

    def drop_oldest(self) -> None:
        """Delete the oldest backlog page from the index, the cache and the store."""
        page = self.pages.pop(0)
        self.size -= page.size
        self._cache.pop(page.number, None)
        del self.store[page.number]

    def read(self, page: Page) -> PageContents:
        """Return the decoded contents of a stored `page` of old unstable messages, from the cache if possible."""
        cache = self._cache
        contents = cache.pop(page.number) if page.number in cache else _decode(self.store[page.number])
        cache[page.number] = contents
        if len(cache) > CACHED_PAGES:
            del cache[next(iter(cache))]
        return contents

    def find(self, dot: RawDot) -> tuple[int, dict[str, int]] | None:
        """Return the digest and the version vector of the paged-out `dot`, or `None` if no backlog page has it."""
        if (found := self._locate(dot)) is None:
            return None
        contents, position = found
        return contents.dots[position].digest, dict(zip(contents.columns, contents.pasts[position], strict=True))

    def message(self, dot: RawDot) -> Dotted | None:
        """Return the paged-out message or membership change that `dot` names, or `None` if no backlog page has it."""
        found = self._locate(dot)
        return None if found is None else found[0].dots[found[1]]

    def _locate(self, dot: RawDot) -> tuple[PageContents, int] | None:
        index = bisect_left(self.pages, dot[1], key=lambda page: page.mark.get(dot[0], 0))
        if index == len(self.pages):
            return None
        contents = self.read(self.pages[index])
        return (contents, contents.positions[dot]) if dot in contents.positions else None

    def beyond(self, have: Mapping[str, int]) -> Iterator[list[Dotted]]:
        """Yield the dots of each backlog page that are beyond the complete version vector `have`, in causal order."""
        for page in self.lacking(have):
            dots = self.read(page).dots
            yield [
                dot for dot in dots if dot.counter > have[dot.origin if type(dot) is DottedMessage else column_of(dot)]
            ]

    def lacking(self, have: Mapping[str, int]) -> list[Page]:
        """Return the backlog pages that contain dots beyond the version vector `have`."""
        return self.pages[bisect_left(self.pages, 1, key=lambda page: not is_within(page.mark, have)) :]

    def numbers_after(self, number: int) -> list[int]:
        """Return the numbers of the backlog pages that follow page `number`."""
        return [page.number for page in self.pages if page.number > number]

    def receive(self, pages: Mapping[int, bytes]) -> None:
        """Validate and store backlog pages that this joiner's contact has sent. Raises `ProtocolViolationError`."""
        for number, data in pages.items():
            try:
                contents = _decode(data)
            except UNDECODABLE as error:
                raise ProtocolViolationError(f"page {number} of the backlog cannot be read: {error}") from None
            if list(map(len, contents.pasts)) != [len(contents.columns)] * len(contents.dots):
                raise ProtocolViolationError(f"page {number} of the backlog lacks the past of a dot")
            self.store[number] = data

    def transfer(self, copied: int) -> BacklogState:
        """Return the backlog's state for a joiner that already has the pages up to number `copied`."""
        rest = {number: self.store[number] for number in self.numbers_after(copied)}
        return BacklogState(self.room, tuple(self.marks), tuple(self.pages), self._made, rest, None, {})

    def install(self, state: BacklogState) -> None:
        """Install the backlog that this joiner has received from its contact. Raises `ProtocolViolationError`."""
        self.receive(state.stored)
        needed = {page.number for page in state.pages}
        here = set(self.store)
        if not needed <= here:
            raise ProtocolViolationError(f"page {min(needed - here)} of the backlog was never sent")
        for number in here - needed:
            del self.store[number]
        self._load(state)

    def snapshot(self) -> BacklogState:
        """Return the state of the backlog for a snapshot."""
        stored = self.store if isinstance(self.store, dict) else {}
        marks = tuple(self.marks)
        pages = tuple(self.pages)
        return BacklogState(self.room, marks, pages, self._made, stored, self.last_told, self.unseen)

    def restore(self, state: BacklogState) -> None:
        """Restore the state of the backlog from a snapshot."""
        self.store.update(state.stored)
        self.last_told = state.last_told
        self.unseen = state.unseen
        self._load(state)

    def _load(self, state: BacklogState) -> None:
        self.room = state.room
        self.marks = list(state.marks)
        self.pages = list(state.pages)
        self._made = state.made
        self.size = sum(page.size for page in self.pages)
