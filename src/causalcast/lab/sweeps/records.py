"""What one run measured, as a Parquet file of its own: a row for each metric, whole or not there at all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Scalar
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import Measured
from causalcast.whole_files import put_in_place

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path


SUFFIX: Final = ".parquet"


class RunRecord(msgspec.Struct, frozen=True):
    """A finished run."""

    key: str
    parameters: dict[str, Scalar]
    seed: int
    measured: dict[str, Measured]
    seconds: float
    """The CPU time that the run took."""
    by_probe: dict[str, dict[str, Measured]] = {}
    """All that was ever measured of the run, by the mark of its probe; under "" what no probe has measured."""


def path_of(folder: Path, key: str) -> Path:
    """Return the file in which the run with this key is recorded once it has finished."""
    return folder / f"{key}{SUFFIX}"


def write(record: RunRecord, folder: Path) -> None:
    """Put the file there at once: a reader, or a sweep that resumes, never sees half of one."""
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.parquet as pq  # noqa: PLC0415

    rows = [
        _row(record, metric, measured) | {"probe": mark}
        for mark, found in (record.by_probe or {"": record.measured}).items()
        # A probe that found nothing has a row too, or it would be taken for missing.
        for metric, measured in (found or {"": None}).items()
    ]
    schema = pa.schema(
        [
            ("key", pa.string()),
            ("parameters", pa.string()),
            ("seed", pa.int64()),
            ("seconds", pa.float64()),
            ("metric", pa.string()),
            ("number", pa.float64()),
            ("text", pa.string()),
            ("values", pa.list_(pa.float64())),
            ("counts", pa.list_(pa.int64())),
            ("sum", pa.float64()),
            ("probe", pa.string()),
        ]
    )
    hidden = folder / f".{record.key}{SUFFIX}"
    pq.write_table(pa.Table.from_pylist(rows, schema=schema), hidden, compression="zstd")
    put_in_place(hidden, path_of(folder, record.key))


def read(folder: Path, key: str, marks: Iterable[str] | None = None) -> RunRecord:
    """The record of a finished run; `measured` is by the probes of `marks`, or all. Raises `ResultsUnusableError`."""
    import pyarrow.parquet as pq  # noqa: PLC0415 - an optional dependency

    path = path_of(folder, key)
    try:
        rows: list[dict[str, Any]] = pq.read_table(path).to_pylist()
        first = rows[0]
        parameters = msgspec.json.decode(first["parameters"], type=dict[str, Any])
        by_probe: dict[str, dict[str, Measured]] = {}
        for row in rows:
            found = by_probe.setdefault(row.get("probe", ""), {})
            if row["metric"]:
                found[row["metric"]] = _measured(row)
    except Exception as error:
        reason = " ".join(str(error).split()) or type(error).__name__
        raise ResultsUnusableError(f"{path} is no record of a run ({reason}); remove it and run again") from error
    measured = chosen(by_probe, by_probe if marks is None else marks)
    return RunRecord(first["key"], parameters, first["seed"], measured, first["seconds"], by_probe)


def chosen(by_probe: Mapping[str, Mapping[str, Measured]], marks: Iterable[str]) -> dict[str, Measured]:
    """The metrics of the run itself and of these probes."""
    return {metric: value for mark in ("", *marks) for metric, value in by_probe.get(mark, {}).items()}


def holds(folder: Path, key: str, marks: Iterable[str]) -> bool:
    """Whether the run is finished and all these probes have measured it."""
    return path_of(folder, key).exists() and read(folder, key).by_probe.keys() >= set(marks)


def _row(record: RunRecord, metric: str, measured: Measured) -> dict[str, Any]:
    row: dict[str, Any] = {
        "key": record.key,
        "parameters": msgspec.json.encode(record.parameters).decode(),
        "seed": record.seed,
        "seconds": record.seconds,
        "metric": metric,
    }
    if isinstance(measured, Histogram):
        return row | {"values": [*measured.counts], "counts": [*measured.counts.values()], "sum": measured.sum}
    if isinstance(measured, str):
        return row | {"text": measured}
    return row | {"number": measured}


def _measured(row: Mapping[str, Any]) -> Measured:
    if row["values"] is not None:
        histogram = Histogram(dict(zip(row["values"], row["counts"], strict=True)))
        histogram.sum = row["sum"]
        return histogram
    if row["text"] is not None:
        text: str = row["text"]
        return text
    number: float | None = row["number"]
    return number
