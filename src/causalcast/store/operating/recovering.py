"""This module previews and applies what a site has set aside: lost writes, old journals and kept copies.

Lost writes are replayed before anything is imported, because an old journal has their effects too. An old journal is
imported only if stable writes were discarded with it, since an import also brings back keys that were deleted.

An import overwrites nothing, so it leaves out every write to a key that the store has too. Each key of an imported file
is therefore compared with the store. Those that differ are saved in a file of their own, and the command reports no
success until the operator has removed that file. The same holds for the commands that a replay has withheld.

`JOURNAL.lost` stays one list, and a folder gets a copy: its name is released, and the site may append at any time.
"""

import os
import shutil
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import starmap
from pathlib import Path
from typing import Any, Final, Self

from causalcast.store.errors import StoreError, shown
from causalcast.store.migration.copying import Target, check_rules, copy, title_of, write_file
from causalcast.store.migration.report import Report
from causalcast.store.migration.servers import Found, as_dict
from causalcast.store.migration.sources import Batch, KeySelection, KeySource, living
from causalcast.store.migration.writes import difference
from causalcast.store.rdb.model import RdbKey, RdbLibrary
from causalcast.store.server.recovery.folders import DIFFERING, RecoveryFolder, fingerprint_of, folders_of, new_folder
from causalcast.support import file_status
from causalcast.support.waiting import SLOW_POLL_S, block_until
from causalcast.support.whole_files import PRIVATE, rename, replacing, sync_data, sync_folder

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
        if not file_status.is_file(journal):
            raise StoreError(f"there is no journal {journal}: give the site's --journal, on its machine")
        self._journal = journal
        self._open_file = open_file
        self._say = say
        self._report = Report(say)
        self._target = Target(url, self._report)
        self._lost_file = Path(f"{journal}.lost")
        self._withheld_file = Path(f"{journal}.lost.withheld")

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
        files = {folder.journal: folder.awaits_import for folder in self._awaiting()}
        files |= dict.fromkeys(self._kept_copies(), True)
        for file, imports in files.items():
            self._preview_file(file, imports=imports)
        is_due = bool(lost[b"certain"] or files or self._withheld_file.exists())
        if is_due:
            self._say("Repeat the command with --apply.")
        return self._conclude(lost, is_due=is_due)

    def apply(self) -> bool:
        """Replay, import and compare, and put the files into the newest folder. Return whether nothing is left."""
        lost = self._lost_writes()
        if lost[b"certain"]:
            replayed = as_dict(self._target.server.ask(b"CAUSAL", b"LOST", b"REPLAY"))
            self._say(f"replayed {replayed[b'replayed']:,} batches")
            _append(self._lost_file, self._newest_folder().path / "lost-writes")
        if self._withheld_file.exists():
            _append(self._withheld_file, self._newest_folder().path / "withheld")
            self._withheld_file.unlink()
        for folder in self._awaiting():
            if folder.awaits_import and self._import(folder.journal):
                _mark(folder.applied, "The missing keys of this journal were imported.")
            if not folder.awaits_import:
                self._save_differing(folder.journal, folder.path / f"journal{DIFFERING}")
                _mark(folder.compared, "The keys of this journal were compared with the store.")
        for file in self._kept_copies():
            if self._import(file):
                moved = self._newest_folder().path / file.name.removeprefix(f"{self._journal.name}.")
                self._save_differing(file, moved.with_suffix(DIFFERING))
                rename(file, moved)
        return self._conclude(lost, is_due=False)

    def _conclude(self, lost: dict[bytes, Any], *, is_due: bool) -> bool:
        """Say what is left to the operator, and return whether nothing is, nor `is_due` for `apply`."""
        is_decided = self._mention_unproven(lost)
        left = [file for folder in folders_of(self._journal) for file in folder.left_files]
        for file in left:
            if file.name.endswith(DIFFERING):
                self._say(f"{file} has keys that differ in the store: merge them by hand, then remove the file")
            else:
                self._say(f"some commands were withheld, since they may overwrite newer values: read {file}")
        is_done = is_decided and not (is_due or left or self._report.problems)
        if is_done:
            self._say("Nothing is left to recover.")
        return is_done

    def _newest_folder(self) -> RecoveryFolder:
        return next(reversed(folders_of(self._journal)), None) or new_folder(self._journal)

    def _lost_writes(self) -> dict[bytes, Any]:
        """Return the site's list of lost writes, once it is certain that the list is this journal's, and whole."""
        server = self._target.server

        def listed() -> dict[bytes, Any]:
            return as_dict(server.ask(b"CAUSAL", b"LOST", b"LIST"))

        fingerprint = listed().get(b"journal")
        if not fingerprint or fingerprint != fingerprint_of(self._journal):
            name = server.info(b"causal")["site"]
            raise StoreError(f"{server.title} is {name}, which does not run on {self._journal}: give --port or --site")
        deadline = time.monotonic() + LIST_S
        if not block_until(lambda: not listed().get(b"pending"), deadline=deadline, every_s=SLOW_POLL_S):
            raise StoreError(
                f"{server.title} does not know yet which of its writes are lost, since that needs every other site: "
                "bring those sites back or evict them, and repeat the command"
            )
        return listed()

    def _awaiting(self) -> list[RecoveryFolder]:
        """Return the folders whose journals are to be compared. The newest is first, so that its values count."""
        return [folder for folder in reversed(folders_of(self._journal)) if folder.awaits_comparison]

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

    def _differences(self, source: KeySource) -> Iterator[tuple[RdbKey, Found]]:
        """Yield each key of a source that the store does not have alike, with what the store has or answers."""
        for database, batch in source.batches():
            found = self._target.server.read(self._target.database(database), list(batch))
            for entry, present in zip(batch.values(), found, strict=True):
                if isinstance(entry, RdbKey) and difference(entry, present):
                    yield entry, present

    def _differing_libraries(self, source: KeySource) -> list[RdbLibrary]:
        """Return the libraries of a source that the store does not have alike. Call it after `_differences`."""
        present = self._target.server.libraries() if source.libraries() else []
        return [each for each in source.libraries() if each not in present]

    def _preview_file(self, file: Path, *, imports: bool) -> None:
        source = self._open_file(file, KeySelection())
        missing: list[str] = []
        differing: list[str] = []
        for entry, present in self._differences(source):
            (missing if imports and present is None else differing).append(_name_of(entry, present))
        differing += map(title_of, self._differing_libraries(source))
        if imports:
            self._list(missing, f"keys of {file} would be imported, including any that were deleted in the meantime")
        if differing or not imports:
            self._list(differing, f"keys of {file} differ in the store, and would be saved for you to merge")

    def _list(self, names: list[str], what: str) -> None:
        self._say(f"{len(names):,} {what}:")
        for name in names[:SHOWN]:
            self._say(f"  {name}")

    def _import(self, file: Path) -> bool:
        """Import the keys of a file that the store lacks, and return whether all have arrived."""
        problems = len(self._report.problems)
        source = self._open_file(file, KeySelection())
        check_rules(source, KeySelection(), self._target, self._report, partial=False)
        self._target.forget_found()
        count = copy(_ServedHere(source, self._target), self._target, self._report, partial=True, replace=False)
        self._say(f"imported {count:,} keys of {file}")
        return len(self._report.problems) == problems

    def _save_differing(self, file: Path, saved: Path) -> None:
        """Compare every key of a file with the store. Name those that differ, and write them to the file `saved`."""
        source = self._open_file(file, KeySelection())
        differences = list(self._differences(source))
        libraries = self._differing_libraries(source)
        if not (differences or libraries):
            return
        names = [*starmap(_name_of, differences), *map(title_of, libraries)]
        listing = saved.with_suffix(".txt")
        with replacing(listing, PRIVATE) as text:
            text.writelines(f"{name}\n".encode() for name in names)
        write_file(saved, living(entry for entry, _ in differences), libraries, source.rules)
        self._list(names, f"keys of {file} differ in the store; {listing} names all")
        if any(isinstance(present, str) for _, present in differences):
            self._say(f"Import the keys of a strict place at a holder: causalcast store import {saved} --only-missing")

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


class _ServedHere:
    """A source without the keys of the strict places that a site does not hold, and so can neither read nor write."""

    is_live = False

    def __init__(self, source: KeySource, target: Target) -> None:
        self.title = source.title
        self.rules = source.rules
        self.libraries = source.libraries
        self._source = source
        self._target = target

    def batches(self) -> Iterator[Batch]:
        for database, batch in self._source.batches():
            replies = self._target.server.run([[b"EXISTS", key] for key in batch], self._target.database(database))
            served = (key for key, reply in zip(batch, replies, strict=True) if not str(reply).startswith("ELSEWHERE"))
            yield database, {key: batch[key] for key in served}


def _name_of(entry: RdbKey, present: Found) -> str:
    """Return a key's name for people, with the reason if the store does not show the key."""
    database = f" (db {entry.database})" if entry.database else ""
    return f"{shown(entry.key)}{database}{f': {present}' if isinstance(present, str) else ''}"


def _mark(path: Path, text: str) -> None:
    with replacing(path) as mark:
        mark.write(f"{text}\n".encode())


def _append(source: Path, target: Path) -> None:
    """Add a file's content to another file, and bring that content to the disk. Raises `OSError`."""
    with source.open("rb") as content, open(target, "ab", opener=partial(os.open, mode=PRIVATE)) as file:
        shutil.copyfileobj(content, file)
        file.flush()
        sync_data(file.fileno())
    sync_folder(target)
