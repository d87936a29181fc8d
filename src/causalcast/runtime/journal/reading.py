"""This module reads the application's state from a journal, without starting its member and without changing it."""

import contextlib
import fcntl
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from causalcast.runtime.journal.inputs import Applied, Assumed, Bootstrapped, Changed, Taken
from causalcast.runtime.journal.journal import Journal, JournalError, owner_of
from causalcast.runtime.journal.lock import lock_of
from causalcast.runtime.journal.snapshot import decode_state

SQLITE_MAGIC: Final = b"SQLite format 3\0"


def read_rows(path: Path, on_identity: Callable[[str], object] = str) -> Iterator[tuple[str, bytes | None]]:
    """Yield the row changes that rebuild the application's state from a journal not in use; `None` deletes a row.

    `on_identity` is given the identity of the journal's member.
    Opening a journal writes to it, so this opens a copy in the temporary directory. Raises `JournalError`.
    """
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, path.name)
        _copy(path, copy)
        try:
            if (owner := owner_of(copy)) is None:
                raise JournalError(f"{path} is not a causalcast journal, or is damaged")
            with contextlib.closing(Journal(copy, owner, "interval")) as journal:
                moving = decode_state(journal.state).moving if journal.state else None
                entered_before = moving is not None and moving.lifecycle.entered
                entered_since = any(isinstance(entry, Bootstrapped | Taken | Applied) for entry in journal.log)
                if not (entered_before or entered_since):
                    raise JournalError(f"the member of {path} had not finished joining, so its state is not whole")
                assumed = [entry.identity for entry in journal.log if isinstance(entry, Assumed)]
                on_identity(assumed[-1] if assumed else (moving and moving.lifecycle.identity) or owner.name)
                yield from journal.rows()
                for entry in journal.log:
                    if isinstance(entry, Changed):
                        yield from entry.rows.items()
        except (JournalError, msgspec.DecodeError) as error:
            raise JournalError(str(error).replace(str(copy), str(path))) from None


def _copy(path: Path, copy: Path) -> None:
    try:
        with _unless_in_use(path), path.open("rb") as file:
            try:
                # A shared lock keeps a member from opening the journal while the journal is being copied.
                fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError, PermissionError:
                raise _in_use(path) from None
            with copy.open("wb") as target:
                # Copy from the open descriptor, since opening and closing the file a second time would release its
                # POSIX lock.
                shutil.copyfileobj(file, target)
            for suffix, beside in (("-wal", path.resolve()), ("-tail", path)):
                with contextlib.suppress(FileNotFoundError):
                    shutil.copyfile(f"{beside}{suffix}", f"{copy}{suffix}")
    except OSError as error:
        raise JournalError(f"the journal {path} cannot be copied to {copy.parent}: {error.strerror}") from None


@contextlib.contextmanager
def _unless_in_use(path: Path) -> Iterator[None]:
    """Raise if a member holds the journal's lock. No file is made, since the journal may be on a read-only disk."""
    with contextlib.ExitStack() as files:
        try:
            lock = files.enter_context(lock_of(path).open("rb"))
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except FileNotFoundError:
            pass
        except BlockingIOError:
            raise _in_use(path) from None
        yield


def _in_use(path: Path) -> JournalError:
    return JournalError(f"a running process has the journal {path} open; stop it first")
