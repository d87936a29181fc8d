"""This module turns a key into the ordinary commands that replace it, and judges whether a copy equals it."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator
from itertools import chain, groupby, islice
from typing import TYPE_CHECKING, Any, Final

from causalcast.store.data.exchange.portable import obstacle, unkept
from causalcast.store.errors import MAX_STRING_BYTES, ReplyError
from causalcast.store.rdb.model import (
    HASH,
    ID_BYTES,
    LIST,
    SET,
    STREAM,
    STRING,
    ZSET,
    RdbKey,
    RdbValue,
    counted,
    id_text,
)
from causalcast.store.rdb.writing import payload
from causalcast.store.resp import Arguments, Reply

if TYPE_CHECKING:
    from causalcast.store.migration.servers import Found

BYTES_AT_ONCE: Final = 2**20
ELEMENTS_AT_ONCE: Final = 1000
"""The most elements in one command. It has at most `BYTES_AT_ONCE`, unless a single element is larger."""
WHOLE_STRING_BYTES: Final = 8 * 2**20
"""A longer string is written in pieces of `BYTES_AT_ONCE`."""
WORD_BYTES: Final = 16
"""The bytes that each word of a command counts beside its content."""
CLOCKS_MS: Final = 3000
"""The allowance for clocks that differ: a key that expires within this time may be gone at one side only."""

_ADDING: Final = {HASH: b"HSET", SET: b"SADD", ZSET: b"ZADD", LIST: b"RPUSH"}


def now_ms() -> int:
    """Return the time by which deadlines are judged."""
    return time.time_ns() // 10**6


def unexpired(entry: RdbKey, now: int) -> RdbKey | None:
    """Return what is left of a key at the time `now`."""
    if entry.deadline is not None and entry.deadline <= now:
        return None
    if not (deadlines := entry.value.field_deadlines):
        return entry
    content = {field: value for field, value in entry.value.content.items() if deadlines.get(field, now + 1) > now}
    value = RdbValue(HASH, content, {field: at for field, at in deadlines.items() if at > now} or None)
    return RdbKey(entry.database, entry.key, value, entry.deadline) if content else None


def size_of(words: Iterable[bytes]) -> int:
    """Return about how many bytes words take in a request."""
    return sum(len(word) + WORD_BYTES for word in words)


def _is_in_pieces(value: RdbValue) -> bool:
    return value.kind == STRING and WHOLE_STRING_BYTES < len(value.content) <= MAX_STRING_BYTES


def _largest_element(value: RdbValue) -> int:
    """Return the bytes of the largest part of a value that one command must carry."""
    if value.kind == STRING:
        return BYTES_AT_ONCE if _is_in_pieces(value) else len(value.content)
    if value.kind in {LIST, SET, ZSET}:
        return max(map(len, value.content))
    return max((sum(map(len, words)) for words in _elements(value)), default=0)


def _elements(value: RdbValue) -> Iterable[Iterable[bytes]]:
    """Return for each element of a collection the words by which a command adds that element."""
    if value.kind == ZSET:
        return ((repr(score).encode(), member) for member, score in value.content.items())
    if value.kind == STREAM:
        return ((id_text(stream_id), *words) for stream_id, words in value.content[1])
    return value.content.items() if value.kind == HASH else zip(value.content)


def commands(entry: RdbKey, *, from_redis_7: bool = True) -> list[Arguments]:
    """Return the commands that replace a key, without what the store does not keep. It must have no `obstacle`.

    Unless `from_redis_7`, they are for an earlier server, which lacks PXAT and the counters of streams.
    """
    key = entry.key
    value = counted(entry.value) if from_redis_7 else entry.value
    if _is_in_pieces(value):
        made = [[b"DEL", key]]
        for start in range(0, len(value.content), BYTES_AT_ONCE):
            made.append([b"SETRANGE", key, b"%d" % start, value.content[start : start + BYTES_AT_ONCE]])
    elif value.kind == STRING and entry.deadline is not None and from_redis_7:
        return [[b"SET", key, value.content, b"PXAT", b"%d" % entry.deadline]]
    elif value.kind == STRING:
        made = [[b"SET", key, value.content]]
    else:
        made = [[b"DEL", key], *(_stream(key, value) if value.kind == STREAM else _collection(key, value))]
    return made if entry.deadline is None else [*made, [b"PEXPIREAT", key, b"%d" % entry.deadline]]


def _collection(key: bytes, value: RdbValue) -> Iterator[Arguments]:
    """Yield the commands that add a collection's elements, and then those that give its fields their deadlines."""
    some: list[Iterable[bytes]] = []
    size = 0
    for words in _elements(value):
        own = sum(map(len, words))
        size += own
        is_command_full = size > BYTES_AT_ONCE or len(some) == ELEMENTS_AT_ONCE
        if some and is_command_full:
            yield [_ADDING[value.kind], key, *chain.from_iterable(some)]
            some = []
            size = own
        some.append(words)
    yield [_ADDING[value.kind], key, *chain.from_iterable(some)]
    for field, at in (value.field_deadlines or {}).items():
        yield [b"HPEXPIREAT", key, b"%d" % at, b"FIELDS", b"1", field]


def _stream(key: bytes, value: RdbValue) -> Iterator[Arguments]:
    """Yield the commands that make a stream with its entries, consumer groups, pending entries and counters."""
    top, entries = value.content
    if top == bytes(ID_BYTES):  # only XGROUP makes such a stream
        yield [b"RESTORE", key, b"0", payload(value)]
        return
    # A deleted ID must not be given again, and only an entry can become pending.
    present = dict(entries)
    deleted = sorted({top, *(each for group in value.groups or () for each in group.pending)} - present.keys())
    for stream_id in sorted([*present, *deleted]):
        yield [b"XADD", key, id_text(stream_id), *present.get(stream_id, (b"", b""))]
    for group in value.groups or ():
        read = [] if group.read is None else [b"ENTRIESREAD", b"%d" % group.read]
        yield [b"XGROUP", b"CREATE", key, group.name, id_text(group.last_id), *read]
        for name, ids in group.consumers.items():
            if not ids:
                yield [b"XGROUP", b"CREATECONSUMER", key, group.name, name]
            for pending, some in groupby(ids, group.pending.__getitem__):
                options = b"TIME %d RETRYCOUNT %d FORCE JUSTID" % pending
                while texts := list(map(id_text, islice(some, ELEMENTS_AT_ONCE))):
                    yield [b"XCLAIM", key, group.name, name, b"0", *texts, *options.split()]
    yield from ([b"XDEL", key, id_text(each)] for each in deleted)
    if value.counters:
        added = b"%d" % value.counters[0]
        last_deleted = id_text(min(value.counters[1], top))
        yield [b"XSETID", key, id_text(top), b"ENTRIESADDED", added, b"MAXDELETEDID", last_deleted]


def _work_of(value: RdbValue) -> list[tuple[bytes, bytes, dict[bytes, list[bytes]]]]:
    """Return what a copy must have of a stream's groups. Times and counts change without reaching a replica."""
    return [
        (group.name, group.last_id, {name: ids for name, ids in group.consumers.items() if ids})
        for group in value.groups or ()
    ]


def atomically(made: list[Arguments]) -> list[Arguments]:
    """Return commands as a transaction, unless they are one or too large for that."""
    if len(made) == 1 or size_of(chain.from_iterable(made)) > BYTES_AT_ONCE:
        return made
    return [[b"MULTI"], *made, [b"EXEC"]]


def refusal(replies: list[Reply]) -> ReplyError | None:
    """Return the first error among the replies to `atomically`."""
    within = replies[-1] if isinstance(replies[-1], list) else ()
    return next((reply for reply in chain(replies, within) if isinstance(reply, ReplyError)), None)


def loss(found: RdbKey | str, value_limit: float = math.inf) -> tuple[bool, str]:
    """Return whether a key of the source can be written, and what a report says of it; empty if all is kept."""
    if isinstance(found, str):
        return False, f"cannot be read: {found}"
    if reason := obstacle(found.value):
        return False, f"is left behind: {reason}"
    if value_limit < math.inf and (size := _largest_element(found.value)) > value_limit:
        return False, f"is left behind: it has {size:,} bytes in one piece, and the limit is {value_limit:,}"
    parts = unkept(found.value)
    return True, f"is copied without its {parts}" if parts else ""


def difference(original: Found, copy: Found, slack_ms: int = 0) -> str:
    """Return what a report says of a key and its copy; empty if they are equal, deadlines within `slack_ms`."""
    if isinstance(copy, str):
        return f"cannot be read back: {copy}"
    original = _lasting(original)
    copy = _lasting(copy)
    at_one_side_only = copy if original is None else original if copy is None else None
    deadline = at_one_side_only.deadline if isinstance(at_one_side_only, RdbKey) else None
    may_have_expired_at_the_other = deadline is not None and deadline < now_ms() + CLOCKS_MS
    if may_have_expired_at_the_other:
        return ""
    if original is None:
        return "" if copy is None else "is in the copy only"
    writable, problem = loss(original)
    if isinstance(original, str) or not writable:
        return problem
    if copy is None:
        return "is missing from the copy: it was refused, evicted or removed there, or is new at the source"
    if (original.value.kind, original.value.content) != (copy.value.kind, copy.value.content):
        return problem or "differs from its copy: one of the two was written since"
    if _work_of(original.value) != _work_of(copy.value):
        return problem or "has other consumer groups than its copy: one of the two was read since"
    if abs((original.deadline or 0) - (copy.deadline or 0)) > slack_ms:
        return "has a different TTL than its copy"
    if original.value.field_deadlines != copy.value.field_deadlines:
        return "has different field TTLs than its copy"
    return problem


def _lasting(found: Any) -> Any:
    """Return a key without the fields that may be gone at one side only."""
    has_some = isinstance(found, RdbKey) and found.value.field_deadlines
    return unexpired(found, now_ms() + CLOCKS_MS) if has_some else found
