"""This module renames the files when a new journal replaces an old one, after an eviction or a leave.

The old journal is kept as `FILE.old` while the new journal is built at `FILE`. If the new journal is completed, the old
one becomes `FILE.previous`; otherwise it gets its name back. `FILE.old` exists exactly while the outcome is open, and
the order of the renames lets a process that is killed between any two resume. Both journals are closed when they move.

It is the old journal that gets renamed, because an open SQLite file and its tail cannot change their names together.
"""

from pathlib import Path

from causalcast.runtime.journal.database import JournalError
from causalcast.support import file_status
from causalcast.support.whole_files import rename, sync_folder


class Replacement:
    """The file renames that replace a journal by a new one. Methods block, and raise `JournalError`."""

    def __init__(self, path: Path) -> None:
        self.previous = Path(f"{path}.previous")
        self._path = path
        self._old = Path(f"{path}.old")

    @property
    def is_undecided(self) -> bool:
        """Whether a journal's replacement has begun and is neither committed nor rolled back: `FILE.old` exists."""
        return self._old.exists()

    def begin(self) -> None:
        """Rename the journal to `FILE.old`, so that a new journal can be created at its path."""
        self._require_one_file()
        self._move((self._path, self._old), (_backlog(self._path), _backlog(self._old)))

    def commit(self) -> None:
        """Rename the old journal to `FILE.previous`. Call this once the new journal is complete and on the disk."""
        self._move((_backlog(self._old), _backlog(self.previous)), (self._old, self.previous))

    def roll_back(self) -> None:
        """Delete the new journal, and restore the old journal if there is one."""
        self._require_one_file()
        self._move((self._path, None), (_backlog(self._old), _backlog(self._path)), (self._old, self._path))

    def _require_one_file(self) -> None:
        """Raise `JournalError` if closing has left a part of the journal in other files, as it does on a failing disk.

        Several files cannot be renamed atomically. The next start merges the parts, and closes the journal again.
        """
        for suffix in ("-tail", "-wal"):
            if Path(f"{self._path}{suffix}").exists():
                raise JournalError(
                    f"the journal {self._path} cannot be written, so it cannot be replaced by a new one; it is left "
                    "as it is: check its disk, and start again"
                )

    def _move(self, *moves: tuple[Path, Path | None]) -> None:
        for source, target in moves:
            try:
                if target is not None and file_status.exists(source):
                    rename(source, target)
                    continue
                source.unlink(missing_ok=True)
                sync_folder(source)
            except OSError as error:
                raise JournalError(f"{source} is used up and cannot be moved: {error.strerror}; move it away") from None


def _backlog(path: Path) -> Path:
    return Path(f"{path}-backlog")
