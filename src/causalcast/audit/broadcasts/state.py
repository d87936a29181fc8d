"""The state folder: the rows that earlier audits parsed, so that a later one reads only what is new in the files.

A *piece* is a span of a file that was read. It is reused if its file has the same size, times and inode as then; or, of
plain JSON lines, if its bytes have the same fingerprint. The manifest names every file of the state. It is replaced
atomically, and only files that it does not name are removed, so an audit that is killed leaves the previous state. A
state that is damaged, or was written by other code, is discarded.

A later audit still judges all rows. Deciding which old messages no new row affects would duplicate every check.
"""

import contextlib
import shutil
import time
import uuid
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from hashlib import blake2b
from pathlib import Path
from typing import Final

import filelock
import msgspec

from causalcast.audit.broadcasts.findings.outputs import write_whole
from causalcast.audit.broadcasts.logs import bundle_file
from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import reader
from causalcast.audit.reading.quarantine import Facts
from causalcast.audit.reading.sources import File
from causalcast.support.version import __version__

MANIFEST: Final = "manifest.json"
_GRANULARITY: Final = 2 * 10**9
"""Nanoseconds after which a file's times tell that it changed: on some file systems they go in steps of two seconds."""


class CachedPiece(msgspec.Struct):
    """A span of a file. Once read, its rows are piece `index` of the file `bundle`, which has `bundled` rows in all."""

    first: int
    last: int
    facts: Facts = msgspec.field(default_factory=Facts)
    bundle: str = ""
    index: int = 0
    bundled: int = 0


class CachedFile(msgspec.Struct):
    """A file as it was at the time `read_ns`, and its pieces in their order."""

    file: File
    read_ns: int
    pieces: list[CachedPiece]


class _Manifest(msgspec.Struct):
    """The content of the file `MANIFEST`."""

    version: str
    sources: list[CachedFile]


@cache
def version() -> str:
    """Return the version of the state: that of the package, and a hash of the audit's code.

    The hash is needed because the code of a checkout changes while its version does not.
    """
    digest = blake2b(digest_size=8)
    for path in sorted(Path(__file__).parents[1].rglob("*.py")):
        digest.update(path.read_bytes())
    return f"{__version__} {digest.hexdigest()}"


@contextlib.contextmanager
def locked(folder: Path, busy: str) -> Iterator[None]:
    """Create a folder and lock it. Raise `InputUnusable` with the text `busy` if another process has the lock."""
    folder.mkdir(parents=True, exist_ok=True)
    try:
        lock = filelock.FileLock(folder / "lock", thread_local=False).acquire(blocking=False)
    except filelock.Timeout:
        raise InputUnusable(busy) from None
    with lock:
        yield


@contextlib.contextmanager
def scratch(folder: Path) -> Iterator[Path]:
    """Yield a new folder within a locked one, for this run's values. Remove the folders that killed runs left."""
    for left in folder.glob("run-*"):
        shutil.rmtree(left, ignore_errors=True)
    own = folder / f"run-{uuid.uuid4().hex}"
    own.mkdir()
    try:
        with contextlib.suppress(OSError):
            shutil.copymode(folder, own)  # executors may be another user
        yield own
    finally:
        shutil.rmtree(own, ignore_errors=True)


def plan(files: Iterable[File], folder: Path | None) -> list[CachedFile]:
    """Split files into pieces. A piece that is cached in `folder` has its `bundle` set, and need not be read."""
    known = {source.file.path: source for source in _load(folder)} if folder else {}
    now = time.time_ns()
    found = []
    for file in files:
        before = known.get(file.path)
        changed_ns = max(file.look[1:3])
        # A file that was read just after a change may have changed again without a new time.
        is_unchanged = before is not None and before.file == file and before.read_ns - changed_ns > _GRANULARITY
        if before is not None and is_unchanged:
            found.append(before)
            continue
        kept = _unchanged(file, before.pieces) if before is not None else []
        spans = reader.split_file(file, kept[-1].last if kept else 0)
        found.append(CachedFile(file, now, kept + [CachedPiece(span.first, span.last) for span in spans]))
    pieces = [piece for source in found for piece in source.pieces]
    used: Counter[str] = Counter()
    for piece in pieces:
        used[piece.bundle] += piece.facts.rows
    # The rest of a bundle that is mostly out of use is read again: no more work than went out of use.
    for piece in pieces:
        if 2 * used[piece.bundle] < piece.bundled:
            piece.bundle = ""
    return found


def commit(sources: list[CachedFile], folder: Path) -> None:
    """Write the manifest, and remove the bundles that the manifest does not name, also those of release 0.1.0."""
    write_whole(folder / MANIFEST, msgspec.json.encode(_Manifest(version(), sources)))
    named = _bundles(sources)
    for path in folder.iterdir():
        if path.suffix in (".arrow", ".box") and path.name not in named:
            path.unlink()


def _load(folder: Path) -> list[CachedFile]:
    """Return the files of the manifest in `folder`, or none if the state is absent, damaged or of another version."""
    with contextlib.suppress(OSError, ValueError, msgspec.MsgspecError):
        found = msgspec.json.decode((folder / MANIFEST).read_bytes(), type=_Manifest)
        if found.version == version() and all(bundle_file.intact(folder, name) for name in _bundles(found.sources)):
            return found.sources
    return []


def _bundles(sources: list[CachedFile]) -> set[str]:
    return {piece.bundle for source in sources for piece in source.pieces}


def _unchanged(file: File, pieces: Iterable[CachedPiece]) -> list[CachedPiece]:
    """Return the first pieces that a file still has.

    Last pieces that are no larger than the bytes behind them are read again with these, so that sizes halve from
    piece to piece and no file falls into many.
    """
    kept: list[CachedPiece] = []
    for piece in pieces:
        if not reader.unchanged(reader.FileSpan(file, piece.first, piece.last), piece.facts.fingerprint):
            break
        kept.append(piece)
    while kept and 2 * (kept[-1].last - kept[-1].first) <= file.size - kept[-1].first <= reader.SPAN_BYTES:
        kept.pop()
    return kept
