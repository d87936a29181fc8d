"""RESP2 and RESP3: requests from bytes, replies to bytes.

A reply is a Python value: `bytes` is a bulk string, `str` a status, `ReplyError` an error, and `int`, `float`, `bool`,
`None`, `list` and `dict` are what they seem. The classes here are the remaining forms.

hiredis is not used: it parses replies, so it knows no inline commands and allocates whatever a count announces.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final, TypeAlias

from causalcast.store.errors import AbortError, ReplyError
from causalcast.store.numbers import double_text, integer
from causalcast.store.primitives import add_bulk, add_bytes, add_line, split_requests

Reply: TypeAlias = Any
Arguments: TypeAlias = list[bytes]

MAX_LINE_BYTES: Final = 64 * 1024
MAX_ARGUMENTS: Final = 1024 * 1024
MAX_BULK_BYTES: Final = 512 * 1024 * 1024
MAX_REPLY_BYTES: Final = 256 * 1024 * 1024


class Members(list[Any]):
    """A set in RESP3."""


class Push(list[Any]):
    """A message that no request has asked for."""


class Pairs(list[Any]):
    """Pairs: nested in RESP3, flat in RESP2."""


class Several(list[Any]):
    """Any number of replies to one request."""


class Verbatim(bytes):
    """Text for people."""


class BigNumber(bytes):
    """The digits of an integer of any size."""


class Encoded(bytes):
    """A reply that is in RESP already."""


class NullArray:
    """RESP2's second null."""


NULL_ARRAY: Final = NullArray()
_AGGREGATES: Final[dict[type, int]] = dict(
    zip((list, tuple, Pairs, Several, Members, Push, dict), b"****~>%", strict=True)
)
_STATUSES: Final = {"OK": b"+OK\r\n", "QUEUED": b"+QUEUED\r\n"}
_COLON, _STAR = b":*"
_BULK_FRAME_BYTES: Final = 16
_SCALAR_BYTES: Final = 32
"""The most that RESP adds to a string, and the most that a number or the head of an aggregate takes."""


def encode(reply: Reply, resp3: bool = False) -> bytes:
    """Return a reply as bytes."""
    output = bytearray()
    encode_into(output, reply, resp3)
    return bytes(output)


def encode_into(output: bytearray, reply: Reply, resp3: bool) -> None:
    """Add a reply to `output`. Only scripts nest replies deeply, and they bound the depth."""
    kind = type(reply)
    if kind is bytes:
        add_bulk(output, reply)
    elif kind is int:
        add_line(output, _COLON, reply)
    elif kind is str:
        add_bytes(output, _STATUSES.get(reply) or b"+%b\r\n" % _line(reply))
    elif reply is None:
        add_bytes(output, b"_\r\n" if resp3 else b"$-1\r\n")
    elif kind is list or kind in _AGGREGATES:
        _add_aggregate(output, reply, resp3)
    else:
        add_bytes(output, _scalar(reply, resp3))


def _add_aggregate(output: bytearray, reply: Reply, resp3: bool) -> None:
    """Add a list, set, map or push to `output`. One that exceeds `MAX_REPLY_BYTES` is replaced by an error."""
    kind = type(reply)
    start = len(output)
    elements = flat(reply.items()) if kind is dict else flat(reply) if kind is Pairs and not resp3 else reply
    if kind is not Several:
        add_line(output, _AGGREGATES[kind] if resp3 else _STAR, len(reply if resp3 else elements))
    end = start + MAX_REPLY_BYTES
    for each in elements:
        if type(each) is bytes:
            add_bulk(output, each)
        else:
            encode_into(output, each, resp3)
        if len(output) > end:
            output[start:] = b"-ERR the reply exceeds %d bytes; ask for less at a time\r\n" % MAX_REPLY_BYTES
            return


def require_sendable(reply: Reply, before: int = 0) -> int:
    """Raise `AbortError` if a reply may exceed `MAX_REPLY_BYTES`, and else return its size. The cost is O(elements).

    `encode_into` replaces such a reply by an error, which is too late for a request that has written. So a request
    that answers with what it removes or delivers calls this before it writes, or within `atomic`.

    A request that copies many values calls this for each, with the last result as `before`. So the request is refused
    before the copies have taken more memory than the limit.
    """
    size: int = before + _size_bound(reply)
    if size + _SCALAR_BYTES > MAX_REPLY_BYTES:
        raise _too_long()
    return size


def _too_long() -> AbortError:
    return AbortError(f"ERR the reply exceeds {MAX_REPLY_BYTES} bytes; ask for less at a time. Nothing was written")


def gathered(elements: Iterable[Reply]) -> list[Reply]:
    """Return the elements of a reply in a list. Raises `AbortError` as soon as they exceed `MAX_REPLY_BYTES`."""
    found = []
    size = 0
    for each in elements:
        size += _size_bound(each)
        if size > MAX_REPLY_BYTES:
            raise _too_long()
        found.append(each)
    return found


def _size_bound(reply: Reply) -> int:
    """Return at least the size of a reply in either version of RESP."""
    kind = type(reply)
    if kind is bytes:
        return len(reply) + _BULK_FRAME_BYTES
    if kind is int or reply is None:
        return _SCALAR_BYTES
    if kind is list or kind in _AGGREGATES:
        size = _SCALAR_BYTES
        for each in reply.items() if kind is dict else reply:
            size += _size_bound(each)
        return size
    return _SCALAR_BYTES + len(reply if isinstance(reply, bytes | str) else str(reply))


def flat(pairs: Any) -> list[Any]:
    """Return the elements of pairs in one list."""
    return [element for pair in pairs for element in pair]


def _scalar(reply: Reply, resp3: bool) -> bytes:
    """Return the bytes of a reply that is neither an aggregate nor one of the common kinds."""
    match reply:
        case float():
            return b",%b\r\n" % double_text(reply) if resp3 else encode(double_text(reply))
        case ReplyError():
            return b"-%b\r\n" % _line(str(reply))
        case NullArray():
            return b"_\r\n" if resp3 else b"*-1\r\n"
        case bool():
            return (b"#t\r\n" if reply else b"#f\r\n") if resp3 else b":%d\r\n" % reply
        case Encoded():
            return bytes(reply)
        case Verbatim() if resp3:
            return b"=%d\r\ntxt:%b\r\n" % (len(reply) + 4, reply)
        case BigNumber() if resp3:
            return b"(%b\r\n" % reply
        case bytes():
            return encode(bytes(reply))
    raise TypeError(f"{type(reply).__name__} is no reply")


def _line(text: str) -> bytes:
    return text.encode("latin-1", "backslashreplace").replace(b"\r", b" ").replace(b"\n", b" ")


_ESCAPES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a", b'"': b'"', b"\\": b"\\"}
_QUOTING: Final = {byte: f"\\x{byte:02x}" for byte in range(256) if not 32 <= byte < 127} | {
    ord(byte): "\\" + letter.decode() for letter, byte in _ESCAPES.items()
}
_WORD: Final = re.compile(rb"""([^\s"']*+)(?:"((?:\\.|[^"\\])*+)"|'((?:\\'|[^'])*+)')?(?:\s+|$)""", re.DOTALL)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)


def quoted(arguments: Arguments) -> str:
    """Return a command as MONITOR prints it and `redis-cli` reads it."""
    return " ".join(f'"{argument.decode("latin-1").translate(_QUOTING)}"' for argument in arguments)


def words(line: bytes) -> Arguments:
    """Return the arguments of an inline command. Raises `ReplyError` for unbalanced quotes."""
    line = line.strip()
    found = []
    at = 0
    while at < len(line):
        word = _WORD.match(line, at)
        if word is None:
            raise ReplyError("ERR Protocol error: unbalanced quotes in request")
        text = _ESCAPE.sub(lambda m: bytes([int(m[1], 16)]) if m[1] else _ESCAPES.get(m[2], m[2]), word[2] or b"")
        found.append(word[1] + text + (word[3] or b"").replace(b"\\'", b"'"))
        at = word.end()
    return found


class RequestParser:
    """An incremental parser of requests, linear in its input however that is split.

    After an `error` it must not be fed again.
    """

    __slots__ = ("_arguments", "_buffer", "_missing", "_size", "buffered", "error")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._arguments: Arguments = []
        self._missing = 0
        """How many arguments the present request still lacks."""
        self._size = -1
        """The length of the argument that is being received; -1 while a line is expected."""
        self.buffered = 0
        """The bytes that have been received of the request that is not complete."""
        self.error: ReplyError | None = None

    @property
    def awaited(self) -> int:
        """The bytes that an argument still lacks. They are only copied, not parsed."""
        return max(self._size - len(self._buffer), 0)

    def feed(self, data: bytes) -> list[Arguments]:
        """Take more bytes, and return the requests that they complete."""
        requests: list[Arguments] = []
        resumed = bool(self.buffered)
        if not resumed and not (data := split_requests(data, requests)):
            return requests
        self._buffer += data
        self.buffered += len(data)
        try:
            while self._step():
                if not self._missing:
                    if self._arguments:
                        requests.append(self._arguments)
                    if resumed:
                        self._buffer[:] = split_requests(bytes(self._buffer), requests)
                        resumed = False
                    self._arguments = []
                    self.buffered = len(self._buffer)
        except ReplyError as error:
            self.error = error
        return requests

    def _step(self) -> bool:
        """Take one line or one argument from the buffer, and return whether the buffer had a whole one."""
        buffer = self._buffer
        if self._size >= 0:
            if len(buffer) < self._size + 2:
                return False
            self._arguments.append(bytes(buffer[: self._size]))
            del buffer[: self._size + 2]
            self._size = -1
            self._missing -= 1
            return True
        end = buffer.find(b"\n", 0, MAX_LINE_BYTES)
        if end < 0:
            if len(buffer) >= MAX_LINE_BYTES:
                raise ReplyError("ERR Protocol error: too big inline request")
            return False
        line = bytes(buffer[:end]).removesuffix(b"\r")
        del buffer[: end + 1]
        if self._missing:
            if line[:1] != b"$":
                raise ReplyError(f"ERR Protocol error: expected '$', got '{line[:1].decode('latin-1')}'")
            self._size = integer(line[1:], "ERR Protocol error: invalid bulk length", 0, MAX_BULK_BYTES)
        elif line[:1] == b"*":
            count = integer(line[1:], "ERR Protocol error: invalid multibulk length", most=MAX_ARGUMENTS)
            self._missing = max(count, 0)
        else:
            self._arguments = words(line)
            # A web page can make a browser post lines of its choice to a port on loopback.
            if self._arguments and self._arguments[0].lower() in {b"post", b"host:"}:
                raise ReplyError("ERR Protocol error: this port speaks RESP, not HTTP")
        return True
