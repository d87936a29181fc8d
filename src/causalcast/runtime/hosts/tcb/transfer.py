"""A state transfer sends a copy of a member's state to one joiner, and resumes after a broken connection.

The joiner numbers its fetches, and says how many chunks of the present one it has. The contact keeps the chunks that
are not acknowledged, which `STATE_WINDOW_BYTES` bounds, and resumes after the joiner's last one.
The module has no input or output.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from causalcast.runtime.hosts.state import TableCopy
from causalcast.runtime.limits import STATE_CHUNK_BYTES, STATE_CHUNK_ROWS
from causalcast.runtime.links.rpc import Fetch, RowChunk
from causalcast.runtime.transport.frames import LinkError


class StateTransfer:
    """The snapshot of the state that is being sent to one joiner, and the position in the joiner's current fetch.

    The chunks of a fetch are in this order: the first `_acknowledged` chunks, which are dropped, then `_sent`, then
    `_again`, which were sent on a connection that broke, then the chunks that `_chunks` has not made yet.
    """

    def __init__(self, copy: TableCopy, expires: float) -> None:
        self.copy = copy
        self.expires = expires
        """The time at which the state transfer is dropped, unless the joiner fetches more before then."""
        self.carrier: object = None
        """The RPC that currently carries the state transfer. An earlier RPC stops when it sees that it is replaced."""
        self._number = 0
        self._chunks: Iterator[RowChunk] = iter(())
        self._acknowledged = 0
        self._sent: deque[RowChunk] = deque()
        self._again: deque[RowChunk] = deque()

    def seek(self, fetch: Fetch) -> None:
        """Begin `fetch`, or resume it where its connection broke. Raises `LinkError`, and then changes nothing."""
        if fetch.number <= self._number:
            arrived = fetch.received - self._acknowledged
            if fetch.number < self._number or not 0 <= arrived <= len(self._sent) + len(self._again):
                raise LinkError(f"the copy cannot resume at chunk {fetch.received} of fetch {fetch.number}")
            self._again = deque([*self._sent, *self._again][arrived:])
        elif fetch.received or self.copy.closed != (fetch.part == "rest"):
            raise LinkError(f"the {fetch.part} of the state cannot be fetched now")
        else:
            self._chunks = chunks_of(self.copy.rows() if fetch.part == "rows" else self.copy.changes())
            self._again.clear()
        self._number = fetch.number
        self._acknowledged = fetch.received
        self._sent.clear()

    def next(self, unacknowledged: int) -> RowChunk | None:
        """Return the next chunk of state, if any, and drop all sent chunks except the last `unacknowledged`."""
        while len(self._sent) > unacknowledged:
            self._sent.popleft()
            self._acknowledged += 1
        chunk = self._again.popleft() if self._again else next(self._chunks, None)
        if chunk is None:
            return None
        if chunk.last:
            chunk = replace(chunk, is_current=self._has_few_changes())
        self._sent.append(chunk)
        return chunk

    def _has_few_changes(self) -> bool:
        changed = self.copy.changed
        return len(changed) < STATE_CHUNK_ROWS and sum(len(row or b"") for row in changed.values()) < STATE_CHUNK_BYTES


def chunks_of(rows: Iterable[tuple[str, bytes | None]]) -> Iterator[RowChunk]:
    """Yield the chunks that carry `rows`. A long value is split, and the last chunk is marked and may be empty."""
    parts = []
    size = 0
    for key, value in rows:
        length = len(value or b"")
        for start in range(0, length or 1, STATE_CHUNK_BYTES):
            part = value and value[start : start + STATE_CHUNK_BYTES]
            parts.append((key, part, start + STATE_CHUNK_BYTES < length))
            size += len(key) + length - start
            if size >= STATE_CHUNK_BYTES or len(parts) >= STATE_CHUNK_ROWS:
                yield RowChunk(parts)
                parts = []
                size = 0
    yield RowChunk(parts, last=True)


def whole_rows(chunk: RowChunk, pieces: list[bytes]) -> list[tuple[str, bytes | None]]:
    """Return the rows that end in `chunk`. `pieces` keeps the beginning of a row from one chunk to the next."""
    rows = []
    for key, piece, more in chunk.parts:
        pieces.append(piece or b"")
        if not more:
            rows.append((key, piece and b"".join(pieces)))
            pieces.clear()
    return rows
