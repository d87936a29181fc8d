"""The compression of a file, told from its first bytes, and the reading of zstd."""

import sys
from typing import IO, Final, cast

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


def open_zstd(file: IO[bytes]) -> IO[bytes]:
    """Return the decompressed content of a file in the format zstd."""
    from compression import zstd  # noqa: PLC0415 - a Python that was built without libzstd still reads other files

    return cast("IO[bytes]", zstd.ZstdFile(file))


def with_zstd_error(*errors: type[Exception]) -> tuple[type[Exception], ...]:
    """Return `errors` and the error for damaged zstd data, which cannot have been raised unless zstd is loaded."""
    return (*errors, zstd.ZstdError) if (zstd := sys.modules.get("compression.zstd")) else errors
