"""The part of a host that writes its journal.

With a journal every input is in it before anything that follows from it leaves this host: what the application asks
for and takes is written at once, what comes over links before anything is written to a connection.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING

from causalcast.runtime.base_host import BaseHost
from causalcast.runtime.journal import JournalError

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable

    from causalcast.model import Event, ProcessId
    from causalcast.runtime.inputs import AnyInput
    from causalcast.runtime.journal import Journal


class RecordingHost(BaseHost):
    """Records inputs, commits them, and replaces them by snapshots. Without a journal it does nothing."""

    snapshot: Callable[[int], bytes]
    """The subclass's method: all that must not be forgotten, while the trace has so many rows."""

    def __init__(self, name: ProcessId, group: str, journal: Journal | None) -> None:
        super().__init__(name, group)
        self._journal = journal
        self.undone: deque[Event] | None = None
        """With `redeliver`: the events and own messages whose effects the application has not kept yet."""
        self._journal_fails = False
        self._checkpointing = True
        """None is to begin: one is due already, or the trace is behind."""

    def done(self, count: int) -> None:
        """So many more of `undone` are done."""
        assert self._journal is not None
        assert self.undone is not None
        for _ in range(count):
            self.undone.popleft()
        if (written := self._journal.done(count)) == self._journal_fails:
            self._written(written)

    def commit(self) -> bool:
        """Store the inputs so far, so that they survive this process; returns whether that worked."""
        journal = self._journal
        if journal is None:
            return self.failure is None
        self._before_commit()
        return self.failure is None and (journal.closed or self._written(journal.commit()))

    async def secure(self) -> None:
        """Store the inputs so far, and wait for the disk as far as frames do. Raises `JournalError`."""
        journal = self._journal
        if journal is None:
            return
        stored = self.commit() and journal.secure()
        if stored and (synced := journal.barrier()) is not None:
            await asyncio.wait([synced])
            stored = not synced.cancelled()
        if not stored:
            raise self.failure or JournalError(f"the journal {journal.path} cannot be written; make room on its disk")

    async def durable(self) -> None:
        """Wait until the journal, if there is one, is on the disk as it is now. Raises `JournalError`."""
        if self._journal is not None:
            self._before_commit()
            await self._journal.durable()

    def may_write(self) -> bool:
        if self._journal is None:
            return self.failure is None
        self._before_commit()
        return not self._journal.closed and self._written(self._journal.secure())

    def _note_take(self, journal: Journal) -> None:
        done = journal.take(time.time_ns())
        if done == self._journal_fails:
            self._written(done)

    def _before_commit(self) -> None:
        """Complete the record that the journal is about to store."""

    def _write_ahead(self, journal: Journal, entry: AnyInput) -> None:
        try:
            journal.write_ahead(entry)
        except JournalError:
            self._written(done=False)
            raise
        if self._journal_fails:
            self._written(done=True)
        if journal.long:
            self._checkpoint_soon()

    def _note(self, entry: AnyInput) -> None:
        journal = self._journal
        assert journal is not None
        journal.append(entry)
        if journal.long:
            self._checkpoint_soon()

    def _written(self, done: bool) -> bool:
        """Say once that the journal cannot be written, and once that it can again; returns `done`."""
        journal = self._journal
        assert journal is not None
        # A small record may still fit into the tail while the file takes nothing.
        fails = not done or (self._journal_fails and bool(journal.failure))
        if fails != self._journal_fails:
            self._journal_fails = fails
            self.unwritable = f"room on the disk of the journal {journal.path}" if fails else ""
            if fails:
                text = f"the journal {journal.path} cannot be written: nothing is sent or acknowledged until it can"
                self.log(logging.ERROR, text)
            else:
                self.log(logging.WARNING, f"the journal {journal.path} can be written again")
            self.notify()
        return done

    def _checkpoint_soon(self) -> None:
        if not self._checkpointing:
            self._checkpointing = True
            asyncio.get_running_loop().call_soon(self._checkpoint)

    def _checkpoint(self) -> None:
        """Between two inputs: a snapshot takes the place of the journal's log."""
        self._checkpointing = False
        journal = self._journal
        assert journal is not None
        if not journal.closed and not self._echoes and self.commit():
            self._written(self._replace(journal, self.snapshot(self.rows())))

    def _replace(self, journal: Journal, snapshot: bytes) -> bool:
        return journal.replace(snapshot)
