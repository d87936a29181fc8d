"""The compression and encoding of a text file, told from its first bytes."""

from __future__ import annotations

import codecs
from typing import Final

UTF8: Final = "utf-8-sig"
"""UTF-8, with or without a byte order mark."""
_MAGIC: Final = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x50\x2a\x4d\x18": "zstd",  # pzstd begins with a skippable frame
    b"BZh": "bz2",
    b"\xfd7zXZ\x00": "xz",
    b"\x04\x22\x4d\x18": "lz4",
}


def compression_of(head: bytes) -> str:
    """Return the compression of a file by its first bytes, empty where it has none."""
    return next((name for magic, name in _MAGIC.items() if head.startswith(magic)), "")


def encoding_of(head: bytes) -> str:
    """Return the codec of a file that begins with `head`; it drops the byte order mark.

    UTF-16 without a mark is recognised if its first two characters are Latin.
    """
    if head.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    zeros = [byte == 0 for byte in head[:4]]
    if zeros == [False, True, False, True]:
        return "utf-16-le"
    return "utf-16-be" if zeros == [True, False, True, False] else UTF8
