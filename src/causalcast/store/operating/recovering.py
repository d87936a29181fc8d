"""This module previews and applies what a site has set aside: lost writes, old journals and kept copies.

Lost writes are replayed before anything is imported, because an old journal has their effects too. An old journal is
imported only if stable writes were given up with it, since an import also brings back keys that were deleted.

`JOURNAL.lost` stays one list, and a folder gets a copy: its name is released, and the site may append at any time.
"""

from __future__ import annotations

import os
import shutil
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

from causalcast.store.errors import StoreError, shown
from causalcast.store.migration.copying import Target, check_rules, copy
from causalcast.store.migration.report import Report
from causalcast.store.migration.servers import as_dict
from causalcast.store.migration.sources import KeySelection
from causalcast.store.server.recovery.folders import RecoveryFolder, folders_of, new_folder
from causalcast.waiting import SLOW_POLL_S, block_until
from causalcast.whole_files import PRIVATE, rename, replacing, sync_data, sync_folder

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.store.migration.sources import KeySource

SHOWN: Final = 10
"""The batches or keys that a preview shows of each file."""
LIST_S: Final = 10.0
"""How long a site that has just resynchronized may take to list its lost writes."""


class Recovery:
    """One run of `causalcast recover` at the site with this journal. Methods raise `StoreError`."""

    def __init__(
        self,
        journal: Path,
        url: str,
        open_file: Callable[[Path, KeySelection], KeySource],
        say: Callable[[str], object],
    ) -> None:
        if not journal.is_file():
            raise StoreError(f"there is no journal {journal}: give the site's --journal, on its machine")
        self._journal = journal
        self._open_file = open_file
        self._say = say
        self._report = Report(say)
        self._target = Target(url, self._report)
        self._lost_file = Path(f"{journal}.lost")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: object, __: object) -> None:
        self._target.server.close()
        if isinstance(error, OSError):
            raise StoreError(f"cannot use {error.filename}: {error.strerror}; run this as the site's user") from None

    def preview(self) -> bool:
        """Say what `apply` would do, and return whether nothing is to be done."""
        lost = self._lost_writes()
        if lost[b"certain"]:
            self._say(f"{lost[b'certain']:,} batches of {self._lost_file} would be replayed:")
            for batch in lost[b"certain-batches"][:SHOWN]:
                self._say(f"  {batch.decode(errors='replace')}")
        files = [*(folder.journal for folder in self._awaiting()), *self._kept_copies()]
        for file in files:
            self._preview_import(file)
        is_decided = self._mention_unproven(lost)
        if lost[b"certain"] or files:
            self._say("Repeat the command with --apply.")
            return False
        if is_decided:
            self._say("Nothing is left to recover.")
        return is_decided

    def apply(self) -> bool:
        """Replay and import, and put the files into the newest folder. Return whether nothing is left to do."""
        lost = self._lost_writes()
        newest = next(reversed(folders_of(self._journal)), None)
        if lost[b"certain"]:
            replayed = as_dict(self._target.server.ask(b"CAUSAL", b"LOST", b"REPLAY"))
            self._say(f"replayed {replayed[b'replayed']:,} batches")
            newest = newest or new_folder(self._journal)
            _append(self._lost_file, newest.path / "lost-writes")
        for folder in self._awaiting():
            if self._import(folder.journal):
                with replacing(folder.applied) as mark:
                    mark.write(b"The missing keys of this journal were imported.\n")
        for file in self._kept_copies():
            if self._import(file):
                newest = newest or new_folder(self._journal)
                rename(file, newest.path / file.name.removeprefix(f"{self._journal.name}."))
        is_decided = self._mention_unproven(lost)
        has_withheld = self._mention_withheld(newest)
        is_done = is_decided and not (has_withheld or self._report.problems)
        if is_done:
            self._say("Nothing is left to recover.")
        return is_done

    def _lost_writes(self) -> dict[bytes, Any]:
        """Return the site's list of lost writes, once it is certain that the list is this journal's, and whole."""
        server = self._target.server

        def listed() -> dict[bytes, Any]:
            return as_dict(server.ask(b"CAUSAL", b"LOST", b"LIST"))

        if (name := Path(os.fsdecode(listed()[b"file"])).stem) != self._journal.name:
            raise StoreError(f"{server.title} has the journal {name}, not {self._journal.name}: give --port or --site")
        deadline = time.monotonic() + LIST_S
        if not block_until(lambda: not listed().get(b"pending"), deadline=deadline, every_s=SLOW_POLL_S):
            raise StoreError(
                f"{server.title} does not know yet which of its writes are lost, since that needs every other site: "
                "bring those sites back or evict them, and repeat the command"
            )
        return listed()

    def _awaiting(self) -> list[RecoveryFolder]:
        """Return the folders whose journals are to be imported. The newest is first, so that its values count."""
        return [folder for folder in reversed(folders_of(self._journal)) if folder.awaits_import]

    def _kept_copies(self) -> list[Path]:
        """Return the kept copies of places, unless the site may still return some of them by itself."""
        prefix = f"{self._journal.name}.kept-"
        files = sorted(each for each in self._journal.parent.iterdir() if each.name.startswith(prefix))
        in_conflict = int(self._target.server.info(b"causal")["places_in_conflict"])
        if 0 < in_conflict < len(files):
            self._report.record(
                f"{self._journal}.kept-*", "are left alone while some wait for a holder; repeat this later"
            )
        return files if in_conflict >= len(files) else []

    def _preview_import(self, file: Path) -> None:
        count = 0
        examples: list[bytes] = []
        for database, batch in self._open_file(file, KeySelection()).batches():
            missing = sorted(batch.keys() - self._target.present(database, list(batch)))
            count += len(missing)
            examples += missing[: SHOWN - len(examples)]
        self._say(f"{count:,} keys of {file} would be imported, including any that were deleted in the meantime:")
        for key in examples:
            self._say(f"  {shown(key)}")

    def _import(self, file: Path) -> bool:
        """Import the keys of a file that the store lacks, and return whether all have arrived."""
        problems = len(self._report.problems)
        source = self._open_file(file, KeySelection())
        check_rules(source, KeySelection(), self._target, self._report, partial=False)
        self._target.forget_found()
        count = copy(source, self._target, self._report, partial=True, replace=False)
        self._say(f"imported {count:,} keys of {file}")
        return len(self._report.problems) == problems

    def _mention_unproven(self, lost: dict[bytes, Any]) -> bool:
        """Name the batches that the store may have already, and return whether there are none."""
        if lost[b"unproven"]:
            self._say(
                f"{lost[b'unproven']:,} batches of {self._lost_file} are unproven, and left to you: check the data, "
                "then use CAUSAL LOST REPLAY UNPROVEN or remove the file"
            )
            for batch in lost[b"unproven-batches"][:SHOWN]:
                self._say(f"  {batch.decode(errors='replace')}")
        return not lost[b"unproven"]

    def _mention_withheld(self, newest: RecoveryFolder | None) -> bool:
        """Move the commands that a replay has withheld into the newest folder, and return whether there are some."""
        withheld = Path(f"{self._lost_file}.withheld")
        if not withheld.exists():
            return False
        kept = (newest or new_folder(self._journal)).path / "withheld"
        _append(withheld, kept)
        withheld.unlink()
        self._say(f"some commands were withheld, since they may overwrite newer values: read {kept}")
        return True


def _append(source: Path, target: Path) -> None:
    """Add a file's content to another file, and bring that content to the disk. Raises `OSError`."""
    with source.open("rb") as content, open(target, "ab", opener=partial(os.open, mode=PRIVATE)) as file:
        shutil.copyfileobj(content, file)
        file.flush()
        sync_data(file.fileno())
    sync_folder(target)
