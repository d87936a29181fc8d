"""The sources that a user names are resolved to files, and every file that is not read is accounted for.

Directories are searched to any depth, and a directory such as `process=paris/` supplies a column. A file that the user
names is read whatever its name is. If no file has the ending of a trace, all files with events are read. Otherwise the
remaining files give these results:

* a trace file without rows: `absent-log`, unless it is a `part-N` of a data set or was just rotated.
* events under another name or in another syntax, such as `tokyo.log` or `tokyo.jsonl.zip`: `absent-log`.
* unfinished: `.tokyo.jsonl`, `tokyo.jsonl.tmp`, `_temporary/`: `absent-log`.
* other files, backups, another audit's output, directories that begin with `.` or `_`: a note.
"""

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from causalcast.audit.errors import InputUnusable, NoTraceFile
from causalcast.audit.reading import rotation, storage
from causalcast.audit.reading.archives import ARCHIVE_NAME
from causalcast.audit.reading.formats import ENDINGS, LOG_ENDINGS, LOG_NAME, TRACE_NAME, File, Sniffed, sniff
from causalcast.audit.reading.storage import ListedFile
from causalcast.audit.reading.table_formats import SourceTables
from causalcast.trace.importers.items import CLOCKS_FILE, REJECTED_FILE

__all__ = ["WATCH_STATE", "File", "Inputs", "Unread", "find_inputs", "is_leftover", "refuse_changed"]

WATCH_STATE: Final = ".causalcast-watch"
"""The directory among the traces where `watch` keeps its state, unless another is named."""
_BOOKKEEPING: Final = re.compile(
    r"_SUCCESS|_(common_)?metadata|_(started|committed)_\d+|\..*\.crc|\._.*|\.DS_Store|\.causalcast-.*"
)
_LIKE_A_TRACE: Final = re.compile(rf"\.({ENDINGS})\b", re.IGNORECASE)
_LOG_NAME: Final = re.compile(r"\.(log|out|txt)\b", re.IGNORECASE)
_BACKUP: Final = re.compile(r".*(\.bak|\.orig|\.sw[op]|~)|\.~lock\..*")
_OUTPUT: Final = re.compile(
    r"audit\.json|report\.html|\.state"
    r"|(findings|entitlements|quarantine|processes|metrics|timeline|excused|groups|lag)\.parquet"
)
_REQUESTS: Final = 16
"""Requests to remote storage that are under way at once."""


@dataclass(frozen=True, slots=True)
class Unread:
    """A file or directory that is not read. If it is `suspect`, a log may be missing, and the audit cannot pass."""

    path: str
    detail: str
    suspect: bool
    is_empty: bool = False
    may_be_log: bool = False
    """It may be the whole log of a process: it is an empty log, or its name has no ending."""


@dataclass(frozen=True, slots=True)
class Inputs:
    """The files that the user's sources contain: those that are read, and an account of the others."""

    files: tuple[File, ...]
    unread: tuple[Unread, ...] = ()
    imports: tuple[str, ...] = ()
    """Files that an importer wrote: clocks, and lines that it rejected."""
    recognised: bool = True
    """Whether any file begins with what looks like events."""
    earlier: tuple[list[list[File]], ...] = ()
    """For each log that has any, the files of its earlier runs, the latest run first. They are not among `files`."""

    @property
    def size(self) -> int:
        """The bytes of `files`."""
        return sum(file.size for file in self.files)

    def not_judged(self, with_rows: set[str]) -> tuple[Unread, ...]:
        """Return `unread`, and an entry for each file that turned out to be empty: each that is not in `with_rows`."""
        logs = set(map(rotation.log_of, with_rows))
        empty = [file.path for file in self.files if file.path not in with_rows and not file.headless]
        return (*self.unread, *(_empty(path, alone=rotation.log_of(path) not in logs) for path in empty))


def find_inputs(
    sources: Sequence[str | Path],
    *,
    without: str | Path | None = None,
    examine: Callable[[ListedFile], Sniffed] | None = None,
) -> Inputs:
    """List the trace files of `sources`: files or directories, as paths or URIs. Directories are searched to any depth.

    A file that is named itself is read whatever its name, and so are the files with events in a directory where none
    has the name of a trace. What an audit writes to the directory `without` is left out. Logs in their own shape are
    looked for where `examine` is given, which tells their format and whether they contain `events`.

    Raises:
        InputUnusable: a source does not exist or cannot be read.
        NoTraceFile: a directory has no trace file, or no file has a row.
    """
    if not sources:
        raise InputUnusable("no trace given: name at least one file or directory")
    search = _FileSearch(examine)
    for source in sources:
        search.add(source, None if without is None else storage.canonical(without))
    logs: dict[str, list[Sniffed]] = {}
    for sniffed in search.found.values():
        logs.setdefault(rotation.log_of(sniffed.file.path), []).append(sniffed)
    files = [file for log in logs.values() for file in search.files_of(log)]
    read = {file.path for file in files}
    unread = (*(each for path, each in search.unread.items() if path not in read), *search.versions())
    if not files and not search.imports:
        raise NoTraceFile(f"{next(iter(search.found))}: no rows" if search.found else f"no rows: {unread[-1].detail}")
    recognised = any(each.events for each in search.found.values())
    return Inputs(tuple(files), unread, tuple(search.imports), recognised, tuple(search.earlier))


def refuse_changed(inputs: Inputs) -> None:
    """Check that no file has changed its size or was replaced since it was listed.

    Raises:
        InputUnusable: a file has changed, so it was judged half written.
    """

    def differs(file: File) -> bool:
        with storage.named_errors(file.path):
            look = storage.look_of(file.path)
        return look is None or (look[0], look[3]) != (file.size, file.look[3])

    answers = _each(differs, inputs.files, remote=any(storage.is_remote(file.path) for file in inputs.files))
    if changed := [file.path for file, answer in zip(inputs.files, answers, strict=True) if answer]:
        more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        raise InputUnusable(f"{changed[0]}{more}: written to while it was read: audit it when its writer is done")


def is_leftover(path: str) -> bool:
    """Return whether a file is hidden, a backup or unfinished, by its name."""
    name = os.path.basename(path)
    return bool(_BACKUP.fullmatch(name)) or name.startswith(".") or name.endswith((".tmp", ".part"))


class _FileSearch:
    """The files of the sources so far, by their canonical paths, so that a file named twice is read once."""

    def __init__(self, examine: Callable[[ListedFile], Sniffed] | None) -> None:
        self._examine = examine
        self.found: dict[str, Sniffed] = {}
        self.unread: dict[str, Unread] = {}
        self.imports: dict[str, None] = {}
        self.earlier: list[list[list[File]]] = []
        self._named: set[str] = set()
        self._tables = SourceTables()

    def add(self, source: str | Path, without: str | None) -> None:
        """List one source, and sort files into `found`, `imports` and `unread`. `without` is the output directory."""
        root = storage.canonical(source)
        if root == without:
            raise InputUnusable(f"{source}: is the output directory: give --out another, in it for example")
        entries = storage.listing(source)
        if without is not None and without.startswith(f"{root}/"):
            entries = [entry for entry in entries if not _is_output(entry.path, without)]
        self._named.add(root)
        if self._examine:
            entries = self._with_members(entries)
        plain, of_tables = self._tables.split(root, entries)
        has_table = len(plain) < len(entries)
        entries = [*self._visible(root, plain), *of_tables]
        imports = [entry for entry in entries if os.path.basename(entry.path) in (CLOCKS_FILE, REJECTED_FILE)]
        self.imports |= dict.fromkeys(storage.canonical(entry.path) for entry in imports)
        entries = [entry for entry in entries if entry not in imports]
        named = imports or any(TRACE_NAME.fullmatch(entry.path) for entry in entries)
        examine = partial(_examine_log, self._examine) if self._examine else partial(_examine, any_name=not named)
        seen = _each(examine, entries, remote=storage.is_remote(source))
        found = {each.file.path: each for each in seen if isinstance(each, Sniffed)}
        unread = {each.path: each for each in seen if isinstance(each, Unread)}
        if not (found or imports or has_table):
            example = f"; {max(unread.values(), key=lambda each: each.suspect).detail}" if unread else ""
            endings = ", ".join(f"*.{ending}" for ending in (LOG_ENDINGS if self._examine else ENDINGS).split("|"))
            raise NoTraceFile(f"{source}: no trace file in this directory (looked for {endings}){example}")
        self.found |= found
        self.unread |= unread

    def _with_members(self, entries: Sequence[ListedFile]) -> list[ListedFile]:
        """Replace archives by their files, but for those that lie unpacked beside them."""
        plain = {(os.path.basename(entry.path), entry.look[0]) for entry in entries if entry.look}
        found = []
        for entry in entries:
            is_hidden = any(name.startswith((".", "_")) for name in entry.below)
            if entry.look is None or is_hidden or not ARCHIVE_NAME.fullmatch(entry.path):
                found.append(entry)
                continue
            try:
                members = storage.members_of(entry)
            except InputUnusable as error:
                if not entry.below:
                    raise
                self.unread[entry.path] = Unread(entry.path, _printable(str(error)), suspect=True)
                continue
            found += [each for each in members if each.look and (each.below[-1], each.look[0]) not in plain]
        return found

    def versions(self) -> Iterator[Unread]:
        """Yield a note on each Delta table."""
        for root, table in self._tables.snapshots.items():
            others = sum(not _BOOKKEEPING.fullmatch(os.path.basename(path)) for path in self._tables.left_out[root])
            rest = f", without the other files of its directory ({others})" if others else ""
            yield Unread(root, f"{_printable(root)} was read as version {table.version} of a Delta table{rest}", False)

    def files_of(self, log: Sequence[Sniffed]) -> list[File]:
        """Return the files of one log that are of its last run."""
        files = [each.file for each in log if not each.empty]
        for path in (each.file.path for each in log if each.empty):
            self.unread[path] = _empty(path, alone=not files)
        if len(files) < 2:
            return files
        runs = {} if self._examine else rotation.earlier_runs(files)
        earlier = runs.keys() - self._named
        if earlier:
            self.earlier.append(rotation.split_into_runs([file for file in files if file.path in earlier]))
        return rotation.with_lines_joined([file for file in files if file.path not in earlier])

    def _visible(self, root: str, entries: Sequence[ListedFile]) -> Iterator[ListedFile]:
        """Leave out bookkeeping, hidden directories and the output of other audits."""
        paths = {entry.below for entry in entries}
        outputs = {at[:-1] for at in paths if at[-1:] == ("audit.json",) and (*at[:-1], "quarantine.parquet") in paths}
        for entry in entries:
            for depth, name in enumerate(entry.below):
                if _BOOKKEEPING.fullmatch(name):
                    break
                if entry.below[:depth] in outputs and _OUTPUT.fullmatch(name):
                    path = "/".join((root, *entry.below[:depth], "audit.json"))
                    self.unread[path] = _unread(path, "it and its tables are the output of an audit")
                    break
                if depth + 1 < len(entry.below) and name.startswith((".", "_")):
                    path = "/".join((root, *entry.below[: depth + 1]))
                    why = f"the directory's name begins with {name[0]!r}"
                    self.unread[path] = _unread(path, why, suspect=name == "_temporary")
                    break
            else:
                yield entry


def _is_output(path: str, folder: str) -> bool:
    """Return whether an audit with `--out folder` writes this file. The directory may contain logs too."""
    name = path.removeprefix(f"{folder}/").partition("/")[0]
    finished = re.sub(r"^\.(.*?)(\.\d+)?\.tmp$", r"\1", name)
    return path.startswith(f"{folder}/") and _OUTPUT.fullmatch(finished) is not None


def _examine(entry: ListedFile, *, any_name: bool) -> Sniffed | Unread:
    """Return the format of a file that is read as a trace, or why the file is not read."""
    name = os.path.basename(entry.path)
    if name.startswith(f".{CLOCKS_FILE}"):
        raise InputUnusable(f"{entry.path}: an import was ended before it was done: import again")
    has_trace_name = not name.startswith((".", "_")) and TRACE_NAME.fullmatch(name)
    if entry.below and not has_trace_name:
        return _otherwise_named(entry, name, read=any_name and not name.startswith((".", "_")))
    sniffed = _readable(entry, lambda real: sniff(real.path, real.look or (0, 0, 0, 0), real.partition))
    is_about_something_else = sniffed.foreign and not sniffed.empty
    if is_about_something_else and entry.below:
        return _unread(sniffed.file.path, "it has no fields process, seq and event", suspect=sniffed.resembles)
    return sniffed


def _examine_log(examine: Callable[[ListedFile], Sniffed], entry: ListedFile) -> Sniffed | Unread:
    """Return the format of a file that is read through a mapping, or why the file is not read."""
    name = os.path.basename(entry.path)
    has_log_name = LOG_NAME.fullmatch(name) and not name.startswith(".")
    if not entry.below or has_log_name:
        return _readable(entry, examine)
    if not is_leftover(name):
        with contextlib.suppress(InputUnusable):
            if (sniffed := _readable(entry, examine)).events:
                return sniffed
    unread = _otherwise_named(entry, name, read=False)
    assert isinstance(unread, Unread)
    is_nested_archive = ARCHIVE_NAME.fullmatch(name) and not name.startswith((".", "_"))
    like_a_log = is_nested_archive or (re.search(r"\.log\b", name) and not _BACKUP.fullmatch(name))
    return replace(unread, suspect=True) if like_a_log else unread


def _readable(entry: ListedFile, examine: Callable[[ListedFile], Sniffed]) -> Sniffed:
    if entry.look is None:
        raise InputUnusable(f"{entry.path}: cannot be read: it is a link to nothing, a pipe or a device")
    path = entry.path if entry.below and not os.path.islink(entry.path) else storage.canonical(entry.path)
    sniffed = examine(entry._replace(path=path))
    if sniffed.file.form == "archive":
        raise InputUnusable(f"{path}: is a workbook or an archive: save it as CSV, or unpack it")
    return sniffed


def _otherwise_named(entry: ListedFile, name: str, *, read: bool) -> Sniffed | Unread:
    """Return why a file without the name of a trace is not read. With `read`, it is read if it contains events."""
    path = entry.path
    alike = _LIKE_A_TRACE.search(name) is not None
    if _BACKUP.fullmatch(name):
        return _unread(path, "by its name it is a backup")
    is_unfinished = name.startswith(".") or name.endswith((".tmp", ".part"))
    if alike and is_unfinished:
        return Unread(
            path, f"{_printable(path)} is not whole yet, by its name: what it holds was not judged", suspect=True
        )
    try:
        sniffed = None if entry.look is None else sniff(path, entry.look)
    except InputUnusable:
        return _unread(path, "it has no name of a trace and cannot be opened", suspect=alike)
    if sniffed is not None and sniffed.file.form == "archive":
        return _unread(path, "it is a workbook or an archive; save it as CSV, or unpack it", suspect=alike)
    fits_a_trace = sniffed is not None and (sniffed.events or sniffed.empty)
    if sniffed is not None and read and fits_a_trace:
        return sniffed
    events = sniffed is not None and sniffed.events
    resembles_a_trace = sniffed is not None and sniffed.resembles and _LOG_NAME.search(name)
    if not events and resembles_a_trace:
        return _unread(path, "it seems to hold events in another format; convert it or move it elsewhere", suspect=True)
    why = "it holds events under no name of a trace; name it as a source too" if events else "it has no name of a trace"
    may_be_log = sniffed is not None and "." not in name and name[0] != "_"
    return replace(_unread(path, why, suspect=events), may_be_log=may_be_log)


def _empty(path: str, *, alone: bool) -> Unread:
    # A log that was just rotated is empty, and so is a part of a data set that got no row.
    lost = alone and not re.match(r"part[-.]\d", os.path.basename(path))
    return Unread(
        path, f"{path} is empty{': a log may be missing' if lost else ''}", lost, is_empty=True, may_be_log=lost
    )


def _unread(path: str, why: str, *, suspect: bool = False) -> Unread:
    return Unread(path, f"{_printable(path)} was not read: {why}", suspect)


def _printable(path: str) -> str:
    return path.encode(errors="replace").decode()


def _each[In, Out](function: Callable[[In], Out], items: Sequence[In], *, remote: bool) -> list[Out]:
    """Apply a function to each item. For remote storage, several calls are under way at once."""
    if not remote:
        return [function(item) for item in items]
    context = copy_context()  # it has the connectors
    with ThreadPoolExecutor(_REQUESTS) as pool:
        return list(pool.map(lambda item: context.copy().run(function, item), items))
