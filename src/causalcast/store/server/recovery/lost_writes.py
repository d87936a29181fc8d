"""This module keeps the file of lost writes: batches that a site had, and its group has not.

Each batch is an entry (see `engine.coordination.replay`), in lines that `redis-cli` reads. So it can be read, edited
and piped.

`redis-cli < JOURNAL.lost` does the same as `CAUSAL LOST REPLAY`, and prints the withheld commands. A site without a
journal names the file `NAME.lost`. A site that cannot write the file ends with an error; if it has a journal, it lists
the writes at its next start.

Only the holders of a place list its lost writes. An evicted holder lists as `unproven` each write that another holder
had not acknowledged. Batches that still wait when their site resynchronizes again become `unproven` too. If a batch's
keys have been split among several places since, the commands for the other places count as `failed`.
"""

import asyncio
import contextlib
import logging
import mmap
import os
import zlib
from collections.abc import AsyncIterator, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, cast

from causalcast import Gap, Lost
from causalcast.store.data.operations import EntryVote, HomeEntry, LostId, unpack
from causalcast.store.engine.coordination.replay import ENTRY, LostHeader
from causalcast.store.engine.homes.contents import decode_content
from causalcast.store.engine.homes.dropped import DroppedEntries
from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.resp import Arguments, quoted, words
from causalcast.store.server.recovery.lost_commands import commands_for
from causalcast.support.whole_files import PRIVATE, replacing

type Entries = list[tuple[LostHeader, list[Arguments]]]

logger = logging.getLogger("causalcast")

LINES_AT_ONCE: Final = 500
BYTES_AT_ONCE: Final = 256 * 1024
"""Entries are read and replayed in groups of about so many lines or bytes."""
_INTRODUCTION: Final = b"lost writes: CAUSAL LOST LIST counts them, and CAUSAL LOST REPLAY or redis-cli replays them"


class LostWrites:
    """A file to which lost batches are appended. Only its owner can read it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.withheld_path = Path(f"{path}.withheld")
        self.count = 0
        """How many commands this process has listed, apart from SELECT."""
        self.synced = 0
        """How many of these commands are known to be on the disk."""
        self._synced_bytes: int | None = None
        """The size of the file before the entries that are not synced, if there are any."""
        self.batches = {"certain": 0, "unproven": 0}
        self.given_up: list[str] = []
        """The ranges of stable batches that this site has discarded."""
        self.other_lines = 0
        """How many commands outside entries the last reading has found. Earlier releases wrote such commands."""
        self._unreported = dict(self.batches)
        self._dropped: set[LostId] = set()
        """The entries of homes that were listed for a lost vote. Each may have several such votes."""

    def sync(self) -> None:
        """Bring the file to the disk, before the journal forgets these writes. Raises `StoreError`."""
        if self.synced < self.count:
            with self._writing():
                _sync(self.path)
            self.synced = self.count
            self._synced_bytes = None
            logger.warning(
                "%d batches of writes that the other sites lack, and %d that they may lack, were added to %s; "
                "see CAUSAL LOST LIST, and replay them with CAUSAL LOST REPLAY",
                *self._unreported.values(),
                self.path,
            )
            self._unreported = dict.fromkeys(self.batches, 0)

    def causal_fields(self) -> dict[str, object]:
        """Return the counts of lost writes for the section `causal` of INFO."""
        return {"lost_commands": self.count, "lost_batches": dict(self.batches)}

    def add(self, lost: Lost, dropped: DroppedEntries | None = None) -> None:
        """Append a batch's writes, and those of the `dropped` entries for which it has votes. Raises `StoreError`."""
        batch = unpack(lost.payload, lost.dot[0])
        for each in batch.operations:
            if dropped is not None and isinstance(each, EntryVote) and (entry := dropped.find(each)):
                self._add_dropped(entry)
        # The payload tells batches of one dot apart also where an earlier release has left no digest.
        header = LostHeader(lost.certain, (*lost.dot, zlib.crc32(lost.payload)), batch.clock)
        if batch.replays:
            # The record of this replay is lost with it, so the entries that it has replayed would run again beside it.
            # With the counter 0, no site finds it certain by itself.
            header = header._replace(certain=False, lost=(lost.dot[0], 0, header.lost[2]))
        self._add_entry(header, commands_for(batch.operations))

    def _add_dropped(self, entry: HomeEntry) -> None:
        """Append the writes of a home's entry, once. They are unproven, since their requests may have run again."""
        content = decode_content(entry.content)
        lost = content.origin, content.counter, zlib.crc32(entry.content)
        if lost not in self._dropped:
            self._dropped.add(lost)
            self._add_entry(LostHeader(certain=False, lost=lost, clock=content.clock), commands_for([entry]))

    def _add_entry(self, header: LostHeader, lines: list[Arguments]) -> None:
        if not lines:
            return
        self._append([[b"MULTI"], header.words(), *lines, [b"EXEC"]])
        self.count += sum(line[0] != b"SELECT" for line in lines)
        for counts in (self.batches, self._unreported):
            counts["certain" if header.certain else "unproven"] += 1

    def doubt_all(self) -> None:
        """Mark every entry as unproven, since the site is about to take another history. Raises `StoreError`.

        That history may have what the last one lacked. Where it provably does not, a replay still runs the entry.
        """
        certain, unproven = (quoted([*ENTRY, each]).encode() for each in (b"certain", b"unproven"))
        self.sync()
        with self._writing(), self._content() as content:
            if content.find(certain) >= 0:
                with self.path.open("rb") as old, replacing(self.path, PRIVATE) as new:
                    for line in old:
                        new.write(unproven + line.removeprefix(certain) if line.startswith(certain) else line)

    def record_given_up(self, gaps: Iterable[Gap]) -> None:
        """Name stable batches that a resync has discarded. Raises `StoreError`."""
        for text in (f"{gap.origin}:{gap.first}-{gap.last}" for gap in gaps):
            if text not in self.given_up:
                self.given_up.append(text)
                line = [b"ECHO", b"given up, and only in the previous journal: the batches " + text.encode()]
                with self._content() as content:
                    known = content.find(quoted(line).encode()) >= 0
                if not known:
                    self._append([line])
                    logger.warning(
                        "the batches %s are no longer stored; only the previous journal has their writes", text
                    )

    async def entries(self) -> AsyncIterator[Entries]:
        """Yield the whole entries in groups, which another thread reads. Raises `ReplyError`."""
        pieces = self._read()
        nothing = cast("Entries", [])
        try:
            while group := await asyncio.to_thread(next, pieces, nothing):
                yield group
        except OSError as error:
            raise ReplyError(f"ERR cannot read {self.path}: {error.strerror}") from None

    async def withhold(self, commands: list[bytes]) -> None:
        """Keep commands that a replay has not run, each given after its database's number. Raises `ReplyError`."""

        def write() -> None:
            with open(self.withheld_path, "ab", opener=partial(os.open, mode=0o600)) as file:
                file.writelines(b"SELECT %b\n%b\n" % tuple(each.split(b" ", 1)) for each in commands)
            _sync(self.withheld_path)

        try:
            if commands:
                await asyncio.to_thread(write)
        except OSError as error:
            raise ReplyError(f"ERR cannot write {self.withheld_path}: {error.strerror}; {self.path} has all") from None

    def _read(self) -> Iterator[Entries]:
        """Yield the whole entries in groups. Blocks. Raises `ReplyError` for a damaged line, and `OSError`."""
        group: Entries = []
        entry: list[Arguments] | None = None
        lines = 0
        size = 0
        self.other_lines = 0
        with contextlib.suppress(FileNotFoundError), self.path.open("rb") as file:
            for number, line in enumerate(file, 1):
                lines += 1
                size += len(line)
                try:
                    if not (args := words(line.removeprefix(b"\xef\xbb\xbf"))):
                        continue
                    if (word := args[0].upper()) == b"MULTI":
                        entry = []
                    elif entry is None:
                        self.other_lines += word != b"ECHO"
                    elif word != b"EXEC":
                        entry.append(args)
                    elif entry and (header := LostHeader.parse(entry[0])):
                        group.append((header, entry[1:]))
                        entry = None
                    else:
                        self.other_lines += len(entry)
                        entry = None
                except ReplyError as error:
                    if line.endswith(b"\n"):  # else a crash has cut it short, and the journal lists it again
                        raise ReplyError(f"ERR {self.path}, line {number}: {str(error)[4:]}") from None
                if group and (lines >= LINES_AT_ONCE or size >= BYTES_AT_ONCE):
                    yield group
                    group = []
                    lines = 0
                    size = 0
        yield group

    @contextlib.contextmanager
    def _content(self) -> Iterator[bytes | mmap.mmap]:
        if not (self.path.exists() and self.path.stat().st_size):
            yield b""
            return
        with self.path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            yield content

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        """A block that writes to the file. A failure must end the site, or its journal would forget the writes."""
        try:
            yield
        except OSError as error:
            # A failed sync can leave holes in the file. The next start lists these entries again.
            if self._synced_bytes is not None:
                with contextlib.suppress(OSError):
                    os.truncate(self.path, self._synced_bytes)
            raise StoreError(
                f"cannot list lost writes in {self.path}: {error.strerror}; repair that disk, and start the site again"
            ) from None

    def _append(self, lines: list[Arguments]) -> None:
        """Append commands. The first call after a sync removes an entry that a crash has left unfinished."""
        with self._writing(), open(self.path, "a", opener=partial(os.open, mode=0o600)) as file:
            if not file.tell():
                lines = [[b"ECHO", _INTRODUCTION], *lines]
            elif self.count == self.synced:
                # An entry that a crash has cut short must not run as a part of the next one.
                with self._content() as content:
                    last = content.rfind(b'\n"MULTI"\n')
                    is_truncated = last >= 0 and content.find(b'\n"EXEC"', last) < 0
                    ends_line = content[-1:] == b"\n"
                if is_truncated:
                    file.truncate(last + 1)
                elif not ends_line:
                    file.write("\n")
            if self._synced_bytes is None:
                self._synced_bytes = os.fstat(file.fileno()).st_size
            file.writelines(quoted(line) + "\n" for line in lines)


def _sync(path: Path) -> None:
    for each in (path, path.parent):
        file = os.open(each, os.O_RDONLY)
        try:
            os.fsync(file)
        finally:
            os.close(file)
