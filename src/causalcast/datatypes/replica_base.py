"""This module has what replicas and followers have in common: their values, changes and tokens."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable
from functools import cached_property
from typing import Any, NoReturn

from causalcast.datatypes.core.errors import BatchError
from causalcast.datatypes.core.options import require_plain
from causalcast.datatypes.core.timeline import Token
from causalcast.datatypes.crdts.expiring import ExpiringMap
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.documents.changes import Change, ChangeSelection
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.documents.versions import token_of
from causalcast.datatypes.features.feed import Changes
from causalcast.datatypes.hosting.owner import DocumentOwner
from causalcast.datatypes.records.defaults import DrawnDefaults
from causalcast.datatypes.records.mapping import Records


class NotEntered:
    """This stands in for what a replica has only once it is entered."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError("enter the replica first: async with causalcast.datatypes.open(...) as replica")


class CurrentDocument:
    """The handles of a worker or follower have this in place of a document, since theirs can be replaced."""

    __slots__ = ("_owner",)

    def __init__(self, owner: ReplicaBase) -> None:
        self._owner = owner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._owner._host.document, name)


class ReplicaBase(SharedMap):
    """The top-level map of one process's copy."""

    _document: Document
    _host: DocumentOwner

    def expiring(self, name: str) -> ExpiringMap:
        """Return a map whose entries have a TTL. From this call on, the replica removes its expired entries."""
        entries = ExpiringMap(self.map(name), lambda: self._host.now_us() / 1e6)
        self._host.expiring[name] = entries
        self._host.sweep_later()
        return entries

    def records[T](self, name: str, kind: type[T]) -> Records[T]:
        """Return a mapping of names to instances of `kind`: a dataclass, a `msgspec.Struct` or a Pydantic model.

        From this call on, what an edit leaves of a concurrently deleted record is removed in the background.
        """
        records = Records(self.map(name), kind)
        records._defaults = self._drawn_defaults[records.path[0]]
        self._host.sweep_records(records.path[0])
        return records

    @cached_property
    def _drawn_defaults(self) -> defaultdict[str, DrawnDefaults]:
        """The generated defaults of each map of records. They outlast a worker's host."""
        return defaultdict(lambda: DrawnDefaults(lambda write, then: self._host.write_later(write, then)))  # noqa: PLW0108

    async def wait_for(self, token: str, timeout: float | None = None) -> None:
        """Wait until this replica has all writes that a token of any member, or a version of a text, stands for.

        Raises `TokenError`, `GroupClosedError`, and `TimeoutError` after `timeout` seconds. Always set a timeout: the
        last writes of an evicted member may never arrive.

        A day after that eviction the group forgets the writer, and the call returns without those writes.
        """
        self._require_no_batch("wait_for")
        cut = self._cut(token)
        host = self._host
        try:
            async with asyncio.timeout(timeout):
                while not host.document.timeline.covers(cut):
                    host.check_open()
                    host.progress.clear()
                    await host.progress.wait()
                    host.document.timeline.check(cut, host.document.origin)
        except TimeoutError:
            if late := host.document.timeline.lacking(self._cut(token)):
                raise TimeoutError(f"after {timeout} s {host.name} lacks batches of {', '.join(late)}") from None

    def changes(
        self, path: str | Iterable[str] = (), *, utf16: bool = False, before: bool = False
    ) -> AsyncIterator[Change]:
        """Iterate over the batches applied from this call on, including this replica's own, until `close`.

        `path`, `utf16` and `before` are as for `subscribe`. An iterator that falls 65,536 changes behind raises
        `NoRoomError`.
        """
        changes = Changes(ChangeSelection(path, utf16=utf16, before=before))
        self._listen("changes", utf16=utf16, before=before)
        self._host.feed.iterators.add(changes)
        return changes

    def subscribe(
        self,
        callback: Callable[[Change], object],
        path: str | Iterable[str] = (),
        *,
        utf16: bool = False,
        before: bool = False,
    ) -> Callable[[], None]:
        """Call `callback` right after each batch, and return the function that unsubscribes.

        The callback may read and write, and its exceptions are logged. With `path`, which is a name or the names from
        the top, the callback gets only changes to that value or within that value. With `utf16`, the edits of texts
        count UTF-16 code units, as JavaScript does. With `before`, a change includes the earlier values, which costs a
        read for each write.
        """
        require_plain(callback)
        selection = ChangeSelection(path, utf16=utf16, before=before)
        self._listen("subscribe", utf16=utf16, before=before)

        def unsubscribe() -> None:
            self._host.feed.callbacks.pop(unsubscribe, None)

        self._host.feed.callbacks[unsubscribe] = selection, callback
        return unsubscribe

    def _cut(self, token: str) -> Token:
        cut = Token.parse(token_of(token), self._host.group_id)
        self._document.timeline.check(cut, self._document.origin)
        return cut

    def _listen(self, method: str, *, utf16: bool, before: bool) -> None:
        self._require_no_batch(method)
        if not self._host.reopens:
            self._host.check_open()
        self._host.document.utf16 |= utf16
        if before:
            self._host.document.wants_before = self._host.wants_before
        self._host.document.on_change = self._host.publish

    def _require_no_batch(self, method: str) -> None:
        if self._document.in_batch:
            raise BatchError(f"{method}() cannot be used inside a batch, which is not sent yet; call it afterwards")
