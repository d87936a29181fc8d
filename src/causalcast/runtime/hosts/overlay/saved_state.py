"""The journal of an overlay with `merge` has the member's rows, and the counts of the messages that they contain.

It is no log of inputs. The file is like a member that was away: the next start merges it with its contact's state, and
gives the group what that lacks. Each start has a new identity, so an old copy of the file does no harm, and no message
waits for the disk.

The storage is a `JournalFile`, with its version, checksums and lock. Its snapshot is the counts. A save is one
transaction in a thread, and costs O(changed rows + origins). The event loop only hands the changes over.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sqlite3
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from causalcast.model import Delivered
from causalcast.runtime.journal.database import JournalError, JournalFile, decoded_keys, explain
from causalcast.runtime.journal.disk import DiskWorker, call_from_thread, finished
from causalcast.runtime.journal.threads import in_thread
from causalcast.runtime.limits import SAVE_S
from causalcast.whole_files import sync_folder

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from causalcast.model import ProcessId
    from causalcast.protocols.dissemination.safelinks import SafeLinks
    from causalcast.runtime.hosts.base import BaseHost
    from causalcast.runtime.hosts.state import Changes, StateTable
    from causalcast.runtime.journal.database import JournalOwner

_decode_counts: Final = msgspec.msgpack.Decoder(dict[str, int]).decode


class _Save(NamedTuple):
    """The rows that have changed since the save before, and the counts of the state that results."""

    changes: Changes
    counts: dict[ProcessId, int]


async def open_saved_state(
    path: Path, owner: JournalOwner, host: BaseHost, table: StateTable, layer: SafeLinks
) -> SavedState:
    """Load the journal at `path` into `table` and `layer`, or create it. Raises `JournalError`."""
    file, counts = await in_thread(partial(_read, path, owner, table), lambda result: result[0].close())
    layer.restore(counts)
    return SavedState(file, host, table, layer)


def _read(path: Path, owner: JournalOwner, table: StateTable) -> tuple[JournalFile, dict[ProcessId, int]]:
    with contextlib.ExitStack() as undo:
        file = undo.enter_context(contextlib.closing(JournalFile(path, owner)))
        try:
            file.check(owner)
            snapshot = file.snapshot()
            counts = _decode_counts(snapshot) if snapshot else {}
            for keys, values in file.row_groups():
                table.load(zip(decoded_keys(keys), values, strict=True))
            sync_folder(path.resolve())
        except OSError as error:
            raise JournalError(f"the journal {path} cannot be opened: {explain(error)}") from None
        except (sqlite3.Error, msgspec.DecodeError, ValueError, TypeError) as error:
            raise file.damaged(explain(error)) from None
        undo.pop_all()
    return file, counts


class SavedState:
    """Saves one member's state every `SAVE_S`, on request, and at its close.

    One save runs at a time, and one that has failed is repeated before the next. So a full or hung disk costs at most
    one older version of each row in memory, and the member keeps working.
    """

    def __init__(self, file: JournalFile, host: BaseHost, table: StateTable, layer: SafeLinks) -> None:
        self.obstacle = ""
        """While saves fail, the reason, in words that follow "it waits for"."""
        self._file = file
        self._host = host
        self._table = table
        self._layer = layer
        self._loop = asyncio.get_running_loop()
        self._worker = DiskWorker("causalcast saves its state")
        self._failed: _Save | None = None
        self._is_saving = False
        self._is_closed = False
        self._requests: list[Callable[[bool], object]] = []
        """The callbacks of those who wait for a save that has not begun."""
        self._timer = self._loop.call_later(SAVE_S, self._tick)
        table.on_change = lambda: None  # changes are tracked, and wait for the next save

    def request(self, on_end: Callable[[bool], object]) -> None:
        """Save the present state, and later tell `on_end` whether it is on the disk."""
        self._requests.append(on_end)
        self._loop.call_soon(self._begin)

    async def commit(self) -> None:
        """Return once the present state is on the disk. Raises `JournalError`, or the member's failure."""
        ended: asyncio.Future[bool] = self._loop.create_future()
        self.request(ended.set_result)
        if not await asyncio.shield(ended):
            reason = f"it waits for {self.obstacle}" if self.obstacle else "it has closed"
            raise self._host.failure or JournalError(f"{self._host.name} has not saved its state: {reason}")

    async def close(self, seconds: float) -> None:
        """Save a last time and release the file, waiting for at most `seconds`."""
        if self._is_closed:
            return
        self._timer.cancel()
        try:
            async with asyncio.timeout(seconds):
                try:
                    if self._is_whole:
                        await self.commit()
                except JournalError as error:
                    self._host.log(logging.ERROR, f"closes although {error}")
                finally:
                    self._is_closed = True
                    closing = self._worker.submit(self._file.close)
                    self._worker.stop()
                await finished(closing)
        except TimeoutError:
            self._host.log(logging.WARNING, f"closes before its last changes are known to be in {self._file.path}")

    @property
    def _is_whole(self) -> bool:
        """Whether the rows match the counts. During a join, or after a callback has raised, they do not."""
        return self._host.application is not None and self._host.failure is None

    def _tick(self) -> None:
        self._timer = self._loop.call_later(SAVE_S, self._tick)
        if not self._requests:
            self.request(lambda _: None)

    def _begin(self) -> None:
        if self._is_saving or not self._requests:
            return
        self._host.flush_application()
        if self._is_closed or not self._is_whole:
            self._answer(self._take_requests(), is_saved=False)
            return
        requests = [] if self._failed else self._take_requests()
        save = self._failed or self._take_changes()
        self._is_saving = True
        self._worker.start(
            partial(self._write, save), partial(call_from_thread, self._loop, self._ended, save, requests)
        )

    def _take_requests(self) -> list[Callable[[bool], object]]:
        requests = self._requests
        self._requests = []
        return requests

    def _take_changes(self) -> _Save:
        changes = self._table.changed
        if not changes:
            return _Save({}, {})
        self._table.changed = {}
        counts = self._layer.counts()
        # The protocol also counts the messages that still wait for `apply`.
        for event in reversed(self._host.queue):
            if type(event) is Delivered:
                counts[event.message.tag.origin] = event.message.tag.counter - 1
        return _Save(changes, counts)

    def _write(self, save: _Save) -> None:
        """Write `save`, in the worker's thread."""
        if save.changes:
            self._file.replace(0, msgspec.msgpack.encode(save.counts), [save.changes])
        for name in self._file.names:
            if name.is_lost():
                raise JournalError(f"{name.path} was deleted, moved or replaced; restart the member")

    def _ended(self, save: _Save, requests: list[Callable[[bool], object]], error: Exception | None) -> None:
        self._is_saving = False
        self._failed = None if error is None else save
        obstacle = "" if error is None else f"its journal {self._file.path}, which cannot be written: {explain(error)}"
        if obstacle and not self.obstacle:
            self._host.log(logging.ERROR, f"keeps its state only in memory, and waits for {obstacle}")
        elif self.obstacle and not obstacle:
            self._host.log(logging.WARNING, "can write its journal again")
        self.obstacle = obstacle
        self._answer(requests if error is None else requests + self._take_requests(), is_saved=error is None)
        self._begin()

    def _answer(self, requests: list[Callable[[bool], object]], *, is_saved: bool) -> None:
        for on_end in requests:
            self._loop.call_soon(on_end, is_saved)
