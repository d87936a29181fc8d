"""This module unpacks the containers that RDB keeps within strings, and makes listpacks.

Each reader returns the elements with integers as their digits, in time linear in the bytes. On bytes that are no such
container it raises `ValueError`, `IndexError` or `struct.error`.
"""

import struct
from collections.abc import Iterable
from typing import Final

_END: Final = 0xFF
_DISPUTED_SIZES: Final = {2**14 - 1, 2**21 - 1, 2**28 - 1}
_UNCOUNTED: Final = 0xFFFF
_LISTPACK_INTEGERS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_INTEGERS: Final = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
"""By an element's first byte, the width of the integer that follows."""


def _digits(data: bytes) -> bytes:
    return b"%d" % int.from_bytes(data, "little", signed=True)


def _whole(elements: list[bytes], data: bytes, end: int, size: int, count: int) -> list[bytes]:
    if not end + 1 == size == len(data) or count not in {len(elements), _UNCOUNTED}:
        raise ValueError("a container differs from its header")
    return elements


def _trailer_bytes(size: int) -> int:
    """Return how many bytes follow an element of a listpack to give its size, in groups of seven bits.

    For the greatest size of each width, Redis 8.8 and Valkey 9.1 take one group less than earlier versions, whose
    first group is then 0. Neither side reads the other's form. Both are read here, and the earlier one is written.
    """
    return 1 + (size > 127) + (size >= 2**14 - 1) + (size >= 2**21 - 1) + (size >= 2**28 - 1)


def listpack(data: bytes) -> list[bytes]:
    """Return the elements of a listpack, the container of Redis 7 and of all streams."""
    elements = []
    at = 6
    while (first := data[at]) != _END:
        if first < 0x80:
            size = 1
            element = b"%d" % first
        elif first < 0xC0:
            size = 1 + (first & 0x3F)
            element = data[at + 1 : at + size]
        elif first < 0xE0:
            size = 2
            element = b"%d" % (((first & 0x0F) << 8 | data[at + 1]) - ((first & 0x10) << 8))
        elif first < 0xF0:
            size = 2 + ((first & 0x0F) << 8 | data[at + 1])
            element = data[at + 2 : at + size]
        elif first == 0xF0:
            size = 5 + int.from_bytes(data[at + 1 : at + 5], "little")
            element = data[at + 5 : at + size]
        elif first in _LISTPACK_INTEGERS:
            size = 1 + _LISTPACK_INTEGERS[first]
            element = _digits(data[at + 1 : at + size])
        else:
            raise ValueError("a listpack has an unknown encoding")
        elements.append(element)
        at += size
        at += 1 if size < 128 else _trailer_bytes(size - 1 if size in _DISPUTED_SIZES and data[at] else size)
    return _whole(elements, data, at, *struct.unpack_from("<IH", data))


def as_listpack(elements: Iterable[bytes | int]) -> bytes:
    """Return a listpack. Integers must fit into 64 bits with a sign."""
    parts = []
    for each in elements:
        if isinstance(each, int):
            part = each.to_bytes() if 0 <= each < 128 else b"\xf4" + each.to_bytes(8, "little", signed=True)
        elif (size := len(each)) < 64:
            part = (0x80 | size).to_bytes() + each
        else:
            part = ((0xE000 | size).to_bytes(2) if size < 4096 else b"\xf0" + size.to_bytes(4, "little")) + each
        if (size := len(part)) < 128:
            parts.append(part + size.to_bytes())
        else:
            first, *rest = (size >> 7 * group & 127 for group in reversed(range(_trailer_bytes(size))))
            parts.append(part + bytes([first, *(bits | 128 for bits in rest)]))
    body = b"".join(parts)
    return struct.pack("<IH", len(body) + 7, min(len(parts), _UNCOUNTED)) + body + b"\xff"


def ziplist(data: bytes) -> list[bytes]:
    """Return the elements of a ziplist, the container of Redis 6."""
    elements = []
    at = 10
    while data[at] != _END:
        at += 1 if data[at] < 254 else 5  # the size of the element before
        first = data[at]
        if first < 0xC0:
            head = (1, 2, 5)[first >> 6]
            size = int.from_bytes(data[at + 1 : at + head]) | (first & 0x3F if head < 5 else 0) << 8 * (head - 1)
            elements.append(data[at + head : (at := at + head + size)])
        elif first in _ZIPLIST_INTEGERS:
            elements.append(_digits(data[at + 1 : (at := at + 1 + _ZIPLIST_INTEGERS[first])]))
        elif 0xF1 <= first <= 0xFD:
            elements.append(b"%d" % (first - 0xF1))
            at += 1
        else:
            raise ValueError("a ziplist has an unknown encoding")
    return _whole(elements, data, at, *struct.unpack_from("<I4xH", data))


def zipmap(data: bytes) -> list[bytes]:
    """Return the fields and values, in turn, of a small hash of Redis before 2.6. Raises `ValueError`, `IndexError`."""
    words: list[bytes] = []
    at = 1
    while (size := data[at]) != 255:
        at += 1
        if size == 254:
            size = int.from_bytes(data[at : at + 4], "little")
            at += 4
        unused = 0
        if len(words) % 2:  # a value says how many bytes after it are free
            unused = data[at]
            at += 1
        words.append(data[at : at + size])
        at += size + unused
    if at != len(data) - 1:
        raise ValueError("more follows the end of a zipmap")
    return words


def intset(data: bytes) -> list[bytes]:
    """Return the members of a set of integers."""
    width, count = struct.unpack_from("<II", data)
    if width not in {2, 4, 8} or len(data) != 8 + width * count:
        raise ValueError("a set of integers differs from its header")
    return [_digits(data[at : at + width]) for at in range(8, len(data), width)]
