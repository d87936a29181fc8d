"""Rows written as other programs write them, by those programs where they are libraries."""

import csv
import io
import json
import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import duckdb
import fastparquet
import pandas as pd
import polars as pl

from tests.audit.executions import Execution, mutate
from tests.audit.local import run_audit

Rows = list[dict[str, Any]]
COLUMNS = ("process", "seq", "event", "origin", "counter", "topic", "peer", "time_ns", "payload_bytes", "context")
NAMES: dict[str, list[Any]] = {
    "plain": ["paris", "london", "tokyo", "lima", "oslo"],
    "numbers": [0, 1, 2, 30, 400],
    "awkward": ["São Paulo", "a,b;c", "東京", "10.0.0.1:80/x", "d'Or"],
    "decimals": ["1.0", "1.1", "1.10", "2.0", "01.5"],
}


def trace(seed: int, names: str = "plain") -> Rows:
    """Return a random trace with a tag, a time and a row without a message; with faults for odd seeds."""
    rng = random.Random(seed)
    while True:
        rows = Execution(rng).run(rng.randint(8, 20))
        rows = mutate(rng, rows)[0] if rows and seed % 2 else rows
        events = {row["event"] for row in rows}
        if any(row.get("context") for row in rows) and {"deliver", "join"} <= events:
            break

    def name(given: str) -> Any:
        return NAMES[names][int(given[1:]) % 5 if given[1:].isdigit() else 4]

    for number, row in enumerate(rows):
        row.update({key: name(row[key]) for key in ("process", "origin", "peer") if row.get(key)})
        if row.get("context"):
            row["context"] = [[name(origin), counter] for origin, counter in row["context"]]
        if number % 7:
            row["time_ns"] = 1_700_000_000_000_000_000 + number * 2**20  # a float holds it
    return rows


def outcome(sources: Any, **options: Any) -> Any:
    """Return the result of an audit without the places in files."""
    result = run_audit(sources, **options)
    assert result.quarantine == ()
    findings = tuple(replace(f, detail=f.detail.partition("; first named at")[0]) for f in result.findings)
    return replace(result, sources=(), findings=findings)


def json_lines(rows: Rows) -> str:
    return "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)


def sheet(rows: Rows, *, title: Callable[[str], str] = str, absent: str = "", **dialect: Any) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n", **dialect)
    writer.writerow(map(title, COLUMNS))
    for row in flat(rows):
        writer.writerow(row.get(name, "" if name == "topic" else absent) for name in COLUMNS)
    return text.getvalue()


def flat(rows: Rows) -> Rows:
    return [row | {"context": json.dumps(row["context"])} if "context" in row else row for row in rows]


def structs(rows: Rows) -> Rows:
    return [
        r | {"context": [{"origin": o, "counter": n} for o, n in r["context"]]} if "context" in r else r for r in rows
    ]


TEXTS: dict[str, Callable[[Rows], str]] = {
    "lines.jsonl": json_lines,
    "indented.NDJSON": lambda rows: json_lines(rows).replace("\n", " \n\n  "),
    "go.jsonl": lambda rows: json_lines([{k.title().replace("_", ""): v for k, v in row.items()} for row in rows]),
    "strings.jsonl": lambda rows: json_lines([{k: str(v) for k, v in row.items()} for row in flat(rows)]),
    "array.json": json.dumps,
    "pretty.json": lambda rows: json.dumps(structs(rows), indent=2),
    "jq.json": lambda rows: "\n".join(json.dumps(row, indent=2) for row in rows),
    "plain.csv": sheet,
    "tabs.tsv": lambda rows: sheet(rows, delimiter="\t", absent="NA"),
    "twice.csv": lambda rows: sheet(rows[:3]) + sheet(rows[3:]),
    "excel.CSV": lambda rows: (
        "sep=;\nRun of Monday;;\n;;\n"
        + sheet(rows, delimiter=";", quoting=csv.QUOTE_ALL, title=lambda name: name.replace("_", " ").title())
        + ";;;\n"
    ),
}


def _pandas(rows: Rows) -> pd.DataFrame:
    return pd.DataFrame(rows, columns=[*COLUMNS, "overhead_bytes", "schema"])


def _polars(rows: Rows) -> pl.DataFrame:
    return pl.DataFrame(rows, infer_schema_length=None)


def _duckdb(options: str, shape: Callable[[Rows], Rows] = list) -> Callable[[Rows, Path], None]:
    def write(rows: Rows, path: Path) -> None:
        source = path.with_name("source")
        source.write_text(json_lines(shape(rows)), encoding="utf-8")
        with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as database:
            database.execute(f"COPY (FROM read_ndjson('{source}')) TO '{path}' ({options})")

    return write


def _by_process(rows: Rows, path: Path) -> None:
    """Each log by another writer, so that the files differ in their types."""
    path.mkdir()
    names = ("pandas.parquet", "polars.parquet", "pandas.csv", "pandas.jsonl", "fastparquet.parquet")
    for name, process in zip(names, dict.fromkeys(row["process"] for row in rows), strict=False):
        WRITERS[name]([row for row in rows if row["process"] == process], path / name)


WRITERS: dict[str, Callable[[Rows, Path], Any]] = {
    "pandas.parquet": lambda rows, path: _pandas(structs(rows)).to_parquet(path),
    "pandas-categories.parquet.gzip": lambda rows, path: (
        _pandas(flat(rows)).astype({"process": "category", "event": "category"}).to_parquet(path, compression="gzip")
    ),
    "pandas-dates.parquet": lambda rows, path: (
        _pandas(flat(rows)).assign(time_ns=lambda frame: pd.to_datetime(frame.time_ns, utc=True)).to_parquet(path)
    ),
    "pandas-dates.csv": lambda rows, path: (
        _pandas(structs(rows)).assign(time_ns=lambda frame: pd.to_datetime(frame.time_ns)).to_csv(path)
    ),
    "pandas-partitioned": lambda rows, path: _pandas(flat(rows)).to_parquet(path, partition_cols=["process", "event"]),
    "pandas.csv": lambda rows, path: _pandas(rows).astype({"time_ns": "Int64"}).to_csv(path),
    "pandas-german.csv.xz": lambda rows, path: (
        _pandas(rows).astype({"time_ns": "Int64"}).to_csv(path, sep=";", decimal=",")
    ),
    "pandas.jsonl": lambda rows, path: (
        _pandas(rows)
        .assign(time_ns=pd.Series([row.get("time_ns") for row in rows], dtype=object))
        .to_json(path, orient="records", lines=True)
    ),
    "pandas-nan.jsonl": lambda rows, path: path.write_text(json_lines(_pandas(rows).to_dict("records")), "utf-8"),
    "fastparquet.parquet": lambda rows, path: fastparquet.write(str(path), _pandas(rows), compression="snappy"),
    "polars.parquet": lambda rows, path: _polars(structs(rows)).write_parquet(path),
    "polars.csv": lambda rows, path: _polars(flat(rows)).write_csv(path),
    "polars.json": lambda rows, path: _polars(structs(rows)).write_json(path),
    "polars.ndjson": lambda rows, path: _polars(structs(rows)).write_ndjson(path),
    "duckdb.parquet": _duckdb("FORMAT parquet"),
    "duckdb-partitioned": _duckdb("FORMAT parquet, PARTITION_BY process"),
    "duckdb.csv": _duckdb("FORMAT csv"),
    "duckdb-structs.csv.zst": _duckdb("FORMAT csv", structs),
    "duckdb.json": _duckdb("FORMAT json, ARRAY true"),
    "mixed": _by_process,
}
