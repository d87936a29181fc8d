"""The host of a member of `tcb-dynamic` that comes back: it writes down its inputs, and replays them.

With `apply`, one record holds what came in, what was taken and sent, and the rows that changed through it. Records end
only between two steps of the application, so a kill leaves all of a step or nothing; if nothing, nobody has seen its
messages. A replay loads the rows, and never calls the application.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from causalcast.model import Delivered, Lost, MembershipChanged, Roster, StateTransferError
from causalcast.protocols.ordering.tcb_dynamic_backlog import MARKS_WHILE_ABSENT, PAGE_WEIGHT
from causalcast.runtime import inputs
from causalcast.runtime.address import Address
from causalcast.runtime.dynamic_host import DynamicHost
from causalcast.runtime.journal import JournalError
from causalcast.runtime.life import HAS_LEFT, WAS_EVICTED, Will
from causalcast.runtime.limits import LINGER_S
from causalcast.runtime.recovery import MovingState
from causalcast.runtime.replay import FIRST_RELEASE
from causalcast.runtime.threads import in_thread

if TYPE_CHECKING:
    from collections.abc import Sequence

    from causalcast.model import CausalcastError, Event, ProcessId
    from causalcast.runtime.journal import Journal
    from causalcast.runtime.link import Link
    from causalcast.runtime.member_link import MemberLink
    from causalcast.runtime.recovery import HostState, Past, Sent


class JournaledHost(DynamicHost):
    """A `DynamicHost` with a journal."""

    _journal: Journal

    def __init__(self, *arguments: Any) -> None:
        """Takes what `DynamicHost` takes; the journal is given."""
        super().__init__(*arguments)
        self._atomic = self.dynamics.apply is not None
        self._committing = False
        self._applied = 0
        """Events taken that the journal has not been told of."""
        self._given: deque[bytes | None] = deque()
        self._introduced: dict[ProcessId, tuple[int, Address]] = {}
        """What the journal says of peers since its snapshot, as far as this start of the process has met them."""
        self.table.on_change = self._commit_soon
        self._journal.least_log = self._least_log

    @property
    def is_spent(self) -> bool:
        """Whether the life in the journal cannot go on, and has nothing left to hand over."""
        life = self.life
        if not life.entered:
            return life.begun or bool(life.identity)
        owed = (*(self.undone or ()), *self.queue) if self.dynamics.redeliver and life.over == WAS_EVICTED else ()
        return bool(life.over) and not any(isinstance(event, Delivered | Lost) for event in owed)

    def will(self) -> Will:
        """What the next life of this name has to know."""
        life = self.life
        if not life.entered:
            return life.will
        contacts = tuple(filter(None, map(self._dynamic.address_of, self.membership.present())))
        own = self.unconfirmed(certain=not life.outdated) if life.over == WAS_EVICTED else ()
        return Will(contacts, (*own, *life.will.unconfirmed))

    # ------------------------------------------------------------------ what is written

    def _note(self, entry: inputs.AnyInput) -> None:
        if self._applied:
            self._note_applied()
        super()._note(entry)

    def _note_applied(self) -> None:
        self._journal.append(inputs.Applied(self._applied, time.time_ns()))
        self._applied = 0

    def _note_take(self, journal: Journal) -> None:
        if self._atomic:
            self._applied += 1
            if not self._committing:
                self._commit_soon()
        elif (done := journal.take(time.time_ns())) == self._journal_fails:
            self._written(done)

    def _write_ahead(self, journal: Journal, entry: inputs.AnyInput) -> None:
        if self._atomic:
            self._note(entry)
            self._commit_soon()
        else:
            super()._write_ahead(journal, entry)

    def _commit_soon(self) -> None:
        if not self._committing and not self._journal.closed:
            self._committing = True
            asyncio.get_running_loop().call_soon(self._commit_now)

    def _commit_now(self) -> None:
        self.commit()
        self._committing = False

    def _before_commit(self) -> None:
        if self._atomic:
            self.flush_application()
            if self.table.changed:
                self._note(inputs.Changed(self.table.drain()))
            elif self._applied:
                self._note_applied()

    def tick(self) -> None:
        super().tick()
        if self.pages.released and not self.pages:
            self._checkpoint_soon()
        self.commit()

    def _least_log(self) -> int:
        """A large graph soon becomes stable or goes to the backlog. A snapshot before that would double its memory."""
        return (len(self.membership.ordering.backlog.marks) - 2 * MARKS_WHILE_ABSENT) * PAGE_WEIGHT // 2

    def _replace(self, journal: Journal, snapshot: bytes) -> bool:
        pages = self.pages
        before, after = pages.sync if pages else None, partial(pages.reuse, list(pages.released))
        accepted = journal.replace(snapshot, self.table.unsaved, before=before, after=after)
        if accepted:
            pages.released.clear()
            self.table.unsaved = {}
        return accepted

    def load_rows(self, rows: Sequence[tuple[str, bytes | None]]) -> None:
        super().load_rows(rows)
        self.table.unsaved.update(rows)

    async def save(self) -> None:
        if self.table.unsaved:
            self._checkpoint()
            await self.durable()
        if self.table.unsaved:
            raise JournalError(f"the journal {self._journal.path} cannot take the group's state; make room on its disk")

    def met(self, link: Link) -> None:
        where = cast("MemberLink", link).where
        assert where is not None
        if self._introduced.get(link.peer) != (link.incarnation, where):
            self._introduced[link.peer] = (link.incarnation, where)
            self._note(inputs.Met(link.peer, link.incarnation, *where))

    def departed(self, link: Link) -> None:
        super().departed(link)
        self._note(inputs.Departed(link.peer))

    def fail(self, failure: CausalcastError) -> None:
        super().fail(failure)
        self._journal.close()

    async def close(self, timeout: float = LINGER_S) -> None:
        if self._live and self.failure is None and (self.over or (self.life.begun and not self.life.entered)):
            # Nobody is to expect it back.
            self.leaves = True
        if self.leaves and self._live:
            self._note(inputs.Ended())
        if self._atomic and self._live and not self.commit() and self.failure is None:
            text = f"closes although {self._journal.path} cannot be written: any send since it failed is lost"
            self.log(logging.ERROR, text)
        await super().close(timeout)

    def _moving_state(self) -> MovingState:
        mesh = self._dynamic
        pieces = {peer: link.pieces for peer, link in mesh.links.items() if link.pieces}
        loose = {name: code for name, (code, _) in self._loose.items()}
        # Who comes again may have no link in it.
        self._introduced.clear()
        self.life.busy = self.joins.busy
        return MovingState(mesh.book.all(), pieces, mesh.gone, loose, self.life, self.pages.snapshot())

    # ------------------------------------------------------------------ recovery

    async def read_rows(self) -> None:
        """Load the state as of the snapshot, beside the event loop; before `recover`. Raises `JournalError`."""
        if self._atomic:
            await in_thread(lambda: self.table.load(self._journal.rows()))

    def recover(self) -> Past | None:
        past = super().recover()
        life = self.life
        if life.entered and not life.over and life.applies != self._atomic:
            raise JournalError(
                f"the journal {self._journal.path} was written {'with' if life.applies else 'without'} apply=, so the "
                "state would lack messages; open it as before, or remove it to join afresh; it is left as it is"
            )
        self._dynamic.recalled()
        self._full = {link for link in self._full if link.peer in self.membership.neighbours}
        self.membership.first_rules = False
        self.leaves = self.membership.leaving
        self.over = life.over == WAS_EVICTED
        self._retired = self._retired or bool(life.over)
        self.joins.busy = True
        # `give_state` has nothing to give before the application has loaded what it keeps, and asks for an event.
        self.busy = life.entered
        return past if life.entered else None

    def _begin_life(self, number: int) -> None:
        self._dynamic.life = number

    def _restore(self, snapshot: bytes) -> int:
        if not snapshot:
            self.pages.restore(b"")
        rows = super()._restore(snapshot)
        self._adopt()
        self.joins.busy = self.life.busy
        self._retired = self.membership.is_out
        return rows

    def _restore_links(self, state: HostState) -> None:
        moving = state.moving
        assert moving is not None
        self.life = moving.life
        self.pages.restore(moving.pages)
        self.name = self.life.identity or self.name
        self._members = Roster((self.name,), group=self.group)
        self._dynamic.assume(self.name, self.life.group_id)
        self._dynamic.restore(moving, state.links, state.frames)
        for name, code in moving.loose.items():
            self._let_go_soon(name, code)

    def _repeat(self, entry: inputs.AnyInput) -> tuple[int, Sent | Event | None] | None:
        self.membership.first_rules = self._replay.writer == FIRST_RELEASE
        if isinstance(entry, inputs.Taken):
            self.joins.busy = True
            if isinstance(event := self.queue[0], MembershipChanged) and self.name in event.joined:
                self.life.entered = True
        elif isinstance(entry, inputs.Recovered):
            self.joins.busy = self.life.entered
            if not self.life.entered:
                # There is no trace yet that could go on.
                return None
        return super()._repeat(entry)

    def _act(self, entry: inputs.AnyInput) -> None:
        mesh = self._dynamic
        match entry:
            case inputs.Received(peer, bodies):
                link = mesh.links[peer]
                for body in () if self._retired else bodies:
                    self._receive(link, body)
                link.recall(frames=len(bodies))
            case inputs.Changed(rows):
                self.table.load(rows.items())
                self.table.unsaved.update(rows)
            case inputs.Met(peer, incarnation, host, port):
                mesh.recall(peer, incarnation, Address(host, port))
            case inputs.Departed(peer):
                mesh.recall_departure(peer)
                if not self._retired:
                    self._process.suspect(peer)
            case inputs.Ended():
                self.life.over, self._retired = self.life.over or HAS_LEFT, True
            # 0.1.0 admitted joiners whenever the application rested, and sent the state inside the protocol.
            case inputs.Rested():
                self.joins.busy = False
                if self.joins.requests:
                    self.membership.ordering.settle()
            case inputs.Given(state):
                self._given.append(state)
                self.joins.give_state = self._give_again
            case _:
                super()._act(entry)

    def _give_again(self) -> bytes | None:
        if not self._given:
            return None
        state = self._given.popleft()
        if state is None:
            raise StateTransferError(f"{self.name} could not give its state")
        return state
