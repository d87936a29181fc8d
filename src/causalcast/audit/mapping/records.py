"""The records of a log in its own shape: JSON, logfmt, CSV or Parquet in, dictionaries with their lines out."""

import codecs
import contextlib
import csv
import itertools
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa

from causalcast.audit.mapping.envelopes.entries import ExportColumns, folded_title
from causalcast.audit.mapping.envelopes.entry import ENVELOPE
from causalcast.audit.mapping.envelopes.prefixes import entry_on
from causalcast.audit.mapping.envelopes.responses import ResponsePage
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.patterns import COLOUR
from causalcast.audit.reading.csv_rows import MOST_TITLE_LINES, SEPARATORS, CsvHeader
from causalcast.audit.reading.json_rows import document_records, parsed
from causalcast.audit.reading.text import MAX_LINE, lines_of, whole_lines
from causalcast.audit.reading.values import FileRefused, Unfit
from causalcast.support.decoding import escaped, without_mark

Record = Mapping[str, Any]

AT_ONCE: Final = 10_000
"""The most records of a document or a table that are in memory as dictionaries at once."""
MOST_JOINED: Final = 16 * 2**20
_NOTHING: Final[Record] = {}
_DECODE: Final = msgspec.json.Decoder(dict[str, Any]).decode
_ARRAY: Final = re.compile(r'\[\s*\{\s*(?:"|$)')
_INNER_ARRAY: Final = re.compile(r'(?<!\\)":\s*\[\s*(?:[{\[]|"[^"\s]*+\s)')
"""Matches an array of objects, arrays or sentences within a JSON object."""
_PAIR: Final = re.compile(r"""(?<!\S)([^\s="]++)=(?:"((?:[^"\\]++|\\.)*+)"|'([^']*+)'(?!\S)|(\S*+))""")
_OBJECT: Final = re.compile(r'(?<![^\s:|\]])\{\s*"')
_ROUNDED: Final = re.compile(r"\d[.,]\d+E\+\d\d")
_GROUPED: Final = re.compile(r"[1-9]\d{0,2}(?:,\d{3})+")
_WHOLE: Final = re.compile(r"-?\d+[.,]0")


@dataclass(slots=True)
class RecordChunk:
    """Some records of one file. `records`, `lines` and `texts` have one entry for each record.

    A line that is neither JSON nor logfmt has an empty record, so that patterns can still look at its text.
    """

    records: list[Record] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    texts: list[bytes | str | None] = field(default_factory=list)
    end: int = 0
    """The number of lines that have been read, including those of this chunk."""
    broken: list[tuple[int, str, str]] = field(default_factory=list)
    """The line, the reason and the text of each record that could not be parsed."""
    is_last: bool = True
    """Whether no chunk follows that could have the rest of a split line."""
    is_wrapped: bool = False
    """Whether any record was taken out of an envelope."""
    pages: list[ResponsePage] = field(default_factory=list)
    withheld: int = 0
    """The number of envelopes from which the collector has left out the line."""

    def add(self, line: int, value: Any, text: bytes | str | None) -> None:
        """Add a record, or set aside an `Unfit`."""
        if isinstance(value, Unfit):
            self.broken.append((line, str(value), _decoded(text or "")))
            return
        self.records.append(value if type(value) is dict or isinstance(value, Mapping) else _NOTHING)
        self.lines.append(line)
        self.texts.append(text)

    def text(self, index: int) -> str:
        """Return a record as its file has it."""
        text = self.texts[index]
        return repr(self.records[index]) if text is None else _decoded(text)


def values_at(records: Sequence[Record], path: str) -> list[Any]:
    """Return each record's value at a path, `None` where it has none.

    A dot may be part of a key, or lead into an object. Text that contains a record counts as one, as in Docker's logs.
    """
    found: list[Any] = []
    waiting = [(records, path)]
    while waiting:
        objects, rest = waiting.pop()
        here = [record.get(rest) for record in objects]
        if found.count(None) < len(found):
            here = [other if value is None else value for value, other in zip(found, here, strict=True)]
        found = here
        if None not in found:
            break
        for dot in (at for at, character in enumerate(rest) if character == "."):
            head = rest[:dot]
            if any(inner := [record.get(head) for record in objects]):
                waiting.append(([each if type(each) is dict else opened(each) for each in inner], rest[dot + 1 :]))
    return found


def opened(value: Any) -> Record:
    """Return the fields within a value; none unless it is an object, a map of Arrow, or the text of a record."""
    if isinstance(value, str):
        value = record_of(without_colours(value)) if "=" in value or "{" in value else None
    elif isinstance(value, list) and all(isinstance(each, tuple) and len(each) == 2 for each in value):
        value = dict(value)
    return value if isinstance(value, Mapping) else _NOTHING


def without_colours(line: str) -> str:
    """Return a line without colour codes and without a byte order mark."""
    return without_mark(COLOUR.sub("", line) if "\x1b" in line else line)


def record_of(line: str) -> Any:
    """Return the record, or the array of records, on a line without colour codes; `Unfit` for one that is torn.

    A JSON object may stand behind a prefix. Any other line is logfmt: its record has the line's pairs, if any.
    """
    if "{" in line:
        line = line.strip()
        if _ARRAY.match(line):
            return parsed(line)
        if start := _OBJECT.search(line):
            value = parsed(line[start.start() :])
            if not start.start():
                return value
            if isinstance(value, dict):
                return _pairs(line[: start.start()]) | value
    return _pairs(line)


def searched_text(record: Record, text: bytes | str | None) -> str:
    """Return the text in which patterns are looked for: the line, or the texts within a JSON object or a row."""
    line = escaped(text) if isinstance(text, bytes) else text
    if line is None or _OBJECT.match(line):
        texts = " ".join(value.strip() for value in record.values() if isinstance(value, str))
        # An unknown export has many lines, of which a pattern would find only the first.
        return texts if texts or line is None or _INNER_ARRAY.search(line) else line
    return line


def _pairs(line: str) -> dict[str, str]:
    if "=" not in line:
        return {}
    return {
        key: _unescaped(quoted) if "\\" in quoted else quoted or single or bare
        for key, quoted, single, bare in _PAIR.findall(line)
        if not bare.startswith('"')  # the line ends within the value
    }


def _unescaped(text: str) -> str:
    with contextlib.suppress(ValueError):
        return str(json.loads(f'"{text}"', strict=False))
    return text


def _decoded(text: bytes | str) -> str:
    return text if isinstance(text, str) else escaped(text)


class LineBlock(NamedTuple):
    """Whole lines of a text, with the number of lines before them and up to their end."""

    before: int
    after: int
    data: bytes
    is_last: bool


def blocks_of(text: Iterable[bytes]) -> Iterator[LineBlock]:
    """Yield a text in blocks of whole lines.

    Raises:
        FileRefused: a line is endless.
    """
    for block, following in itertools.pairwise(itertools.chain(whole_lines(text), [None])):
        assert block is not None
        yield LineBlock(*block, is_last=following is None)


def from_lines(text: Iterable[bytes]) -> Iterator[RecordChunk]:
    """Yield the records of lines, each of which is JSON, logfmt or neither. Raises as `blocks_of` does."""
    return map(from_block, blocks_of(text))


def from_block(block: LineBlock) -> RecordChunk:
    """Return the records of a block."""
    some = from_texts(block.data.removesuffix(b"\n").split(b"\n"), block.before)
    some.end = block.after
    some.is_last = block.is_last
    return some


def from_texts(lines: Sequence[bytes], before: int = 0) -> RecordChunk:
    """Return the records of lines that were split already, and stand behind `before` others.

    The record of a line with a collector's prefix has only its entry, since the line may be a part of a longer one.
    """
    end = before + len(lines)
    with contextlib.suppress(msgspec.MsgspecError, ValueError, RecursionError):
        return RecordChunk(list(map(_DECODE, lines)), list(range(before + 1, end + 1)), list(lines), end)
    some = RecordChunk(end=end)
    for number, line in enumerate(lines, start=before + 1):
        if line.strip():
            text = without_colours(_decoded(line))
            entry = entry_on(text)
            value = record_of(text) if entry is None else {ENVELOPE: entry}
            if isinstance(value, list):
                for record in value:
                    some.add(number, record, None)
            else:
                some.add(number, value, line)
    return some


def joined_chunks(chunks: Iterable[RecordChunk]) -> Iterator[RecordChunk]:
    """Yield the same records in chunks of about `MOST_JOINED` bytes."""
    whole = None
    size = 0
    for some in chunks:
        if whole is None:
            whole = some
        else:
            for name in ("records", "lines", "texts", "broken", "pages"):
                getattr(whole, name).extend(getattr(some, name))
            whole.end = some.end
            whole.is_last = some.is_last
        size += sum(len(text or "") for text in some.texts)
        if size >= MOST_JOINED or len(whole.lines) >= 10 * AT_ONCE:
            yield whole
            whole = None
            size = 0
    if whole is not None:
        yield whole


def from_document(text: Iterable[bytes]) -> Iterator[RecordChunk]:
    """Yield the records of arrays or objects that span lines.

    Raises:
        FileRefused: the text is not JSON.
    """
    values = document_records(codecs.iterdecode(text, "utf-8", "surrogateescape"))
    while batch := list(itertools.islice(values, AT_ONCE)):
        some = RecordChunk(end=batch[-1][0])
        for line, value, written in batch:
            some.add(line, value, written)
        yield some


def from_rows(rows: Iterable[Any], before: int = 0) -> Iterator[RecordChunk]:
    """Yield rows that are dictionaries, and stand behind `before` others, as records; a row's number is its line."""
    numbered = enumerate(rows, start=before + 1)
    while batch := list(itertools.islice(numbered, AT_ONCE)):
        some = RecordChunk(end=batch[-1][0])
        for number, row in batch:
            some.add(number, row, None)
        yield some


def rows_of(table: pa.Table, paths: Collection[str]) -> Iterator[Record]:
    """Yield the rows of a table with the columns that `paths` lead into. Timestamps become ISO 8601 text.

    Raises:
        FileRefused: two columns have one name, or one has values that Python cannot represent.
    """
    table = table.select([index for index, name in enumerate(table.column_names) if leads_into(name, paths)])
    _distinct(table.column_names, paths, None)
    while any(pa.types.is_struct(kind) for kind in table.schema.types):
        table = table.flatten()
    table = table.select(
        [i for i, name in enumerate(table.column_names) if leads_into(name, paths) or _below(name, paths)]
    )
    for index, kind in enumerate(table.schema.types):
        if pa.types.is_timestamp(kind):
            in_utc = table.column(index).cast(pa.timestamp(kind.unit))
            table = table.set_column(index, table.column_names[index], in_utc.cast(pa.string()))
    for start in range(0, table.num_rows, AT_ONCE):
        try:
            yield from table.slice(start, AT_ONCE).to_pylist()
        except (ValueError, OverflowError) as error:
            raise FileRefused(None, f"a column cannot be read: {error}") from None


def _below(column: str, paths: Collection[str]) -> bool:
    return any(column.startswith(f"{path}.") for path in paths)


def leads_into(column: str, paths: Collection[str]) -> bool:
    """Return whether one of `paths` is a column, or begins with it."""
    return any(f"{path}.".startswith(f"{column}.") for path in paths)


def header_in(lines: Iterable[str], mapping: LogMapping) -> CsvHeader | None:
    """Return the first line that has a column for the event and one for the id, with titles as the mapping has them.

    The header of an export counts too: there the event and the id are within the column of lines.
    """
    for number, line in enumerate(itertools.islice(lines, MOST_TITLE_LINES), start=1):
        for separator in "" if line.lstrip().startswith(("{", "[")) else filter(line.__contains__, SEPARATORS):
            with contextlib.suppress(csv.Error):
                cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])
                if len(cells) > 1 and (titles := _titles(cells, mapping)):
                    return CsvHeader(number, separator, titles)
                if ExportColumns(titles := [cell.strip() for cell in cells]).is_export:
                    return CsvHeader(number, separator, titles)
    return None


def _titles(cells: list[str], mapping: LogMapping) -> list[str] | None:
    """Return cells as titles if they are a header. `Msg ID` is `msg.id`, unless another column has that very title."""
    titles = [cell.strip() for cell in cells]
    heads = {path.rsplit(".", depth)[0] for path in mapping.paths() for depth in range(path.count(".") + 1)}
    spelled = {folded_title(head): head for head in sorted(heads.difference(titles)) if not head.startswith("$")}
    kept = {*heads, "_id"}  # Elasticsearch's own id
    titles = [title if title in kept else spelled.get(folded_title(title), title) for title in titles]
    named = (any(leads_into(title, mapping.paths(name)) for title in titles if title) for name in ("event", "id"))
    return titles if all(named) else None


def from_csv(text: Iterable[bytes], mapping: LogMapping, header: CsvHeader | None = None) -> Iterator[RecordChunk]:
    """Yield the rows of a table. Its `header` is given where the text goes on from earlier lines.

    Raises:
        FileRefused: there is no header, a title stands twice, or quotes do not match.
    """
    lines = lines_of(text)
    top = list(itertools.islice(lines, MOST_TITLE_LINES))
    if (header := header._replace(line=0) if header else header_in(top, mapping)) is None:
        raise FileRefused(1, f"no header with the columns {mapping.spelled('event')} and {mapping.spelled('id')}")
    some = RecordChunk()
    done = header.line
    ids = set(mapping.paths("id", "partition", "key"))
    for number, line in enumerate(top[: max(0, header.line - 1)], start=1):
        if mapping.mention.search(line) and line.count(header.separator) + 1 >= len(header.titles):
            some.add(number, Unfit("an event above the header, expected the header first"), line.strip())
    csv.field_size_limit(max(csv.field_size_limit(), MAX_LINE))  # a cell may contain a stack trace
    reader = csv.reader(
        itertools.chain(top[header.line :], lines), delimiter=header.separator, skipinitialspace=True, strict=True
    )
    titles = _distinct(header.titles, mapping.paths(), header.line)
    is_header = _header_test(mapping)
    export = _export_columns(titles, mapping)
    try:
        for cells in reader:
            if is_header(cells) and (further := _titles(cells, mapping)):
                titles = _distinct(further, mapping.paths(), done + 1)
                export = _export_columns(titles, mapping)
            elif "".join(cells).strip():
                row = _row(titles, cells, ids)
                if export is not None and not isinstance(row, Unfit):
                    row = {ENVELOPE: export.entry_in(row)}
                some.add(done + 1, row, header.separator.join(cells))
            done = header.line + reader.line_num
            some.end = done
            if len(some.lines) >= AT_ONCE:
                yield some
                some = RecordChunk(end=done)
    except csv.Error as error:
        raise FileRefused(done + 1, f"not CSV ({error}): check the quotes of this row") from None
    yield some


def _export_columns(titles: list[str], mapping: LogMapping) -> ExportColumns | None:
    """Return the columns of an export, unless the table is an application's own, with columns for event and id."""
    columns = ExportColumns(titles)
    has_events = all(any(path in titles for path in mapping.paths(name)) for name in ("event", "id"))
    is_own = has_events and not columns.names_a_collector
    return columns if columns.is_export and not is_own else None


def _header_test(mapping: LogMapping) -> Callable[[list[str]], bool]:
    """Return a quick test that every further header passes, as in files that were joined."""
    titles = {path.rsplit(".", n)[0].casefold() for path in mapping.paths("event") for n in range(path.count(".") + 1)}
    return lambda cells: not titles.isdisjoint(map(str.casefold, cells))


def _distinct(titles: list[str], paths: Collection[str], line: int | None) -> list[str]:
    if twice := [title for title in titles if title and titles.count(title) > 1 and leads_into(title, paths)]:
        raise FileRefused(line, f"two columns of one name, {twice[0]}: remove one")
    return titles


def _row(titles: list[str], cells: list[str], ids: Collection[str]) -> Record | Unfit:
    if "".join(cells[len(titles) :]).strip():
        return Unfit(f"{len(cells)} cells, expected the header's {len(titles)}: quote a cell that has a separator")
    row = {title: bare for title, cell in zip(titles, cells, strict=False) if (bare := cell.strip()) and bare != "\\N"}
    for title in ids:
        if _ROUNDED.fullmatch(cell := row.get(title, "")):
            return Unfit(f"{title} is {cell!r}, a number that a spreadsheet has rounded: save the column as text")
        if _WHOLE.fullmatch(cell):  # a data frame's way with whole numbers beside empty cells
            row[title] = cell[:-2]
        elif "," in cell:
            row[title] = without_separators(cell)
    return row


def without_separators(value: Any) -> Any:
    """Return a whole number as Kibana shows it, `5,699`, without its commas, and any other value as it is."""
    return value.replace(",", "") if type(value) is str and "," in value and _GROUPED.fullmatch(value) else value
