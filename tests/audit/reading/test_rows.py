"""Unusable rows and files are named with file, line, field and what was expected; nothing is misread or crashes."""

import contextlib
import json
import re
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import parquet_rows, reader, text, values
from causalcast.audit.reading.sources import find_inputs
from tests.audit.local import run_audit
from tests.audit.logs import PAIR
from tests.audit.reading.files import parquet, read
from tests.audit.reading.writers import TEXTS, flat, json_lines, sheet, trace
from tests.effort import examples
from tests.trace.inputs import SAVED, mutations, write


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"seq": "two"}, "seq is 'two', expected a whole number"),
        ({"seq": "2.5"}, "seq is '2.5', expected a whole number"),
        ({"seq": "0x2"}, "seq is '0x2', expected a whole number"),
        ({"seq": "0"}, "seq is 0, expected a whole number from 1"),
        ({"counter": "1.000"}, "counter is '1.000', expected digits only"),
        ({"counter": "9" * 20}, f"counter is '{'9' * 20}', expected a whole number of at most 64 bits"),
        ({"origin": ""}, "no origin: the event deliver needs one"),
        ({"event": "delivered"}, "event is 'delivered', expected one of broadcast, crash, deliver"),
        ({"time_ns": "1700000000.25"}, "time_ns is '1700000000.25', expected whole nanoseconds"),
        ({"time_ns": "Monday"}, "time_ns is 'Monday', expected whole nanoseconds"),
        ({"payload_bytes": "#REF!"}, "payload_bytes is '#REF!', expected a whole number"),
    ],
)
def test_every_format_names_line_field_and_expectation(change: dict[str, str], reason: str, tmp_path: Path) -> None:
    rows = [{key: str(value) for key, value in row.items()} for row in PAIR]
    rows[1] |= change

    for name, line in {"lines.jsonl": 2, "indented.NDJSON": 3, "pretty.json": 9, "excel.CSV": 6, "t.pq": 2}.items():
        usable, [(at, said)] = read(write(tmp_path / name, TEXTS.get(name, parquet)(rows)))
        assert (usable, at, said[: len(reason)]) == (5, line, reason), name


CELLS = st.one_of(
    st.sampled_from([None, True, 1.0, 2.0**53, "", "1", " 1 ", "1e0", "NA", "Join", "evict", "[]", "{}", '[["a",1]]']),
    st.sampled_from([[], [["a", "1"]], [[1, 0]], [{"origin": "a", "counter": 1}], [None], {"a": 1}, Decimal("2.0")]),
    st.integers(-2, 2**63 - 1),
    st.floats(),
    st.text(max_size=4),
)


@settings(max_examples=examples(gate=60, full=300), deadline=None)
@given(st.dictionaries(st.sampled_from(list(values.CONVERTERS)), CELLS, min_size=1, max_size=2))
def test_the_rules_for_columns_are_those_for_rows(change: dict[str, Any]) -> None:
    row = PAIR[0] | change
    by_row = reader.from_rows([row], "t")

    by_column = reader.from_arrow(pa.Table.from_pylist([row]), "t")
    by_line = reader.from_lines(json.dumps(row, default=float).encode(), "t")

    for other in (by_column, by_line):
        assert (other.table.to_pylist(), other.facts[0].bad) == (by_row.table.to_pylist(), by_row.facts[0].bad)


@pytest.mark.parametrize("name", ["lines.jsonl", "pretty.json", "excel.CSV", "t.parquet"])
def test_damaged_files_are_read_or_refused_by_name(name: str, tmp_path: Path) -> None:
    clean = TEXTS[name](trace(0)[:8]).encode() if name in TEXTS else parquet(flat(trace(0)), compression="none")

    @settings(max_examples=examples(gate=24, full=120), deadline=None)
    @given(mutations(clean))
    def check(data: bytes) -> None:
        with contextlib.suppress(InputUnusable):
            assert all(line and reason.isprintable() for line, reason in read(write(tmp_path / name, data))[1])

    check()


@pytest.mark.parametrize("name", ["lines.jsonl", "array.json", "pretty.json", "plain.csv", "t.parquet"])
def test_lines_are_counted_across_blocks_and_spans(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits
) -> None:
    rows = [{"process": "é", "seq": seq, "event": "join" if seq % 97 else "jion"} for seq in range(1, 400)]
    path = write(
        tmp_path / name, SAVED["crlf"](TEXTS[name](rows)) if name in TEXTS else parquet(rows, row_group_size=9)
    )
    whole, blocks = read(path), text.blocks
    monkeypatch.setattr(text, "blocks", lambda *arguments: blocks(*arguments, size=101))
    limits(parquet_rows, SMALL=1)
    for bound, value in {"SPAN_BYTES": 1000, "SPAN_ROWS": 20, "BATCH_ROWS": 70}.items():
        monkeypatch.setattr(reader, bound, value)

    assert read(path) == whole
    assert (whole[0], len(whole[1])) == (395, 4)


@pytest.mark.parametrize(
    ("name", "data", "said"),
    [
        ("t.json", json.dumps(PAIR, indent=1)[:-2], ":43: the array is not closed"),
        ("t.json", json.dumps(PAIR, indent=1).replace('"b",', "b,", 1), ":13: not JSON"),
        ("t.json", '{"process":{"0":"a"},"seq":{"0":1},"event":{"0":"join"}}', "orient='records'"),
        ("t.csv", "node,seq,event\na,1,join\n", ":1: no trace: it has no column process; its columns are 'node'"),
        ("t.csv", "process,seq,event,seq\na,1,join,2\n", "two columns of one name, seq"),
        ("t.csv", "a,1,broadcast,a,1\n", ":1: no trace: expected a header"),
        ("t.csv", 'process,seq,event,note\na,1,join,"open\na,2,leave,\n', ":2: not CSV"),
        ("t.csv", b"process,seq,event\n\x81,1,join\n", "expected text in UTF-8"),
        ("t.csv", "process,seq,event\na,b,1,join\n", "4 cells, expected the header's 3"),
        ("t.xlsx", b"PK\x03\x04", "save it as CSV"),
        ("t.jsonl", json_lines(PAIR).encode("utf-16")[:-1], "save the file as UTF-8"),
        *(("t.jsonl", json_lines(PAIR).encode(name), "save the file as UTF-8") for name in ("utf-16-le", "utf-32")),
        *((f"t.{form}", SAVED[form](json_lines(PAIR))[:-6], "cannot be read") for form in ("gzip", "bzip2", "zstd")),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "bytes",
)
def test_an_unusable_file_is_named_with_what_to_do(name: str, data: str | bytes, said: str, tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match=f"{name}.*{re.escape(said)}"):
        run_audit([write(tmp_path / name, data)])


@pytest.mark.parametrize(
    "date", ["31.01.2024 12:00", "1/2/24 1:00:01 PM", "2024/1/31 9:30", "31-01-2024", "1-Mar-24 10:00", "March 1, 2024"]
)
def test_the_csv_of_excel_is_read_with_notes(date: str, tmp_path: Path) -> None:
    rows = json.loads(json.dumps(PAIR).replace('"a"', '"zürich"'))
    write(tmp_path / "a.csv", sheet([row | {"time_ns": date} for row in rows[:3]]).encode("utf-8-sig"))
    write(tmp_path / "b.jsonl", json_lines(rows[3:]))

    result = run_audit(tmp_path)

    assert (result.verdict, result.events) == ("pass", len(PAIR))
    assert "a.csv: dates in a regional form" in " ".join(result.notes)


def test_events_that_were_sorted_above_the_header_are_no_title(tmp_path: Path) -> None:
    usable, bad = read(write(tmp_path / "t.csv", "\n".join(sorted(sheet(PAIR).splitlines()))))

    assert (usable, len(bad)) == (0, len(PAIR))


@pytest.mark.parametrize("spelling", ["B", " b", "b.", "\uff42"])
def test_names_that_look_alike_are_pointed_out(spelling: str) -> None:
    result = run_audit([*PAIR[:5], PAIR[5] | {"process": spelling}])

    assert any(ascii(spelling) in note and "two processes" in note for note in result.notes)


def test_tables_that_were_joined_keep_their_own_headers(tmp_path: Path) -> None:
    joined = "process,seq,event,origin,counter\na,2,deliver,b,1\norigin,seq,event,process,counter\nb,3,deliver,a,2\n"

    [batch] = reader.read(reader.split_file(find_inputs([write(tmp_path / "t.csv", joined)]).files[0]))

    assert (batch.table["process"].to_pylist(), batch.facts[0].bad) == (["a", "a"], 0)


@pytest.mark.parametrize(
    ("start", "step", "said"),
    [
        (1_700_000_000, 1, "like seconds"),
        (1_700_000_000_000, 5, "like milliseconds"),
        (1_700_000_000_000_000, 500, "like microseconds"),
        (1.70001e18, 0, "rounded"),
        (1_700_000_000_000_000_000, 10**6, None),
        (0, 10**9, None),
    ],
)
def test_times_that_are_no_nanoseconds_are_noticed(start: float, step: int, said: str | None, tmp_path: Path) -> None:
    result = run_audit([write(tmp_path / "t.csv", sheet([r | {"time_ns": start + step * r["seq"]} for r in PAIR]))])

    assert result.verdict == "pass"
    assert [f"looks {said}" in note for note in result.notes if "time_ns" in note] == ([True] if said else [])


@pytest.mark.parametrize("groups", [0, 1])
@pytest.mark.parametrize("footer", [0, 50_000])
def test_parquet_without_rows_is_an_absent_log(groups: int, footer: int, tmp_path: Path) -> None:
    table = pa.Table.from_pylist(PAIR).slice(0, 0).replace_schema_metadata({"writer": "x" * footer})
    with pq.ParquetWriter(tmp_path / "c.parquet", table.schema) as writer:
        for _ in range(groups):
            writer.write_table(table)

    for source in (tmp_path, table, pa.Table.from_batches([], table.schema)):
        with pytest.raises(InputUnusable, match="no rows"):
            run_audit(source)
    write(tmp_path / "ab.parquet", parquet(PAIR))
    assert run_audit(tmp_path).counts == {"absent-log": 1}
