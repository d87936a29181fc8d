"""This module has what the host of a replica and the host of a follower have in common."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from threading import get_ident

from causalcast.datatypes.crdts.expiring import VALUES, ExpiringMap
from causalcast.datatypes.documents.changes import Change
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.features.feed import ChangeFeed
from causalcast.model import CausalcastError, Dot

_background: set[asyncio.Task[None]] = set()
"""The tasks of `write_later`. An event loop does not keep its tasks alive."""


class DocumentOwner(ABC):
    """The owner of one document and of its listeners. It may be used only on the thread of its event loop."""

    document: Document
    feed: ChangeFeed
    group_id: str
    """What tells the tokens of this group from all others."""
    expiring: dict[str, ExpiringMap]
    """The expiring maps that the application has asked for."""
    records: set[str]
    """The names of the maps of records that the application, or a follower, has asked for."""
    progress: asyncio.Event
    """An event that is set when a batch of another process is applied, and at the end."""
    failure: CausalcastError | None
    """The error that has ended this host. Every later read and write raises it."""
    reopens = False
    """Whether this host has ended by an eviction, and a worker is opening its successor."""
    loop: asyncio.AbstractEventLoop
    _thread: int

    @property
    @abstractmethod
    def name(self) -> str:
        """What errors call this host."""

    @property
    def has_room(self) -> bool:
        """Whether backpressure allows a write now."""
        return True

    @abstractmethod
    def now_us(self) -> int:
        """Return the time of day in microseconds."""

    @abstractmethod
    def check_open(self) -> None:
        """Raise if nothing will be sent or applied any more."""

    def stored[T](self, function: Callable[[], T]) -> T:
        """Run `function`, and return its result once the batches that it has sent are in the journal."""
        return function()

    def write_later(self, write: Callable[[], None], then: Callable[[], None]) -> bool:
        """Run `write` as a batch in the background and afterwards `then`, or return false if this host is closed.

        A batch that is refused is dropped.
        """

        async def attempt() -> None:
            with suppress(CausalcastError):
                await self.write_batch(write)

        try:
            self.check_open()
        except CausalcastError:
            return False
        task = self.loop.create_task(attempt(), name="causalcast background write")
        _background.add(task)
        task.add_done_callback(_background.discard)
        task.add_done_callback(lambda _: then())
        return True

    async def write_batch(self, write: Callable[[], None]) -> None:
        """Run `write` as one batch."""
        with self.document.batch():
            write()

    def sweep_later(self) -> None:  # noqa: B027 - a follower leaves that to its member
        """Have the expired entries of `expiring` removed from now on."""

    def sweep_records(self, name: str) -> None:
        """Have the leftovers of deleted records removed from a map from now on."""
        self.records.add(name)

    def check_thread(self) -> None:
        """Raise `RuntimeError` on any thread but the loop's."""
        if get_ident() != self._thread:
            raise RuntimeError(
                f"{self.name} belongs to the thread of its event loop; use Replica.submit here, or a SyncReplica"
            )

    def check_read(self) -> None:
        """Raise if the caller may not use the document."""
        if get_ident() != self._thread:  # every read and write comes here, so it spares a call
            self.check_thread()
        if self.failure is not None:
            raise self.failure.with_traceback(None)

    def publish(self, change: Change) -> None:
        """Pass a change to the listeners. This is the document's `on_change` until nobody listens."""
        self.feed.publish(change)
        if not (self.feed.callbacks or self.feed.iterators):
            self.document.on_change = None

    def wants_before(self, path: tuple[str, ...]) -> bool:
        """Return whether a listener wants a path's earlier value.

        That excludes the deadlines of an expiring map, since reading them at each write would cost O(n).
        """
        is_bookkeeping = path[0] in self.expiring and path[1:2] not in ((), (VALUES,))
        return not is_bookkeeping and self.feed.wants_before(path)

    def announce_reload(self, previous: Document, origin: str) -> None:
        """Have `document` report to the listeners of the `previous` one, and tell them that every value may differ."""
        if self.feed.callbacks or self.feed.iterators:
            document = self.document
            document.on_change = self.publish
            document.utf16 = previous.utf16
            if previous.wants_before is not None:
                document.wants_before = self.wants_before
            paths = tuple((name,) for name in sorted({*previous.root.names(), *document.root.names()}))
            self.publish(Change(Dot(origin, 0), False, paths, {}))
