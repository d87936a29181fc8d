"""Findings in the words of the logs: ids for `origin:counter`, and files and lines for rows.

The checks know only numbers, so that they cost what they cost on a trace. The sentences that they wrote are searched
for `origin:counter` and `row N`, and one stage looks up just these in the numbered events.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple, TypeAlias, override

import numpy as np
import pyarrow as pa

from causalcast.audit.arrays import equal_ranges
from causalcast.audit.broadcasts.mapped.account import called
from causalcast.audit.broadcasts.mapped.numbering import numbered
from causalcast.audit.engine.base import Keep, StageEngine, Tasks
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.events import BROADCAST
from causalcast.audit.mapping.extraction import codes_of, numbers_of
from causalcast.audit.report.picture import shorten
from causalcast.audit.result import Finding

Key: TypeAlias = tuple[str, str, int]
"""A row of a log: the column `seq` or `counter`, the process, and the value. A `counter` finds a broadcast."""
_Token: TypeAlias = tuple[int, int, Key]
"""The start and the end of some words in a sentence, and the row that they name."""
_Wanted: TypeAlias = dict[tuple[str, str], np.ndarray]
"""The values of some keys, by column and process."""
_Found: TypeAlias = dict[tuple[str, str], pa.Table]
"""By column and process, a table with the `number` of each key in ascending order, and the fields of its line."""

_TOKEN: Final = re.compile(r":(\d+)\b(?!:\d)|\brow (\d+)(?: of its log)?")
_ROW: Final = re.compile(r"( again| stable)* \(row ")
_DOT: Final = re.compile(r"(.*?):(\d{1,18})(?:@.*)?", re.DOTALL)
"""Matches `origin:counter`. In a picture across topics, `@topic` follows."""
_NAMES: Final = ("message", "cause", "culprit")
_LABEL: Final = 13
"""Characters of an id in a picture."""


class SourceLine(NamedTuple):
    """The file and line of an event. A broadcast also has its id and topic."""

    file: str
    line: int
    id: str | None = None
    topic: str | None = None

    @override
    def __str__(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True)
class Naming:
    """Rewrites findings on the logs of `processes`. `look_up` returns the line of each key that it knows."""

    processes: Collection[str]
    look_up: Callable[[Collection[Key]], Mapping[Key, SourceLine]]

    def findings(self, findings: Sequence[Finding]) -> list[Finding]:
        """Return findings with ids, files and lines."""
        drawn = (event.message for f in findings if f.picture is not None for event in f.picture.events)
        names = [*(getattr(f, name) for f in findings for name in _NAMES), *drawn]
        tokens = [list(self._tokens(finding.process, finding.detail)) for finding in findings]
        source_lines = self._source_lines(tokens, names)
        return [_finding(finding, some, source_lines) for finding, some in zip(findings, tokens, strict=True)]

    def table(self, findings: pa.Table) -> pa.Table:
        """Return rows of `findings.parquet` with ids, files and lines."""
        columns = findings.to_pydict()
        tokens = list(map(list, map(self._tokens, columns["process"], columns["detail"])))
        source_lines = self._source_lines(tokens, {each for name in _NAMES for each in columns[name]})
        told = [_told(detail, some, source_lines) for detail, some in zip(columns["detail"], tokens, strict=True)]
        first = [at or source_lines.get(key_of(name)) for (_, at), name in zip(told, columns["message"], strict=True)]
        columns |= {name: [_id(each, source_lines) for each in columns[name]] for name in _NAMES}
        columns["detail"] = [text for text, _ in told]
        for name in ("file", "line"):
            columns[name] = [getattr(at, name, known) for at, known in zip(first, columns[name], strict=True)]
        return pa.table(columns, schema=findings.schema)

    def keys_in(self, findings: pa.Table) -> set[Key]:
        """Return the keys that `table` looks up."""
        tokens = map(self._tokens, findings["process"].to_pylist(), findings["detail"].to_pylist())
        return self._keys(tokens, (each for name in _NAMES for each in findings[name].unique().to_pylist()))

    def _keys(self, tokens: Iterable[Iterable[_Token]], names: Iterable[str | None]) -> set[Key]:
        keys = {key for some in tokens for _, _, key in some}
        return keys | {key for key in map(key_of, names) if key[1] in self.processes}

    def _source_lines(
        self, tokens: Iterable[Iterable[_Token]], names: Iterable[str | None]
    ) -> Mapping[Key, SourceLine]:
        keys = self._keys(tokens, names)
        return self.look_up(keys) if keys else {}

    def _tokens(self, process: str | None, text: str) -> Iterator[_Token]:
        """Yield each message and row that a sentence names."""
        done = 0
        for found in _TOKEN.finditer(text):
            if found[2]:
                yield found.start(), (done := found.end()), ("seq", process or "", int(found[2]))
                continue
            colon = found.start()
            start = colon
            while start > done:  # a name may have spaces
                start = max(text.rfind(" ", done, start - 1) + 1, done)
                if text[start:colon] in self.processes:
                    yield start, (done := found.end()), ("counter", text[start:colon], int(found[1]))


def _finding(finding: Finding, tokens: Iterable[_Token], source_lines: Mapping[Key, SourceLine]) -> Finding:
    detail, at = _told(finding.detail, tokens, source_lines)
    if at := at or source_lines.get(key_of(finding.message)):
        finding = replace(finding, file=at.file, line=at.line)
    if (picture := finding.picture) is not None:
        events = tuple(replace(event, message=_label(event.message, source_lines)) for event in picture.events)
        picture = replace(picture, events=events)
    message, cause, culprit = (_id(getattr(finding, name), source_lines) for name in _NAMES)
    return replace(finding, detail=detail, picture=picture, message=message, cause=cause, culprit=culprit)


def _told(text: str, tokens: Iterable[_Token], source_lines: Mapping[Key, SourceLine]) -> tuple[str, SourceLine | None]:
    """Return a sentence in the words of the logs, and the line of the first row that the sentence names."""
    parts = []
    done = 0
    first = None
    for start, end, key in tokens:
        if (source := source_lines.get(key)) is None:
            continue
        if key[0] == "seq":
            said = f"line {source.line}" if first is not None and first.file == source.file else str(source)
            first = first or source
        else:
            if text.startswith(topic := f" of {source.topic or 'the group'}", end):
                end += len(topic)  # noqa: PLW2901 - the name has the topic anyway
            said = called(source.id, source.topic) + ("" if _ROW.match(text, end) else f" (from {source})")
        parts += [text[done:start], said]
        done = end
    return "".join([*parts, text[done:]]), first


@dataclass(frozen=True)
class LoggedNames:
    """Looks up ids and lines in `logs`, which is the kept output of `numbering.identify` for the files `paths`."""

    engine: StageEngine
    logs: Tasks
    paths: Sequence[str]
    processes: Collection[str]

    def lines_of(self, keys: Collection[Key]) -> dict[Key, SourceLine]:
        """Return the lines of some keys. That takes one pass over the logs."""
        return _lines_among(self._found([_wanted(keys)]), self.paths, keys)

    def named_tasks(self, findings: Tasks) -> Tasks:
        """Do what `Naming.table` does to kept tables of findings, in the engine's tasks."""
        wanted = self.engine.run("Listing the ids to look up", partial(_list_keys, self.processes), findings).results
        found = store(self._found(wanted), self.engine.folder)
        return self.engine.run("Naming the findings", partial(_name, self.processes, self.paths, found), findings).kept

    def _found(self, wanted: Iterable[_Wanted]) -> _Found:
        numbers = _gathered(pair for some in wanted for pair in some.items())
        stage = partial(_find, {key: np.unique(np.concatenate(parts)) for key, parts in numbers.items()})
        tables = _gathered(self.engine.run("Looking up ids and lines", stage, self.logs).results)
        return {key: pa.concat_tables(parts).sort_by("number") for key, parts in tables.items()}


def _gathered[T](pairs: Iterable[tuple[tuple[str, str], T]]) -> dict[tuple[str, str], list[T]]:
    gathered: dict[tuple[str, str], list[T]] = {}
    for key, value in pairs:
        gathered.setdefault(key, []).append(value)
    return gathered


def _wanted(keys: Iterable[Key]) -> _Wanted:
    numbers = _gathered(((column, process), number) for column, process, number in keys if number < 2**63)
    return {key: np.array(some, dtype=np.int64) for key, some in numbers.items()}


def _lines_among(found: _Found, paths: Sequence[str], keys: Collection[Key]) -> dict[Key, SourceLine]:
    source_lines = {}
    for (column, process), numbers in _wanted(keys).items():
        if table := found.get((column, process)):
            rows = np.searchsorted(numbers_of(table["number"]), numbers).clip(max=len(table) - 1)
            for number, file, *rest in zip(*table.take(rows).to_pydict().values(), strict=True):
                source_lines[column, process, number] = SourceLine(paths[file], *rest)
    return source_lines


def _list_keys(processes: Collection[str], tables: list[pa.Table]) -> Iterator[_Wanted]:
    """The stage that tells which rows some findings name."""
    return (_wanted(Naming(processes, lambda _: {}).keys_in(table)) for table in tables)


def _find(wanted: _Wanted, tables: list[pa.Table]) -> Iterator[tuple[tuple[str, str], pa.Table]]:
    """The stage that looks up rows. It yields the items of `_Found`."""
    events = numbered(tables)
    process, names = codes_of(events["process"])
    sent = numbers_of(events["event"]) == BROADCAST
    for column in ("seq", "counter"):
        numbers = numbers_of(events[column])
        lines = events.select([column, "file", "line", "id", "topic"])
        lines = lines.rename_columns(["number", *lines.column_names[1:]])
        for of_process in equal_ranges(process):
            key = (column, names[process[of_process.start]].as_py())
            chosen = np.isin(numbers[of_process], wanted.get(key, ())) & (sent[of_process] | (column == "seq"))
            if chosen.any():
                yield key, lines.take(np.flatnonzero(chosen) + of_process.start)


def _name(
    processes: Collection[str], paths: Sequence[str], found: Stored[_Found], tables: list[pa.Table]
) -> Iterator[Keep]:
    """The stage that names the findings of one process."""
    naming = Naming(processes, partial(_lines_among, found.get(), paths))
    return (Keep(table["process"][0].as_py(), naming.table(table)) for table in tables)


def key_of(name: str | None) -> Key:
    """Return the key of the broadcast `origin:counter`. For any other name, return a key that no row has."""
    found = _DOT.fullmatch(name or "")
    return ("counter", found[1], int(found[2])) if found else ("counter", "", 0)


def _id(name: str | None, source_lines: Mapping[Key, SourceLine]) -> str | None:
    source = source_lines.get(key_of(name))
    return name if source is None else source.id


def _label(name: str, source_lines: Mapping[Key, SourceLine]) -> str:
    source = source_lines.get(key_of(name))
    return name if source is None else f"{source.topic or ''} {shorten(source.id or '', _LABEL, '..')}".lstrip()
