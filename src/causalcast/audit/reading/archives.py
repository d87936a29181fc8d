"""The files within zip and tar archives. `logs.zip!/pod/0.log` is the path of such a *member*.

A compressed tar allows no reading at an offset. So an archive is unpacked once into one temporary file without a name,
and its members are ranges of that file. No name within an archive is ever used as a path on the disk.
"""

import bz2
import contextlib
import gzip
import lzma
import mmap
import posixpath
import re
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from typing import IO, Any, Final, NamedTuple, override

import pyarrow as pa

from causalcast.trace.compression import compression_of, open_zstd, with_zstd_error

MAX_UNPACKED_BYTES: Final = 8 * 2**30
"""The most bytes of all files in one archive."""
MAX_MEMBERS: Final = 20_000
"""The most files in one archive."""
SEPARATOR: Final = "!/"
_ENDING: Final = r"\.(?:zip|tar|tgz|tbz2|txz|tar\.(?:gz|bz2|xz|zst))"
ARCHIVE_NAME: Final = re.compile(rf".*{_ENDING}", re.IGNORECASE | re.DOTALL)
MEMBER_PATH: Final = re.compile(rf"(?P<archive>.*?{_ENDING}){SEPARATOR}(?P<member>.+)", re.IGNORECASE | re.DOTALL)
_BLOCK: Final = 2**20
_MAGIC_BYTES: Final = 16
_OPENERS: Final[dict[str, Callable[[IO[bytes]], Any]]] = {"gzip": gzip.open, "bz2": bz2.open}
_DIRECTORY_ENTRY: Final = b"PK\x01\x02"
_MOST_PADDING: Final = 4 * 2**20
"""Bytes that are read behind a tar's last file. `tar` pads to whole records, by default of 10 KiB."""
_DAMAGE: Final = (
    tarfile.TarError,
    zipfile.BadZipFile,
    zlib.error,
    lzma.LZMAError,
    EOFError,
    RuntimeError,
    ValueError,
)


class Unpacked(NamedTuple):
    """The bytes of all members of an archive, and the offset and size of each by its name."""

    data: pa.Buffer
    members: dict[str, tuple[int, int]]

    def open(self, name: str) -> IO[bytes]:
        """Open a member for reading at any offset."""
        opened: IO[bytes] = pa.BufferReader(self.data.slice(*self.members[name]))
        return opened


def unpack(archive: IO[bytes]) -> Unpacked:
    """Unpack the regular files of an archive. Of two with one name the later counts, as with `tar`.

    Raises:
        OSError: the archive is damaged, encrypted or beyond the limits, or the disk is full.
    """
    members: dict[str, tuple[int, int]] = {}
    with tempfile.TemporaryFile() as spool:
        try:
            for count, (name, size, content) in enumerate(_members(archive), start=1):
                start = spool.tell()
                if count > MAX_MEMBERS or start + size > MAX_UNPACKED_BYTES:
                    limits = f"{MAX_MEMBERS:,} files or {MAX_UNPACKED_BYTES // 2**30} GiB"
                    raise OSError(f"the archive has more than {limits}: unpack it")
                while block := content.read(_BLOCK):  # neither library reads beyond the stated size
                    spool.write(block)
                printable = name.replace("\\", "/").encode(errors="replace").decode()
                members[posixpath.normpath(f"/{printable}").lstrip("/")] = start, spool.tell() - start
        except with_zstd_error(*_DAMAGE) as error:
            first_line = str(error).partition("\n")[0] or "it ends early"
            raise OSError(f"the archive is damaged or encrypted ({first_line})") from error
        spool.flush()
        data = mmap.mmap(spool.fileno(), 0, access=mmap.ACCESS_READ) if spool.tell() else b""
    return Unpacked(pa.py_buffer(data), members)


def _members(archive: IO[bytes]) -> Iterator[tuple[str, int, IO[bytes]]]:
    """Yield the name, the size and the content of each regular file."""
    magic = archive.read(_MAGIC_BYTES)
    archive.seek(0)
    if magic.startswith(b"PK"):
        with zipfile.ZipFile(archive) as zipped:
            # With a wrong length in the directory, `zipfile` takes all further files for one file's comment.
            if any(_DIRECTORY_ENTRY in info.comment for info in zipped.infolist()):
                raise zipfile.BadZipFile("its directory has a wrong length")
            for info in (info for info in zipped.infolist() if not info.is_dir()):
                with zipped.open(info) as content:
                    yield info.filename, info.file_size, content
        return
    # `tarfile` would verify no checksum, and Arrow would refuse a compressed archive that is padded with zeros.
    compression = compression_of(magic)
    stream = _OPENERS[compression](archive) if compression in _OPENERS else decompressed(archive, compression)
    with contextlib.closing(stream), tarfile.open(fileobj=stream, mode="r|", tarinfo=_StrictHeader) as tar:
        for member in tar:
            if member.isfile() and (extracted := tar.extractfile(member)) is not None:
                yield member.name, member.size, extracted
        stream.read(_MOST_PADDING)  # the checksum stands behind the padding


def decompressed(file: IO[bytes], compression: str) -> IO[bytes]:
    """Return the content of a file, given the name of its compression, which is empty for none."""
    if not compression:
        return file
    if compression == "zstd":
        return open_zstd(file)
    return lzma.LZMAFile(file) if compression == "xz" else pa.CompressedInputStream(file, compression)


class _StrictHeader(tarfile.TarInfo):
    """`tarfile` takes a cut or damaged header for the archive's end, which would leave out logs in silence."""

    @classmethod
    @override
    def fromtarfile(cls, archive: tarfile.TarFile) -> _StrictHeader:
        try:
            return super().fromtarfile(archive)
        except tarfile.HeaderError as error:
            if type(error).__name__ == "EOFHeaderError":  # the block of zeros that ends an archive
                raise
            raise tarfile.ReadError(str(error)) from error
