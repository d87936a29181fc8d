"""This module keeps a folder for each resynchronization of a site: `JOURNAL.recovery-1`, `JOURNAL.recovery-2`, ...

The runtime leaves the old journal at `JOURNAL.previous`, where the next resynchronization would replace it. So the site
moves the old journal into a new folder, and leaves a symbolic link under the released name. Only the operator removes
a folder. All functions block.
"""

import contextlib
import hashlib
import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from causalcast import Gap
from causalcast.store.errors import StoreError
from causalcast.support.whole_files import rename, replacing, sync_folder

logger = logging.getLogger("causalcast")

DIFFERING: Final = ".differing.rdb"
"""The end of the name of a file with the keys that `causalcast recover` has found to differ from the store's."""
_TAIL_HEAD_BYTES: Final = 24


@dataclass(frozen=True)
class RecoveryFolder:
    """The files of one resynchronization."""

    path: Path

    @property
    def journal(self) -> Path:
        """The journal that the site had before."""
        return self.path / "journal"

    @property
    def given_up(self) -> Path:
        """A list of stable batches whose writes only `journal` has. It exists only if there are such batches."""
        return self.path / "given-up"

    @property
    def applied(self) -> Path:
        """Says that `causalcast recover --apply` has imported the missing keys of `journal`."""
        return self.path / "applied"

    @property
    def compared(self) -> Path:
        """Says that it has also saved the keys of `journal` that differ. Releases up to 0.3.0 did not look for them."""
        return self.path / "compared"

    @property
    def awaits_import(self) -> bool:
        """Whether `journal` has keys that the store may lack, and nobody has imported them."""
        return self.given_up.exists() and self.journal.exists() and not self.applied.exists()

    @property
    def awaits_comparison(self) -> bool:
        """Whether `journal` may have the only copy of some writes."""
        return self.given_up.exists() and self.journal.exists() and not self.compared.exists()

    @property
    def left_files(self) -> list[Path]:
        """The files with writes that the store lacks, on which the operator has to decide."""
        return sorted((*self.path.glob(f"*{DIFFERING}"), *self.path.glob("withheld")))


def fingerprint_of(journal: Path) -> bytes:
    """Return what tells the journal of a running site from any other of the same name; empty if no site runs on it.

    The head of the journal's tail has a random number of the journal, and one of the machine's start.
    """
    try:
        with open(f"{journal}-tail", "rb") as tail:
            return hashlib.blake2b(tail.read(_TAIL_HEAD_BYTES), digest_size=8).hexdigest().encode()
    except FileNotFoundError:
        return b""


def folders_of(journal: Path) -> list[RecoveryFolder]:
    """Return the folders of a journal, oldest first. Raises `OSError`."""
    return [RecoveryFolder(path) for _, path in _numbered(journal)]


def _numbered(journal: Path) -> list[tuple[int, Path]]:
    name = re.compile(rf"{re.escape(journal.name)}\.recovery-([0-9]+)")
    return sorted((int(found[1]), path) for path in journal.parent.iterdir() if (found := name.fullmatch(path.name)))


def new_folder(journal: Path) -> RecoveryFolder:
    """Make the next folder, which only its owner can read. Raises `OSError`."""
    number, path = max(_numbered(journal), default=(0, None))
    if path is None or RecoveryFolder(path).journal.exists() or RecoveryFolder(path).applied.exists():
        path = Path(f"{journal}.recovery-{number + 1}")  # else a crash has left the last folder unfinished
        path.mkdir(mode=0o700)
        sync_folder(path)
    return RecoveryFolder(path)


def collect_previous(journal: Path, given_up: Sequence[Gap] = ()) -> None:
    """Move `JOURNAL.previous` into a new folder, unless it is missing or a link. Raises `StoreError`."""
    previous = Path(f"{journal}.previous")
    if previous.is_symlink() or not previous.exists():
        return
    try:
        folder = new_folder(journal)
        if given_up:
            with replacing(folder.given_up) as file:
                file.writelines(f"{gap.origin}:{gap.first}-{gap.last}\n".encode() for gap in given_up)
        with contextlib.suppress(FileNotFoundError):
            rename(Path(f"{previous}-backlog"), Path(f"{folder.journal}-backlog"))
        rename(previous, folder.journal)
    except OSError as error:
        raise StoreError(
            f"cannot move {previous} into a directory: {error.strerror}; free some space, or move it elsewhere"
        ) from None
    with contextlib.suppress(OSError):  # not every file system has links
        previous.symlink_to(folder.journal.relative_to(journal.parent))
    logger.warning("the old journal is kept in %s; see `causalcast recover %s`", folder.path, journal)
