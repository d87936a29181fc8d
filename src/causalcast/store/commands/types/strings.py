"""The commands for strings and counters.

SET replaces a key. INCR, APPEND and their like are sent as additions and patches, so that concurrent ones all count.
"""

from __future__ import annotations

import contextlib
import math
from typing import Final

from causalcast.store.commands.common import Options, checked_sum, choice, pairs
from causalcast.store.data.database import Database
from causalcast.store.data.operations import NEVER
from causalcast.store.data.replication.replica import BATCH_BYTES
from causalcast.store.data.types.cells import ADD_FLOAT, APPEND, SET_RANGE
from causalcast.store.data.types.values import WHOLE, String
from causalcast.store.engine.client import Client
from causalcast.store.errors import SYNTAX, ReplyError, shown, wrong_arity
from causalcast.store.numbers import INT_MAX, Integer, difference, float_sum, integer, span
from causalcast.store.resp import Arguments, Reply, gathered
from causalcast.store.table import ALL_KEYS, TWO_KEYS, command

_READ: Final = "readonly fast @string"
_WRITE: Final = "write denyoom fast @string"
_SLOW_WRITE: Final = "write denyoom @string"
_EXPIRIES: Final = (b"ex", b"px", b"exat", b"pxat")
_UNITS: Final = {
    spelling: (1000 if unit.startswith(b"e") else 1, not unit.endswith(b"at"))
    for unit in _EXPIRIES
    for spelling in (unit, unit.upper())
}
"""For each option that gives a deadline: the milliseconds in its unit, and whether it counts from now."""
_LATEST = INT_MAX  # as an integer of C
_COMPARISONS: Final = (b"ifeq", b"ifne")
_CONDITIONS: Final = (b"nx", b"xx", *_COMPARISONS)
_OPERATION_BYTES: Final = 64
MAX_LCS_CELLS: Final = 1 << 28
"""The greatest table of LCS, which is the square of the longer string's length. A cell takes one bit."""


def _deadline(client: Client, args: Arguments, unit: bytes, text: bytes) -> int:
    """Return the deadline that an option such as EX gives, in milliseconds since 1970. Raises `ReplyError`."""
    amount = integer(text)
    factor, relative = _UNITS[unit]
    start = client.db.replica.now if relative else 0
    if amount <= 0 or amount > (_LATEST - start) // factor:
        raise ReplyError(f"ERR invalid expire time in '{shown(args[0].lower())}' command")
    return factor * amount + start


def _options(arguments: Arguments, *flags: bytes) -> dict[bytes, bytes]:
    """Return the options of SET or GETEX with their arguments. Raises `ReplyError` if two exclude each other."""
    given = {}
    for option in (options := Options(arguments)):
        choice(option, *_EXPIRIES, *flags)
        given[option] = options.value() if option in _EXPIRIES or option in _COMPARISONS else b""
    conditions = len(given.keys() & _CONDITIONS)
    deadline_options = len(given) - conditions - (b"get" in given)
    if conditions > 1 or deadline_options > 1:
        raise ReplyError(SYNTAX)
    return given


def _given_deadline(client: Client, args: Arguments, given: dict[bytes, bytes]) -> int:
    """Return the deadline among the options that `_options` has found, or `NEVER`."""
    for unit, text in given.items():
        if unit in _EXPIRIES:
            return _deadline(client, args, unit, text)
    return NEVER


def _put(db: Database, key: bytes, value: bytes, deadline: Integer = NEVER) -> None:
    """Replace a key by a string, and announce the keyspace events of SET."""
    db.put(key, value, deadline)
    if db.notifying:
        db.notify("$", "set", key)
        if deadline != NEVER:
            db.notify("g", "expire", key)


def _compares(client: Client, key: bytes, given: dict[bytes, bytes]) -> bool:
    """Return whether IFEQ or IFNE, if one is given, holds for the value that this site shows."""
    for option in _COMPARISONS:
        if option in given:
            client.engine.homes.contention.record(client.db, key)
            return (client.db.string(key) == given[option]) == (option == b"ifeq")
    return True


@command("get", 2, _READ)
def _get(client: Client, args: Arguments) -> Reply:
    return client.db.string(args[1])


@command("set", -3, _SLOW_WRITE)
def _set(client: Client, args: Arguments) -> Reply:
    db = client.db
    key = args[1]
    if len(args) == 3 or (len(args) == 5 and args[3] in _UNITS):  # the usual forms, which need no parsing of options
        _put(db, key, args[2], NEVER if len(args) == 3 else _deadline(client, args, args[3], args[4]))
        return "OK"
    given = _options(args[3:], *_CONDITIONS, b"get", b"keepttl")
    deadline = _given_deadline(client, args, given)
    old = db.string(key) if b"get" in given else None
    kind = db.kind(key)
    if b"nx" in given:
        client.engine.homes.contention.record(db, key)
    existence_forbids = (b"nx" if kind else b"xx") in given
    if existence_forbids or not _compares(client, key, given):
        return old
    if b"keepttl" in given and kind:
        deadline = db.deadline(key)
        if kind is String and deadline != NEVER:
            # An update names the deadline's lease, so that a concurrent expiry takes this value too.
            db.update(key, String, {WHOLE: args[2]})
        else:
            db.put(key, args[2], deadline)
        db.notify("$", "set", key)
    else:
        _put(db, key, args[2], deadline)
    return old if b"get" in given else "OK"


@command("setex", 4, _SLOW_WRITE, unit=b"ex")
@command("psetex", 4, _SLOW_WRITE, unit=b"px")
def _setex(client: Client, args: Arguments, unit: bytes) -> Reply:
    _put(client.db, args[1], args[3], _deadline(client, args, unit, args[2]))
    return "OK"


@command("getset", 3, _WRITE)
def _getset(client: Client, args: Arguments) -> Reply:
    old = client.db.string(args[1])
    _put(client.db, args[1], args[2])
    return old


@command("getdel", 2, "write fast @string")
def _getdel(client: Client, args: Arguments) -> Reply:
    old = client.db.string(args[1])
    if client.db.delete(args[1]):
        client.db.notify("g", "del", args[1])
    return old


@command("delifeq", 3, "write fast @string")
def _delifeq(client: Client, args: Arguments) -> Reply:
    return _delex(client, [*args[:2], b"ifeq", args[2]])


@command("delex", -2, "write fast @string")
def _delex(client: Client, args: Arguments) -> Reply:
    db = client.db
    key = args[1]
    if len(args) not in {2, 4}:
        raise wrong_arity("delex")
    if args[2:] and args[0].lower() == b"delex" and db.kind(key) not in (None, String):
        raise ReplyError("ERR Key should be of string type if conditions are specified")
    given = {_COMPARISONS[choice(args[2], *_COMPARISONS)]: args[3]} if args[2:] else {}
    if not (_compares(client, key, given) and db.delete(key)):
        return 0
    db.notify("g", "del", key)
    return 1


@command("getex", -2, "write fast @string")
def _getex(client: Client, args: Arguments) -> Reply:
    db = client.db
    key = args[1]
    given = _options(args[2:], b"persist")
    value = db.string(key)
    if value is None or not given:
        return value
    deadline = _given_deadline(client, args, given)
    if deadline <= db.replica.now:
        return _getdel(client, args)
    if deadline != NEVER or db.deadline(key) != NEVER:
        db.expire(key, deadline)
        db.notify("g", "persist" if deadline == NEVER else "expire", key)
    return value


@command("mget", -2, _READ, ALL_KEYS)
def _mget(client: Client, args: Arguments) -> Reply:
    db = client.db
    return gathered(db.string(key) if db.kind(key) is String else None for key in args[1:])


@command("setnx", 3, _WRITE, if_new=True)
@command("mset", -3, _SLOW_WRITE, (1, -1, 2), if_new=False)
@command("msetnx", -3, _SLOW_WRITE, (1, -1, 2), if_new=True)
def _mset(client: Client, args: Arguments, if_new: bool) -> Reply:
    if len(args) % 2 == 0:
        raise wrong_arity(shown(args[0].lower()))
    if if_new:
        for key in args[1::2]:
            if client.db.kind(key):
                return 0
    # Rollback makes writes several times slower, and small ones always fit.
    small = sum(map(len, args)) + _OPERATION_BYTES * len(args) < BATCH_BYTES
    with contextlib.nullcontext() if small else client.engine.atomic():
        for key, value in pairs(args, 1).items():
            _put(client.db, key, value)
    return 1 if if_new else "OK"


@command("incr", 2, _WRITE)
@command("incrby", 3, _WRITE)
@command("decr", 2, _WRITE, sign=-1)
@command("decrby", 3, _WRITE, sign=-1)
def _incr(client: Client, args: Arguments, sign: int = 1) -> Reply:
    amount = sign * integer(args[2]) if len(args) > 2 else sign
    if amount > INT_MAX:
        raise ReplyError("ERR decrement would overflow")
    old = client.db.string(args[1])
    total = checked_sum(0 if old is None else integer(old), amount)
    client.db.add(args[1], String, WHOLE, amount)
    client.db.notify("$", "incrby", args[1])
    return total


@command("incrbyfloat", 3, _WRITE)
def _incrbyfloat(client: Client, args: Arguments) -> Reply:
    old = client.db.string(args[1])
    total = float_sum(b"0" if old is None else old, args[2])
    client.db.patch(args[1], String, WHOLE, (ADD_FLOAT, difference(total, old)))
    client.db.notify("$", "incrbyfloat", args[1])
    return total


@command("append", 3, _WRITE)
def _append(client: Client, args: Arguments) -> Reply:
    size = _strlen(client, args) + len(args[2])
    client.db.require_string_size(size)
    client.db.patch(args[1], String, WHOLE, (APPEND, args[2]))
    client.db.notify("$", "append", args[1])
    return size


@command("strlen", 2, _READ)
def _strlen(client: Client, args: Arguments) -> int:
    return len(client.db.text(args[1]) or b"")


@command("setrange", 4, _SLOW_WRITE)
def _setrange(client: Client, args: Arguments) -> Reply:
    offset = integer(args[2])
    if offset < 0:
        raise ReplyError("ERR offset is out of range")
    size = _strlen(client, args)
    if not args[3]:
        return size
    client.db.require_string_size(offset + len(args[3]))
    client.db.patch(args[1], String, WHOLE, (SET_RANGE, offset, args[3]))
    client.db.notify("$", "setrange", args[1])
    return max(size, offset + len(args[3]))


@command("getrange", 4, "readonly @string")
@command("substr", 4, "readonly @string")
def _getrange(client: Client, args: Arguments) -> Reply:
    start = integer(args[2])
    stop = integer(args[3])
    value = client.db.text(args[1]) or b""
    if stop < start < 0:
        return b""
    start, stop = span(start, max(stop, -len(value)), len(value))
    return bytes(value[start:stop])


@command("lcs", -3, "readonly @string", TWO_KEYS)
def _lcs(client: Client, args: Arguments) -> Reply:
    first = client.db.get(args[1]) or b""
    second = client.db.get(args[2]) or b""
    if not isinstance(first, bytes) or not isinstance(second, bytes):
        raise ReplyError("ERR The specified keys must contain string values")
    given = set()
    shortest = 0
    for option in (options := Options(args[3:])):
        given.add(option)
        if choice(option, b"minmatchlen", b"len", b"idx", b"withmatchlen") == 0:
            shortest = integer(options.value())
    if {b"len", b"idx"} <= given:
        raise ReplyError("ERR If you want both the length and indexes, please just use IDX.")
    if max(len(first), len(second)) ** 2 > MAX_LCS_CELLS:
        raise ReplyError(f"ERR LCS compares strings of at most {math.isqrt(MAX_LCS_CELLS)} bytes")
    spans = _common_spans(first, second)
    common = b"".join(first[i : i + size] for i, _, size in reversed(spans))
    if b"idx" not in given:
        return len(common) if b"len" in given else common
    width = 3 if b"withmatchlen" in given else 2
    matches = [[[i, i + size - 1], [j, j + size - 1], size][:width] for i, j, size in spans if size >= shortest]
    return {b"matches": matches, b"len": len(common)}


def _common_spans(first: bytes, second: bytes) -> list[tuple[int, int, int]]:
    """Return the spans of a longest common subsequence, last first, each as its two offsets and its length.

    A row of the table is one integer, in which a 0 bit is a step up.
    """
    masks = [0] * 256
    for at, byte in enumerate(second):
        masks[byte] |= 1 << at
    rows = [sum(masks)]  # a 1 for each byte
    for byte in first:
        hits = rows[-1] & masks[byte]
        rows.append((rows[-1] + hits | rows[-1] - hits) & rows[0])

    def length(i: int, j: int) -> int:
        return j - (rows[i] & (1 << j) - 1).bit_count()

    spans: list[tuple[int, int, int]] = []
    i = len(first)
    j = len(second)
    while i and j:
        if first[i - 1] == second[j - 1]:
            size = spans.pop()[2] if spans and spans[-1][:2] == (i, j) else 0
            i = i - 1
            j = j - 1
            spans.append((i, j, size + 1))
        elif length(i - 1, j) > length(i, j - 1):
            i -= 1
        else:
            j -= 1
    return spans
