"""A packed row contains a small collection in one `bytes`, in memory and in the journal.

It is a short form of the `Key` that the same writes would make, provided that each has seen all before it. Any other
write first turns the row into that `Key`, and settling packs it again. No pass visits a collection with elements.

| bytes | content |
|---|---|
| 5 | 0, which no compact string begins with; whether there is a deadline; kind; elements; those with a timestamp |
| 8, then two timestamps | only with a deadline: that, its lease, and the write that stated it unless it is the lease |
| two timestamps | the *head*, which is the last write, unless that is the birth; the *birth*, which is the first |
| each element | its further length (2), field, timestamp, value |

A field and a timestamp each follow a byte with their length. An element without a timestamp was written at the birth or
is stable. A row that was packed from a settled key has no birth. Elements keep the order of their arrival, but for
those of a list or stream, which are sorted. Every operation costs O(elements). `counters` keeps strings in this layout.
"""

from __future__ import annotations

from typing import Any, Final

from causalcast.datatypes.core.timeline import EPOCH_AT, ORIGIN_AT
from causalcast.store.data.forms.key import Deadline, Key
from causalcast.store.data.operations import NEVER
from causalcast.store.data.row_header import ELEMENT_COUNT, HAS_DEADLINE, PACKED_KIND
from causalcast.store.data.types.groups import is_of_group
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.values import Value
from causalcast.store.primitives import COMPILED, Buffer, compare, number, pack_score, score

MAX_PACKED_ELEMENTS: Final = 64 if COMPILED else 16
"""The most elements of a packed row. The interpreter walks over elements too slowly for more."""
MAX_PACKED_BYTES: Final = 4096
"""The greatest length of a packed row, which each write copies and journals whole."""
_MAX_COUNTED: Final = 255
"""The greatest length of a field or a timestamp, since one byte gives that length."""
_KIND = PACKED_KIND
_COUNT = ELEMENT_COUNT
_TIMESTAMPED = 4
_DEADLINE = 5
_LEASE = 13
_SORTED_SET, _LIST, _STREAM = b"zlx"


def header_of_one(kind: str, *, expiring: bool) -> bytes:
    """Return the first bytes of a row that has one element, without a timestamp."""
    return bytes((0, expiring, ord(kind), 1, 0))


def element_header(size: int) -> bytes:
    """Return what precedes a value of `size` bytes in an element that has neither a field nor a timestamp."""
    return (2 + size).to_bytes(2) + bytes(2)


def kind_of(row: bytes) -> str:
    """Return the letter of a row's type."""
    return chr(row[_KIND])


def is_of(row: bytes, kind: str) -> bool:
    """Return whether a row has the type with this letter."""
    return len(kind) == 1 and row[_KIND] == ord(kind[0])


def length(row: bytes) -> int:
    """Return the number of elements."""
    return row[_COUNT]


def deadline(row: bytes) -> int:
    """Return the deadline, or `NEVER`."""
    return number(row, _DEADLINE, _LEASE) if row[HAS_DEADLINE] else NEVER


def lease(row: bytes) -> bytes:
    """Return the lease of the deadline, or nothing."""
    return _counted(row, _LEASE) if row[HAS_DEADLINE] else b""


def head(row: bytes) -> bytes:
    """Return the timestamp of the last write, or nothing if there was none since the key settled."""
    at = head_at(row)
    return _counted(row, at if row[at] else at + 1)


def get(row: bytes, field: bytes) -> Any:
    """Return the value of a field, or `None`."""
    at = _seek(row, field, first_at(row))
    return None if at < 0 else _value(row, at)


def element(row: bytes, index: int) -> tuple[bytes, Any]:
    """Return the field and value at an index from 0 to below the length."""
    at = first_at(row)
    for _ in range(index):
        at += 2 + (row[at] << 8 | row[at + 1])
    return _counted(row, at + 2), _value(row, at)


def items(row: bytes) -> dict[bytes, Any]:
    """Return all fields with their values."""
    found = {}
    at = first_at(row)
    for _ in range(row[_COUNT]):
        found[_counted(row, at + 2)] = _value(row, at)
        at += 2 + (row[at] << 8 | row[at + 1])
    return found


def view(row: bytes) -> Value:
    """Return the content as a value of its own, which no write changes."""
    return KINDS[kind_of(row)](items(row), len(row))


def expand(row: bytes, key: Key) -> None:
    """Give an empty `Key` the state that a row stands for."""
    kind = kind_of(row)
    at = head_at(row)
    birth = _counted(row, at + 1 + row[at])
    value = key.part(kind)
    key.heads = ((head(row), kind),) if head(row) else ()
    if row[HAS_DEADLINE]:
        stated = _counted(row, _LEASE + 1 + row[_LEASE]) or lease(row)
        key.deadlines = (Deadline(stated, kind, deadline(row)),)
        key.leases = (lease(row),)
        key.covered = True
    elif birth:
        key.deadlines = (Deadline(birth, kind, NEVER),)
    at = first_at(row)
    for _ in range(row[_COUNT]):
        value.revert(_counted(row, at + 2), _value(row, at), _counted(row, at + 3 + row[at + 2]) or birth or None)
        at += 2 + (row[at] << 8 | row[at + 1])


def _counted(row: bytes, at: int) -> bytes:
    """Return the bytes that follow the byte at `at`, which gives their length."""
    return row[at + 1 : at + 1 + row[at]]


def head_at(row: bytes) -> int:
    """Return the offset of the head, which the birth follows."""
    if not row[HAS_DEADLINE]:
        return _DEADLINE
    at = _LEASE + 1 + row[_LEASE]
    return at + 1 + row[at]


def first_at(row: bytes) -> int:
    """Return the offset of the first element."""
    at = head_at(row) if row[HAS_DEADLINE] else _DEADLINE
    at += 1 + row[at]
    return at + 1 + row[at]


def _value(row: bytes, at: int) -> Any:
    """Return the value of the element at an offset."""
    start = at + 3 + row[at + 2]
    start += 1 + row[start]
    return score(row, start) if row[_KIND] == _SORTED_SET else row[start : at + 2 + (row[at] << 8 | row[at + 1])]


def _seek(row: bytes, field: bytes, at: int) -> int:
    """Return the offset of a field's element from `at` on, or else the complement of the offset where it belongs."""
    end = len(row)
    size = len(field)
    ordered = row[_KIND] in (_LIST, _STREAM)
    while at < end:
        if ordered:
            order = compare(row, at + 3, at + 3 + row[at + 2], field)
            if order >= 0:
                return ~at if order else at
        elif row[at + 2] == size and row.startswith(field, at + 3):
            return at
        at += 2 + (row[at] << 8 | row[at + 1])
    return ~end


class Packer:
    """A packer makes packed rows in a buffer that it reuses. The buffer is empty between two calls.

    Each method returns `None` if the result would pass a bound or cannot be packed. The key then needs a `Key`.
    """

    def __init__(self) -> None:
        self._work = Buffer()

    def empty(self, kind: str, birth: bytes, at: int, its_lease: bytes) -> bytes | None:
        """Return a row without elements, with the deadline `at` if there is a lease."""
        work = self._work
        letter = ord(kind)
        if max(len(birth), len(its_lease)) > _MAX_COUNTED:
            return None
        work.number((1 if its_lease else 0) << 24 | letter << 16, _DEADLINE)
        if its_lease:
            work.number(at, _LEASE - _DEADLINE)
            work.counted(its_lease)
            work.append(0)
        work.append(0)
        work.counted(birth)
        return work.take()

    def settled(self, value: Value, at: int, its_lease: bytes) -> bytes | None:
        """Return the row of a key that has no unsettled write."""
        row = self.empty(value.kind, b"", at, its_lease) if len(value.items) <= MAX_PACKED_ELEMENTS else None
        return None if row is None else self.assigned(row, dict(value.items.items()), b"", 0)

    def assigned(self, row: bytes, changes: dict[bytes, Any], timestamp: bytes, horizon: int) -> bytes | None:
        """Return a row with new values, of which `None` removes a field."""
        if len(timestamp) > _MAX_COUNTED or len(changes) > MAX_PACKED_ELEMENTS:
            return None
        if row[_TIMESTAMPED] > 1 + (row[_COUNT] >> 3):
            at = head_at(row) + 1
            if number(row, at + EPOCH_AT, at + ORIGIN_AT) != number(timestamp, EPOCH_AT, ORIGIN_AT):
                row = self._without_stable_timestamps(row, horizon)  # at most once in an epoch
        for field, value in changes.items():
            if row[_KIND] == _STREAM and is_of_group(field):
                return None
            changed = self._assigned(row, field, value, timestamp)
            if changed is None:
                return None
            row = changed
        return row

    def expiring(self, row: bytes, at: int, timestamp: bytes) -> bytes | None:
        """Return a row with the deadline `at`. It keeps its lease, or else `timestamp` begins one."""
        if len(timestamp) > _MAX_COUNTED:
            return None
        work = self._work
        start = head_at(row)
        work.number(1, _KIND)
        work.span(row, _KIND, _DEADLINE)
        work.number(at, _LEASE - _DEADLINE)
        work.counted(lease(row) or timestamp)
        work.counted(timestamp if row[HAS_DEADLINE] else b"")
        work.counted(timestamp)
        work.span(row, start + 1 + row[start], len(row))
        return work.take()

    def _assigned(self, row: bytes, field: bytes, value: Any, timestamp: bytes) -> bytes | None:
        """Return a row with one field assigned, or removed if `value` is `None`. The write becomes the head."""
        if type(value) is tuple:  # a field with a deadline
            return None
        last_at = head_at(row)
        birth_at = last_at + 1 + row[last_at]
        if row[birth_at] == len(timestamp) and row.startswith(timestamp, birth_at + 1):
            timestamp = b""
        count = row[_COUNT]
        timestamped = row[_TIMESTAMPED]
        start = _seek(row, field, birth_at + 1 + row[birth_at])
        if start < 0:
            start = ~start
            stop = start
        else:
            stop = start + 2 + (row[start] << 8 | row[start + 1])
            count -= 1
            timestamped -= row[start + 3 + row[start + 2]] > 0
        data = b""
        size = 0
        if value is not None:
            data = pack_score(value) if row[_KIND] == _SORTED_SET else value
            size = 2 + len(field) + len(timestamp) + len(data)
            count += 1
            timestamped += len(timestamp) > 0
            if count > MAX_PACKED_ELEMENTS or len(field) > _MAX_COUNTED:
                return None
            if len(row) - (stop - start) + size > MAX_PACKED_BYTES:
                return None
        work = self._work
        work.number(row[HAS_DEADLINE] << 24 | row[_KIND] << 16 | count << 8 | timestamped, _DEADLINE)
        if row[HAS_DEADLINE]:
            work.span(row, _DEADLINE, last_at)
        work.counted(timestamp)
        work.span(row, birth_at, start)
        if size:
            work.number(size, 2)
            work.counted(field)
            work.counted(timestamp)
            work.extend(data)
        work.span(row, stop, len(row))
        return work.take()

    def _without_stable_timestamps(self, row: bytes, horizon: int) -> bytes:
        """Return a row whose elements have lost the timestamps up to the epoch `horizon`."""
        work = self._work
        timestamped = 0
        first = first_at(row)
        at = first
        while at < len(row):
            timestamp_at = at + 3 + row[at + 2]
            stop = at + 2 + (row[at] << 8 | row[at + 1])
            size = row[timestamp_at]
            epoch = number(row, timestamp_at + 1 + EPOCH_AT, timestamp_at + 1 + ORIGIN_AT) if size else 0
            if size and epoch <= horizon:
                work.number(stop - at - 2 - size, 2)
                work.span(row, at + 2, timestamp_at)
                work.append(0)
                work.span(row, timestamp_at + 1 + size, stop)
            else:
                work.span(row, at, stop)
                timestamped += size > 0
            at = stop
        elements = work.take()
        work.span(row, 0, _TIMESTAMPED)
        work.append(timestamped)
        work.span(row, _DEADLINE, first)
        work.extend(elements)
        return work.take()
