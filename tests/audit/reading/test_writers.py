"""Every writer's table is the same table: the same verdict, counts, findings and measures."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import duckdb
import polars as pl
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.audit.reading.writers import NAMES, TEXTS, WRITERS, flat, json_lines, outcome, structs, trace
from tests.effort import examples
from tests.trace.inputs import SAVED

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SEEDS = st.integers(0, 2**20)
UNSHRUNK = (Phase.reuse, Phase.generate)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("names", NAMES)
@settings(max_examples=examples(gate=1, full=2), deadline=None, phases=UNSHRUNK)
@given(seed=SEEDS)
def test_libraries(tmp_path_factory: pytest.TempPathFactory, names: str, seed: int) -> None:
    rows, folder = trace(seed, names), tmp_path_factory.mktemp("written")
    clean = outcome(rows)

    for name, write in WRITERS.items():
        write(rows, folder / name)
        assert outcome(folder / name) == clean, name
    assert outcome(pl.DataFrame(structs(rows), infer_schema_length=None)) == clean


def test_columns_of_parquets_type_json(tmp_path: Path) -> None:
    """DuckDB gives that type to a column, or to the items of a list, whose values have several types."""
    rows = trace(1)
    (tmp_path / "source").write_text(json_lines(rows), encoding="utf-8")
    columns = dict.fromkeys((key for row in rows for key in row), "JSON")

    for tags in ("JSON", "JSON[][]"):
        source = f"read_ndjson('{tmp_path}/source', columns = {columns | {'context': tags}})"
        with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as database:
            database.execute(f"COPY (FROM {source}) TO '{tmp_path}/trace.parquet'")
        assert outcome(tmp_path / "trace.parquet") == outcome(rows), tags


@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", TEXTS)
@settings(max_examples=examples(gate=1, full=2), deadline=None, phases=UNSHRUNK)
@given(seed=SEEDS, names=st.sampled_from(list(NAMES)))
def test_text_however_it_is_saved(tmp_path_factory: pytest.TempPathFactory, name: str, seed: int, names: str) -> None:
    rows, folder = trace(seed, names), tmp_path_factory.mktemp("saved")
    clean = outcome(rows)

    for form, saved in SAVED.items():
        path = folder / (name + {"gzip": ".gz", "zstd": ".zst", "bzip2": ".bz2"}.get(form, ""))
        path.write_bytes(saved(TEXTS[name](rows)))
        assert outcome(folder) == clean, form
        path.unlink()


def test_spark_partitioned_by_process(spark: SparkSession, tmp_path: Path) -> None:
    # Java names folders in the locale's encoding, which may be ASCII.
    rows = json.loads(json.dumps(trace(1, "awkward")).replace("\\u", "%"))
    clean = outcome(rows)

    for form, shape in (("parquet", list), ("json", list), ("csv", flat)):
        (tmp_path / "source").write_text(json_lines(shape(rows)), encoding="utf-8")
        frame = spark.read.json(str(tmp_path / "source"))
        frame.write.partitionBy("process").save(str(tmp_path / form), format=form, header=True)
        assert outcome(tmp_path / form) == clean, form
    for codec in ("snappy", "lz4", "deflate"):  # Hadoop's own framing, in files that have no name of a trace
        spark.read.text(str(tmp_path / "source")).write.text(str(tmp_path / codec), compression=codec)
        assert outcome(tmp_path / codec) == clean, codec
