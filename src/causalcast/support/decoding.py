"""This module turns the bytes of users' text files into text.

A byte order mark selects UTF-8 or UTF-16, and everything else is UTF-8. No other encoding is guessed, since a wrong
guess changes names without an error.
"""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, override

import webencodings

from causalcast.model import CausalcastError

SAVE_AS_UTF8: Final = "save the file as UTF-8"
NOT_UTF8: Final = f"not UTF-8: {SAVE_AS_UTF8}"
ESCAPED_BYTE: Final = re.compile("[\udc80-\udcff]")
"""Matches what `escaped` leaves of a byte that is not UTF-8."""
_WIDE: Final = re.compile(r"\0{0,3}(?:[^\0]\0{1,3}){4}")
"""Matches UTF-32, and UTF-16 without a mark. Their bytes are often valid UTF-8, but no word would be found in them."""


class UndecodableError(CausalcastError, ValueError):
    """A file is not text in UTF-8, nor in UTF-16 with a byte order mark. `line` counts from 1."""

    def __init__(self, file: str | os.PathLike[str], line: int) -> None:
        super().__init__(file, line)
        self.line = line

    @override
    def __str__(self) -> str:
        return f"{self.args[0]}:{self.line}: {NOT_UTF8}"


def decode(data: bytes, file: str | os.PathLike[str]) -> str:
    """Return the text of a whole file, with its line ends unchanged. Raises `UndecodableError`, which names `file`."""
    return "".join(_texts([data], file, "strict"))


def read_text(path: str | os.PathLike[str]) -> str:
    """Read and decode a file. Raises `OSError` and `UndecodableError`."""
    return decode(Path(path).read_bytes(), path)


def as_utf8(blocks: Iterable[bytes], file: str | os.PathLike[str]) -> Iterator[bytes]:
    """Yield the blocks of a log in UTF-8, without a byte order mark. Raises `UndecodableError`, which names `file`.

    Single bytes that are not UTF-8 pass unchanged, because they matter only within the fields that a reader uses.
    """
    return (text.encode(errors="surrogateescape") for text in _texts(blocks, file, "surrogateescape"))


def escaped(data: bytes | bytearray) -> str:
    """Return a part of what `as_utf8` yields as text, in which `ESCAPED_BYTE` finds the bytes that are not UTF-8."""
    return data.decode(errors="surrogateescape")


def without_mark(line: str) -> str:
    """Return a line without the byte order mark that it has where two files were concatenated."""
    return line.removeprefix("\ufeff")


def is_utf8(head: bytes) -> bool:
    """Return whether a file that begins with `head` is read as UTF-8, so that reading can begin at any line."""
    return webencodings.decode(head[:3], webencodings.UTF8, "replace")[1] is webencodings.UTF8


def is_plain(head: bytes) -> bool:
    """Return whether `as_utf8` would yield a file that begins with `head` unchanged."""
    return head[:4].isascii() and b"\0" not in head[:4]


def _texts(blocks: Iterable[bytes], file: str | os.PathLike[str], errors: str) -> Iterator[str]:
    line = 1
    try:
        for number, text in enumerate(webencodings.iter_decode(blocks, webencodings.UTF8, errors)[0]):
            if number == 0 and _WIDE.match(text):
                raise UndecodableError(file, line)
            yield text
            line += text.count("\n")
    except UnicodeDecodeError as error:
        line += error.object[: error.start].decode(error.encoding, "replace").count("\n")
        raise UndecodableError(file, line) from None
