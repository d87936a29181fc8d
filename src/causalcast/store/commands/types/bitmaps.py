"""Bits of strings. Writes are patches, so that different bits set at different sites all stay."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from causalcast.store.commands.common import Options, choice, store
from causalcast.store.data.database import Database
from causalcast.store.data.types.cells import SET_BITS, read_bits
from causalcast.store.data.types.pages import Text
from causalcast.store.data.types.values import WHOLE, String
from causalcast.store.engine.client import Client
from causalcast.store.errors import SYNTAX, ReplyError
from causalcast.store.numbers import integer, span
from causalcast.store.primitives import bitwise
from causalcast.store.resp import Arguments, Reply
from causalcast.store.table import command

_BAD_OFFSET: Final = "ERR bit offset is not an integer or out of range"
_MAX_OFFSET: Final = 2**32 - 1
_WRAP, _SATURATE, _FAIL = range(3)
_NOT: Final = 3
"""The operation of BITOP that follows those of `bitwise`."""
_INVERTED: Final = bytes(reversed(range(256)))
_PIECE_BYTES: Final = 16 * 1024
"""A long range of bits is read in such pieces, so that a search ends early and the work stays in the cache."""
_PIECES_WITHOUT: Final = b"\xff" * _PIECE_BYTES, bytes(_PIECE_BYTES)
"""By a bit, the piece that lacks it."""


def _write(db: Database, key: bytes, offset: int, width: int, bits: int) -> None:
    db.require_string_size((offset + width + 7) // 8)
    db.patch(key, String, WHOLE, (SET_BITS, offset, width, bits))


@command("getbit", 3, "readonly fast @bitmap")
def _getbit(client: Client, args: Arguments) -> Reply:
    offset = integer(args[2], _BAD_OFFSET, 0, _MAX_OFFSET)
    return read_bits(client.db.text(args[1]) or b"", offset, 1)


@command("setbit", 4, "write denyoom @bitmap")
def _setbit(client: Client, args: Arguments) -> Reply:
    offset = integer(args[2], _BAD_OFFSET, 0, _MAX_OFFSET)
    bit = integer(args[3], "ERR bit is not an integer or out of range", 0, 1)
    old = _getbit(client, args)
    _write(client.db, args[1], offset, 1, bit)
    client.db.notify("$", "setbit", args[1])
    return old


def _check_range(bounds: Arguments) -> None:
    """Raise `ReplyError` for the arguments of a range that are wrong whatever the key holds, in Redis's order."""
    if len(bounds) > 3:
        raise ReplyError(SYNTAX)
    for text in bounds[:2]:
        integer(text)
    if bounds[2:]:
        choice(bounds[2], b"byte", b"bit")


def _bit_range(value: Text, bounds: Arguments) -> tuple[int, int]:
    start = integer(bounds[0]) if bounds else 0
    stop = integer(bounds[1]) if bounds[1:] else -1
    unit = 1 if bounds[2:] and choice(bounds[2], b"byte", b"bit") else 8
    length = len(value) * 8 // unit
    start, stop = span(start, max(stop, -length), length)
    return start * unit, (stop - start) * unit


def _pieces(value: Text, offset: int, width: int, filler: int) -> Iterator[tuple[int, bytes]]:
    """Yield the bytes that contain a range of bits, in pieces with their offsets. Other bits read as `filler`."""
    if not width:
        return
    start = offset // 8
    stop = (offset + width + 7) // 8
    before = 0xFF00 >> offset % 8 & 0xFF
    behind = (1 << stop * 8 - offset - width) - 1
    for at in range(start, stop, _PIECE_BYTES):
        piece = bytes(value[at : min(at + _PIECE_BYTES, stop)])
        if at == start and before:
            piece = _filled(piece[0], before, filler) + piece[1:]
        if at + len(piece) == stop and behind:
            piece = piece[:-1] + _filled(piece[-1], behind, filler)
        yield at, piece


def _filled(byte: int, mask: int, bit: int) -> bytes:
    """Return a byte in which the bits of `mask` are `bit`."""
    return (byte | mask if bit else byte & ~mask).to_bytes()


@command("bitcount", -2, "readonly @bitmap")
def _bitcount(client: Client, args: Arguments) -> Reply:
    if len(args) == 3:
        raise ReplyError(SYNTAX)
    _check_range(args[2:])
    value = client.db.text(args[1])
    if value is None:
        return 0
    if len(args) in {4, 5} and integer(args[3]) < integer(args[2]) < 0:
        return 0
    offset, width = _bit_range(value, args[2:])
    pieces = _pieces(value, offset, width, 0)
    return sum(int.from_bytes(piece).bit_count() for _, piece in pieces if piece != _PIECES_WITHOUT[1])


@command("bitpos", -3, "readonly @bitmap")
def _bitpos(client: Client, args: Arguments) -> Reply:
    bit = integer(args[2])
    if bit not in {0, 1}:
        raise ReplyError("ERR The bit argument must be 1 or 0.")
    if len(args) == 6:  # unlike BITCOUNT, Redis reads the unit before the end
        _check_range([args[3], b"0", args[5]])
    _check_range(args[3:])
    value = client.db.text(args[1])
    if value is None:
        return -bit
    offset, width = _bit_range(value, args[3:])
    without = _PIECES_WITHOUT[bit]
    for at, piece in _pieces(value, offset, width, 1 - bit):
        if not without.startswith(piece):
            rest = piece.lstrip(without[:1])
            return 8 * (at + len(piece) - len(rest) + 1) - (rest[0] ^ without[0]).bit_length()
    finds_padding = width and not bit and len(args) <= 4  # without an end, zeros follow the string
    return offset + width if finds_padding else -1


@command("bitop", -4, "write denyoom @bitmap", (2, -1, 1))
def _bitop(client: Client, args: Arguments) -> Reply:
    operation = choice(args[1], b"and", b"or", b"xor", b"not")
    if operation == _NOT and len(args) != 4:
        raise ReplyError("ERR BITOP NOT must be called with a single source key.")
    sources = [client.db.text(key) or b"" for key in args[3:]]
    size = max(map(len, sources))
    pieces = []
    for at in range(0, size, _PIECE_BYTES):
        piece, *others = (bytes(each[at : at + _PIECE_BYTES]) for each in sources)
        for other in others:
            piece = bitwise(operation, piece, other)
        pieces.append(piece.translate(_INVERTED) if operation == _NOT else piece)
    return store(client, args[2], String, b"".join(pieces), "$", "set")


class _BitfieldStep(NamedTuple):
    action: bytes
    least: int
    width: int
    offset: int
    operand: int
    overflow: int


def _steps(arguments: Arguments) -> Iterator[_BitfieldStep]:
    overflow = _WRAP
    modes = (b"wrap", b"sat", b"fail")
    for action in (options := Options(arguments)):
        if len(options) < (1, 2, 3, 3)[choice(action, b"overflow", b"get", b"set", b"incrby")]:
            raise ReplyError(SYNTAX)
        word = options.value().lower()
        if action == b"overflow":
            if word not in modes:
                raise ReplyError("ERR Invalid OVERFLOW type specified")
            overflow = modes.index(word)
            continue
        bad_type = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
        width = integer(word[1:], bad_type, 1, {b"i": 64, b"u": 63}.get(word[:1], 0))
        text = options.value()
        unit = width if text.startswith(b"#") else 1
        offset = unit * integer(text.removeprefix(b"#"), _BAD_OFFSET, 0, _MAX_OFFSET // unit)
        operand = 0 if action == b"get" else integer(options.value())
        yield _BitfieldStep(action, -(1 << width - 1) if word[:1] == b"i" else 0, width, offset, operand, overflow)


@command("bitfield", -2, "write denyoom @bitmap", read_only=False)
@command("bitfield_ro", -2, "readonly fast @bitmap", read_only=True)
def _bitfield(client: Client, args: Arguments, read_only: bool) -> Reply:
    steps = list(_steps(args[2:]))
    writes = len([step for step in steps if step.action != b"get"])
    if read_only and writes:
        raise ReplyError("ERR BITFIELD_RO only supports the GET subcommand")
    if writes <= 1:
        return _run_steps(client.db, args[1], steps, writes > 0)
    with client.engine.atomic():  # a later write may prove too large
        return _run_steps(client.db, args[1], steps, True)


def _run_steps(db: Database, key: bytes, steps: list[_BitfieldStep], writes: bool) -> Reply:
    db.text(key)
    replies: list[int | None] = []
    for action, least, width, offset, operand, overflow in steps:
        size = 1 << width
        old = (read_bits(db.text(key) or b"", offset, width) - least) % size + least
        exact = old + operand if action != b"set" else operand if least else operand % 2**64
        new = min(max(exact, least), least + size - 1) if overflow == _SATURATE else (exact - least) % size + least
        failed = overflow == _FAIL and new != exact
        replies.append(None if failed else old if action == b"set" else new)
        if action != b"get":
            _write(db, key, offset, width, (old if failed else new) % size)
    if writes:
        db.notify("$", "setbit", key)
    return replies
