"""These are the operations on bytes that the store's core is built on, in plain Python.

`primitives.pyx` is the same module in terms of C, and takes this one's place in a compiled build. With its `.pxd` it
is the only code of the store that uses pointers, beside `lua.shortcuts`. A range is `start` to `stop` as in a slice:
what lies outside the data is left out.
"""

from __future__ import annotations

import operator
import re
import struct
import time
from collections.abc import Callable
from typing import Final

COMPILED: Final[bool] = False
"""Whether the store's core runs compiled."""
NO_INTEGER: Final = -(2**63)

_SHORT_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,17}+").fullmatch
_SCORE: Final = struct.Struct(">d")
_LINES: Final = {b"*%d" % count: 2 * count + 1 for count in range(1, 256)}
_SIZES: Final = {b"$%d" % size: size for size in range(4096)}

clock: Final = time.perf_counter
big_endian: Final = int.to_bytes
joined: Final[Callable[[bytes, bytes], bytes]] = operator.add
pack_score: Final = _SCORE.pack


def use_clock(read: Callable[[], float] | None) -> None:
    """Have the compiled `clock` call `read`, or with `None` the system again; for simulations.

    Nothing is to be done in plain Python, where a simulation replaces the name `clock` in each module.
    """


class Buffer(bytearray):
    """Bytes in the making."""

    __slots__ = ()

    def span(self, data: bytes, start: int, stop: int) -> None:
        """Add a range of `data`."""
        self += data[start:stop]

    def counted(self, data: bytes) -> None:
        """Add a byte for the length of `data`, then `data`."""
        self += b"%c%b" % (len(data), data)

    def number(self, value: int, size: int) -> None:
        """Add an unsigned number of at most 8 bytes, the highest first."""
        self += value.to_bytes(size)

    def take(self) -> bytes:
        """Return the bytes, and begin anew."""
        data = bytes(self)
        self.clear()
        return data


def number(data: bytes, start: int, stop: int) -> int:
    """Return the unsigned number in a range of at most 8 bytes, the highest first."""
    return int.from_bytes(data[start:stop])


def compare(data: bytes, start: int, stop: int, other: bytes) -> int:
    """Return -1, 0 or 1 as a range of `data` sorts before, with or after `other`."""
    mine = data[start:stop]
    return -1 if mine < other else mine != other


def score(data: bytes, start: int) -> float:
    """Return what `pack_score` has packed at `start`. Raises `struct.error` if the data ends before it does."""
    found: float = _SCORE.unpack_from(data, start)[0]
    return found


def murmur(data: bytes, seed: int) -> int:
    """Return MurmurHash64A, by which Redis adds to a HyperLogLog."""
    factor = 0xC6A4A7935BD1E995
    mask = 2**64 - 1
    whole = len(data) & ~7
    state = seed ^ len(data) * factor & mask
    for at in range(0, whole, 8):
        word = int.from_bytes(data[at : at + 8], "little") * factor & mask
        state = (state ^ (word ^ word >> 47) * factor) * factor & mask
    if whole < len(data):
        state = (state ^ int.from_bytes(data[whole:], "little")) * factor & mask
    state = (state ^ state >> 47) * factor & mask
    return state ^ state >> 47


def bitwise(operation: int, first: bytes, second: bytes) -> bytes:
    """Return the AND (`operation` 0), OR (1) or XOR (2) of two strings. The shorter counts as filled with zeros."""
    combine = {0: operator.and_, 1: operator.or_}.get(operation, operator.xor)
    result: int = combine(int.from_bytes(first, "little"), int.from_bytes(second, "little"))
    return result.to_bytes(max(len(first), len(second)), "little")


def total_length(strings: list[bytes]) -> int:
    """Return the sum of the lengths of some strings."""
    return sum(map(len, strings))


def varying_columns(rows: list[bytes]) -> dict[int, bytes] | None:
    """Return, by their offsets, the columns in which one row or more differ. It is `None` if their lengths differ."""
    width = len(rows[0])
    if len(set(map(len, rows))) > 1:
        return None
    table = b"".join(rows)
    columns = {}
    for offset in range(width):
        column = table[offset::width]
        if column.count(column[0]) < len(rows):
            columns[offset] = column
    return columns


def table_rows(first: bytes, count: int, columns: dict[int, bytes]) -> list[bytes]:
    """Undo `varying_columns`, given the first row and the number of rows. Raises `ValueError` for a wrong column."""
    width = len(first)
    buffer = bytearray(first * count)
    for offset, column in columns.items():
        if not 0 <= offset < width or len(column) != count:
            raise ValueError(f"the column at {offset} does not fit {count} rows of {width} bytes")
        buffer[offset::width] = column
    table = bytes(buffer)
    return [table[row * width : (row + 1) * width] for row in range(count)]


def short_integer(text: bytes) -> int:
    """Return the value of an integer in canonical form and of at most 18 digits, else `NO_INTEGER`."""
    return int(text) if _SHORT_INTEGER(text) else NO_INTEGER


def with_digits(data: bytes, value: int) -> bytes:
    """Return `data` followed by an integer of any size in decimal."""
    return b"%b%d" % (data, value)


def increased(data: bytes, start: int, stop: int, amount: int) -> bytes:
    """Return the digits of the `short_integer` in a range plus an amount below 2^62. Others give any result."""
    return b"%d" % (int(data[start:stop]) + amount)


def prefixed(letter: str, key: bytes) -> str:
    """Return one ASCII letter followed by `key` as Latin-1."""
    return letter + (key.decode() if key.isascii() else key.decode("latin-1"))


def add_bytes(output: bytearray, data: bytes) -> None:
    """Add `data` to `output`."""
    output += data


def add_line(output: bytearray, mark: int, value: int) -> None:
    """Add a line of RESP that consists of one character and an integer."""
    output += b"%c%d\r\n" % (mark, value)


def add_bulk(output: bytearray, data: bytes) -> None:
    """Add a bulk string of RESP."""
    output += b"$%d\r\n%b\r\n" % (len(data), data)


def split_requests(data: bytes, requests: list[list[bytes]]) -> bytes:
    """Move whole, ordinary requests from the front of `data` to `requests`, and return the rest.

    It may stop before any request. This version takes those whose arguments are few, short and free of CRLF.
    """
    lines = data.split(b"\r\n")
    at = 0
    last = len(lines) - 1
    size = _SIZES.get
    if lines[0] == b"*2" and last > 5:  # a pipeline of GETs and their like
        each = iter(lines[:last])
        for head, a, name, b, key in zip(each, each, each, each, each):  # noqa: B905 - a keyword doubles its cost
            if head != b"*2" or size(a) != len(name) or size(b) != len(key):
                break
            requests.append([name, key])
            at += 5
    while (count := _LINES.get(lines[at])) and (end := at + count) <= last:
        if count == 5:  # GET and its like are spared the loop
            _, a, name, b, key = lines[at:end]
            if size(a) != len(name) or size(b) != len(key):
                break
            requests.append([name, key])
        elif count == 7:  # and so is SET
            _, a, name, b, key, c, value = lines[at:end]
            if size(a) != len(name) or size(b) != len(key) or size(c) != len(value):
                break
            requests.append([name, key, value])
        else:
            line = at + 2
            while line < end and size(lines[line - 1]) == len(lines[line]):
                line += 2
            if line < end:
                break
            requests.append(lines[at + 2 : end : 2])
        at = end
    return lines[at] if at == last else b"\r\n".join(lines[at:])
