"""The replicated state of an overlay, for `apply` with `merge`. Dias 2020 names such a database as future work.

There is one rule: rows travel wherever counts travel without their messages. That is a join (`State`) and a gap
(`Skip`), see `safelinks`. So a member's rows always have the effects of exactly the messages that it counts.

A state may be large, and keeps changing. So it is sent ahead in chunks, followed by its changes, while all else goes
on. The last changes go out in the same step as the `State` or `Skip`, on the same session. A joiner loads the chunks as
they come. A member with a gap sets aside the rows that differ from its own, and merges them in one step with the
`Skip`, so that its application never sees half of a merge. That step costs O(rows that differ).

The application must have applied its whole queue whenever rows are given or merged. The host sees to that.
"""

from __future__ import annotations

import asyncio
import time
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, NoReturn

import msgspec

from causalcast.model import UnsupportedByStackError
from causalcast.protocols import WireMessage
from causalcast.runtime.hosts.state import State, StateTable, TableCopy
from causalcast.runtime.limits import BUSY_CONTACT_S, FORWARDED_ROWS_BYTES, STATE_CHUNK_BYTES, STATE_CHUNK_ROWS
from causalcast.runtime.transport.frames import EARLY, LinkError
from causalcast.waiting import QUICK_POLL_S, SLOW_POLL_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.overlay.session import Session
    from causalcast.runtime.hosts.overlay.sessions import Sessions

_decode_rows: Final = msgspec.msgpack.Decoder(dict[str, bytes]).decode


class WantRows(WireMessage, frozen=True, array_like=True, gc=False, tag=182):
    """A joiner asks its contact for the state. It asks to join when `RowsSent` has come."""


class RowsBegin(WireMessage, frozen=True, array_like=True, gc=False, tag=183):
    """A new copy of the state begins. The receiver discards what it has set aside of an earlier one."""


class RowPiece(WireMessage, frozen=True, array_like=True, gc=False, tag=184):
    """A piece of an encoded map of rows. A map has several pieces only if one row is larger than a chunk."""

    data: bytes
    is_last: bool


class RowsSent(WireMessage, frozen=True, array_like=True, gc=False, tag=185):
    """All rows have been sent once, and only their changes follow."""


ROW_MESSAGES: Final = (WantRows, RowsBegin, RowPiece, RowsSent)


class MergedState(State):
    """`Group.state` in an overlay. A row that was deleted would come back with the next merge, so none can be."""

    __slots__ = ()

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise UnsupportedByStackError(
            "a state with merge= cannot delete, withhold or delegate rows, since the next merge would bring them back; "
            "store a value that marks the row as deleted (a tombstone)"
        )

    __delitem__ = remove = delegate = withhold = convert = record = _refuse


class _OutgoingCopy:
    """One copy of the state on its way to one peer."""

    def __init__(self, table: StateTable, session: Session, chunk_bytes: int) -> None:
        self.session = session
        self.copy = TableCopy(table)
        self.pieces = _pieces(self.copy.rows(), chunk_bytes)
        """What is still to be sent of the present round."""
        self.is_ready = False


class _IncomingCopy:
    """What has come of one peer's copy."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.pieces: list[bytes] = []
        self.differing: dict[str, bytes] = {}


class ReplicatedRows:
    """The state of one member, and its copies to and from peers. It is the `Rows` of the member's protocol."""

    def __init__(
        self,
        sessions: Sessions,
        say: Callable[[Sequence[ProcessId], WireMessage], None],
        merge: Callable[[str, bytes, bytes], bytes],
        call: Callable[[Callable[[], None]], object],
    ) -> None:
        """`say` sends a message of the host's own. `call` runs the application's `merge`, and raises `ApplyError`."""
        self.table = StateTable(MergedState)
        self.table.awaits_load = True
        self.is_joining = False
        """Whether the rows that come are this member's first state."""
        self.is_current = False
        """Whether the application has applied all that was delivered. The host sets it ahead of each use."""
        self.is_fetched = False
        """Whether a joiner has all rows of its contact, apart from the latest changes."""
        self.received = 0
        """How many pieces have come. A join goes on for as long as this grows."""
        self._state = State(self.table)
        self._sessions = sessions
        self._say = say
        self._merge = merge
        self._call = call
        self._chunk_bytes = min(STATE_CHUNK_BYTES, sessions.me.frame_limit // 2)
        self._outgoing: dict[ProcessId, _OutgoingCopy] = {}
        self._incoming: dict[ProcessId, _IncomingCopy] = {}

    # ------------------------------------------------------------------ giving

    def prepare(self, peer: ProcessId) -> bool:
        """Begin to send the rows to `peer`, unless that has begun. Return whether `finish` may be called."""
        session = self._sessions.session_with(peer)
        outgoing = self._outgoing.get(peer)
        if outgoing is not None and outgoing.session is session:
            return outgoing.is_ready and self.is_current
        self._end(peer)
        if session is not None:
            self._outgoing[peer] = _OutgoingCopy(self.table, session, self._chunk_bytes)
            self._sessions.spawn(self._send(peer, self._outgoing[peer]), f"causalcast sends its state to {peer}")
        return False

    def finish(self, peer: ProcessId) -> None:
        """Send the last changes, so that `peer` has the rows exactly as they are now."""
        outgoing = self._outgoing[peer]
        for piece in chain(outgoing.pieces, _pieces(outgoing.copy.changes(), self._chunk_bytes)):
            self._say((peer,), piece)
        self._end(peer)

    def cancel(self, peer: ProcessId) -> None:
        """Stop sending the rows to `peer`, which needs them no longer."""
        if peer in self._outgoing:
            self._end(peer)
            self._say((peer,), RowsBegin())

    def _end(self, peer: ProcessId) -> None:
        if (outgoing := self._outgoing.pop(peer, None)) is not None:
            outgoing.copy.close()

    async def _send(self, peer: ProcessId, outgoing: _OutgoingCopy) -> None:
        """Send one piece in each turn of the event loop, while little waits on the session."""
        session = outgoing.session
        has_begun = False
        deadline = float("inf")
        while self._outgoing.get(peer) is outgoing:
            pause = 0.0
            if self._sessions.session_with(peer) is not session or time.monotonic() > deadline:
                self._end(peer)
            elif self.table.awaits_load or session.unsent_bytes > 2 * self._chunk_bytes:
                pause = QUICK_POLL_S
            elif not has_begun:
                has_begun = True
                self._say((peer,), RowsBegin())
            elif (piece := next(outgoing.pieces, None)) is not None:
                self._say((peer,), piece)
            else:
                outgoing.pieces = _pieces(outgoing.copy.changes(), self._chunk_bytes)
                if outgoing.is_ready:
                    pause = SLOW_POLL_S
                else:
                    outgoing.is_ready = True
                    deadline = time.monotonic() + BUSY_CONTACT_S
                    self._say((peer,), RowsSent())
            await asyncio.sleep(pause)

    # ------------------------------------------------------------------ taking

    def receive(self, session: Session, message: WireMessage) -> None:
        """Handle one of `ROW_MESSAGES`. Raises `LinkError`, and what decoding raises."""
        match message:
            case WantRows():
                self.prepare(session.peer)
            case RowsBegin():
                self._incoming[session.peer] = _IncomingCopy(session)
            case RowsSent():
                self.is_fetched = True
            case RowPiece(data, is_last):
                incoming = self._copy_from(session.peer)
                incoming.pieces.append(data)
                self.received += 1
                if is_last:
                    self._set_aside(incoming, _decode_rows(b"".join(incoming.pieces)))
                    incoming.pieces.clear()

    def _copy_from(self, peer: ProcessId) -> _IncomingCopy:
        if peer not in self._incoming:
            raise LinkError(f"a part of the state of {peer} was lost with an earlier connection", EARLY)
        return self._incoming[peer]

    def _set_aside(self, incoming: _IncomingCopy, rows: dict[str, bytes]) -> None:
        if self.is_joining:
            self.table.load(rows.items())
            return
        # A row that equals this member's has nothing new, also if this member's changes before the merge.
        for key, value in rows.items():
            if self._state.get(key) == value:
                incoming.differing.pop(key, None)
            else:
                incoming.differing[key] = value

    def merge(self, peer: ProcessId, rows: bytes) -> bytes | None:
        """Merge `rows`, or the copy from `peer` if they are empty. Raises `ApplyError` and `LinkError`.

        Returns the rows that have changed, encoded, or `None` if these are too many for one frame.
        """
        theirs = _decode_rows(rows) if rows else self._copy_from(peer).differing
        changed: dict[str, bytes] = {}

        def merge_all() -> None:
            state = self._state
            for key, value in theirs.items():
                mine = state.get(key)
                merged = value if mine is None or mine == value else self._merge(key, mine, value)
                if merged != mine:
                    state[key] = merged
                    changed[key] = merged

        self._call(merge_all)
        if not rows:
            del self._incoming[peer]
        most = min(FORWARDED_ROWS_BYTES, self._sessions.me.frame_limit // 4)
        if sum(map(len, changed.values())) > most or len(encoded := msgspec.msgpack.encode(changed)) > most:
            return None
        return encoded

    def forget_ended(self) -> None:
        """Discard the copies whose session has ended."""
        current = self._sessions.session_with
        self._incoming = {peer: each for peer, each in self._incoming.items() if current(peer) is each.session}


def _pieces(rows: Iterable[tuple[str, bytes | None]], chunk_bytes: int) -> Iterator[RowPiece]:
    """Yield the rows in pieces of at most `chunk_bytes`."""
    batch = {}
    size = 0
    for row in chain(rows, (None,)):
        if row is not None:
            batch[row[0]] = row[1]
            size += len(row[0]) + len(row[1] or b"")
        if batch and (row is None or size >= chunk_bytes // 2 or len(batch) >= STATE_CHUNK_ROWS):
            data = msgspec.msgpack.encode(batch)
            batch = {}
            size = 0
            for start in range(0, len(data), chunk_bytes):
                yield RowPiece(data[start : start + chunk_bytes], is_last=start + chunk_bytes >= len(data))
