"""The compression of a file, told from its first bytes."""

from typing import Final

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
