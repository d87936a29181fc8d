"""This module remembers the files from which a store was bootstrapped, so that a site can keep the same `--restore`.

Supervisors repeat a process's settings. The file `JOURNAL.restored` tells such a repetition from the wish to restore
something else, which must be refused. It has the SHA-256 of each file, so a restart with `--restore` reads them once.
A site that runs without `--restore` removes it, since the option is no repeated setting after that. A start that fails
leaves it, because the site may be running in another process, whose supervisor will repeat the option.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from causalcast.store.errors import StoreError
from causalcast.store.migration.files import publish

if TYPE_CHECKING:
    from causalcast.store.migration.sources import KeySelection


class RestoredFile(msgspec.Struct):
    """One file of a restore."""

    path: bytes
    digest: bytes
    backups: list[bytes] = []
    """The digest of the site's own backup, if that has replaced the file. There are two while it is being replaced."""

    def is_repeated_by(self, file: Path) -> bool:
        """Return whether `file` is this file, or what has become of it. Raises `OSError`."""
        if _absolute(file) == self.path and not file.exists():
            return True
        return _digest(file) in (self.digest, *self.backups)


class RestoreRecord(msgspec.Struct):
    """The files of a restore, and the keys that it has selected."""

    files: list[RestoredFile]
    database: int | None
    patterns: list[bytes]

    @classmethod
    def of(cls, files: Sequence[Path], chosen: KeySelection) -> RestoreRecord:
        """Read the files, and return their record. Raises `StoreError`."""
        try:
            restored = [RestoredFile(_absolute(file), _digest(file)) for file in files]
        except OSError as error:
            raise StoreError(f"cannot read {error.filename}: {error.strerror}") from None
        return cls(restored, chosen.database, list(chosen.patterns))

    @classmethod
    def beside(cls, journal: Path) -> RestoreRecord | None:
        """Return the record of a journal, or `None` if it has none that can be read."""
        try:
            return msgspec.msgpack.decode(record_file(journal).read_bytes(), type=cls)
        except OSError, msgspec.DecodeError:
            return None

    def encoded(self) -> bytes:
        """Return the content of the record's file."""
        return msgspec.msgpack.encode(self)

    def is_repeated_by(self, files: Sequence[Path], chosen: KeySelection) -> bool:
        """Return whether these options ask for the recorded restore. Raises `StoreError` if a file cannot be read."""
        if (len(files), chosen.database, list(chosen.patterns)) != (len(self.files), self.database, self.patterns):
            return False
        try:
            return all(map(RestoredFile.is_repeated_by, self.files, files))
        except OSError as error:
            raise StoreError(f"cannot read {error.filename}: {error.strerror}") from None


def record_file(journal: Path) -> Path:
    """Return where the record of a journal lies."""
    return Path(f"{journal}.restored")


def end_record(journal: Path) -> None:
    """Remove the record of a journal, if it has one. The journal itself reports an unusable folder."""
    with contextlib.suppress(OSError):
        record_file(journal).unlink()


def is_restored_file(journal: Path, path: Path) -> bool:
    """Return whether the site of a journal was restored from the file at `path`. Blocks."""
    record = RestoreRecord.beside(journal)
    return record is not None and any(each.path == _absolute(path) for each in record.files)


def publish_backup(journal: Path, path: Path, pieces: Iterable[bytes], kept: int) -> None:
    """Write a site's backup as `publish` does. If it replaces a restored file, such as `dump.rdb`, record that.

    Blocks. Raises `OSError`.
    """
    record = RestoreRecord.beside(journal)
    replaced = next((each for each in record.files if each.path == _absolute(path)), None) if record else None
    if record is None or replaced is None:
        publish(path, pieces, kept)
        return
    digest = hashlib.sha256()

    def recorded() -> Iterator[bytes]:
        for piece in pieces:
            digest.update(piece)
            yield piece
        # A crash may leave the old backup or the new one, so the record has both before the new one takes the name.
        replaced.backups.append(digest.digest())
        publish(record_file(journal), [record.encoded()])

    publish(path, recorded(), kept)
    replaced.backups = [digest.digest()]
    publish(record_file(journal), [record.encoded()])


def _absolute(path: Path) -> bytes:
    return bytes(path.parent.resolve() / path.name)


def _digest(path: Path) -> bytes:
    """Return the digest of a regular file. Anything else, such as a pipe, which would wait for its writer, has none."""
    if not path.is_file():
        return b""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
