"""DuckDB, Spark and the stream find in random runs just what the brute-force judge finds."""

from __future__ import annotations

import json
import random
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit import audit_in_session, monitor_queue
from causalcast.audit.queues import batch
from causalcast.audit.reading import reader
from harness.limits import set_limits
from tests.audit.local import run_audit
from tests.audit.mapping.logs import json_lines, write
from tests.audit.queues.brute_force import cases_in, judge
from tests.audit.queues.runs import LIFETIME, Setting, faulty_run, healthy_run, mapping
from tests.effort import examples

if TYPE_CHECKING:
    from pathlib import Path

    from pyspark.sql import SparkSession

    from tests.audit.queues.runs import Record

COLUMNS = "time long, process string, event string, id string, topic string, group string, key string"
COLUMNS += ", partition long, offset long"
KAFKA = "key binary, value binary, topic string, partition int, offset long, timestamp timestamp"
GRACE = 3 * LIFETIME // 1000
SETTINGS = [Setting(has_publisher=False, has_offsets=True), Setting()]
"""The gate runs the first on Spark, since it has every check."""
SETTINGS += [Setting.draw(random.Random(seed)) for seed in range(6)]
ON_SPARK = list(enumerate(SETTINGS))[: examples(gate=1, full=len(SETTINGS))]


@settings(max_examples=examples(gate=8, full=300))
@given(seed=st.integers(0, 2**32))
def test_duckdb_finds_what_brute_force_finds(tmp_path_factory: pytest.TempPathFactory, seed: int) -> None:
    chance = random.Random(seed)
    setting = Setting.draw(chance)
    happened, logged = faulty_run(chance, setting)
    by_lines = chance.random() < 0.5
    mapped = setting.mapping(grace=0)
    mapped["options"]["order"] = "lines" if by_lines else "time"
    out = tmp_path_factory.mktemp("out")
    table = pa.table({name: [each.get(name) for each in logged] for name in {k for each in logged for k in each}})

    with pytest.MonkeyPatch.context() as patch:
        set_limits(batch, SLICE_ROWS=chance.choice([3, 40, 10**6]), assign=patch.setattr)
        run_audit(chance.choice([logged, table]), mapping=mapped, out=out)

    assert cases_in(pq.read_table(out / "findings.parquet").to_pylist()) == judge(
        happened, setting, has_lines=True, by_lines=by_lines
    )


@settings(max_examples=examples(gate=3, full=200))
@given(seed=st.integers(0, 2**32))
def test_a_healthy_run_passes_wherever_its_logs_are_cut_and_fails_with_a_loss_in_the_middle(seed: int) -> None:
    chance = random.Random(seed)
    records = healthy_run(chance)
    opens = records[0]["time"] + chance.randrange(15_000)
    closes = records[-1]["time"] - chance.randrange(15_000)
    has_publisher = chance.random() < 0.7
    window = [each for each in records if opens <= each["time"] <= closes and (has_publisher or "group" in each)]
    fields = {"partition": "partition", "offset": "offset"}
    mapped = mapping(fields, grace=chance.choice([None, 3]), tolerance=0.4, order="key")
    lossy = [each for each in window if (each["id"], each.get("group")) != ("m300", "mail")]

    assert run_audit(window, mapping=mapped).counts == {}
    assert run_audit(lossy, mapping=mapped).counts == {"lost": 1}


@pytest.mark.parametrize(("seed", "setting"), ON_SPARK)
def test_spark_finds_it_in_rows_of_any_order(spark: SparkSession, limits, seed: int, setting: Setting) -> None:
    limits(batch, SLICE_ROWS=40, MOST_BROADCAST=seed % 2 * 10**6)
    chance = random.Random(seed)
    happened, logged = faulty_run(chance, setting)
    chance.shuffle(logged)

    audit = audit_in_session(spark, spark.createDataFrame(logged, COLUMNS), mapping=setting.mapping(grace=0))

    expected = judge(happened, setting, has_lines=False, by_lines=False)
    assert cases_in(row.asDict() for row in audit.findings.collect()) == expected
    handled = {(each["group"], each["id"]) for each in happened if each["event"] == "acknowledged"}
    assert sum(row.handled for row in audit.groups.collect()) == len(handled)
    assert sum(row.handled for row in audit.lag.collect()) == len(handled)
    assert not spark.sql("SHOW VIEWS LIKE 'causalcast_*_pieces'").collect()


@pytest.mark.thorough
def test_both_engines_write_the_same_on_files_in_pieces(spark: SparkSession, tmp_path: Path, limits) -> None:
    limits(reader, SPAN_BYTES=20_000)
    _, logged = faulty_run(random.Random(0), Setting())
    logs = write(tmp_path / "logs" / "all.log", json_lines(logged[:99]) + '{"torn\n' + json_lines(logged[99:]))
    mapped = Setting().mapping(grace=None)

    here = run_audit(logs, mapping=mapped, out=tmp_path / "local", report=True)
    there = run_audit(logs, mapping=mapped, out=tmp_path / "spark", report=True, engine="spark")

    assert here == there
    for name in ("findings", "excused", "groups", "lag"):
        one, other = (pq.read_table(tmp_path / engine / f"{name}.parquet").to_pylist() for engine in ("local", "spark"))
        assert sorted(one, key=repr) == sorted(other, key=repr)


def as_kafka(records: list[Record | str], first_offset: int) -> pa.Table:
    rows = len(records)
    return pa.table(
        {
            "key": pa.nulls(rows, pa.binary()),
            "value": [(each if isinstance(each, str) else json.dumps(each)).encode() for each in records],
            "topic": ["logs"] * rows,
            "partition": pa.array([0] * rows, pa.int32()),
            "offset": list(range(first_offset, first_offset + rows)),
            "timestamp": [datetime.now(UTC)] * rows,
        }
    )


@pytest.mark.parametrize(("seed", "setting"), ON_SPARK)
def test_the_stream_finds_it_once_across_a_restart_and_then_forgets(
    spark: SparkSession, tmp_path: Path, seed: int, setting: Setting
) -> None:
    happened, logged = faulty_run(random.Random(seed), setting, messages=500)
    in_the_future = logged[0] | {"id": "odd", "time": 3 * 10**12}
    much_later = logged[-1] | {"id": "last", "event": "acknowledged", "time": logged[-1]["time"] + 600_000}
    middle = len(logged) * 9 // 10
    parts = [[*logged[:middle], in_the_future, '{"event": "acknow'], [*logged[middle:], much_later]]
    (source := tmp_path / "source").mkdir()
    found_so_far = []

    for number, part in enumerate(parts):
        pq.write_table(as_kafka(part, number * len(parts[0])), source / f"{number}.parquet")
        lines = spark.readStream.schema(KAFKA).parquet(str(source))
        writer = monitor_queue(lines, setting.mapping(GRACE)).writeStream.trigger(availableNow=True)
        query = writer.start(str(tmp_path / "found"), "parquet", checkpointLocation=str(tmp_path / "checkpoint"))
        query.awaitTermination()
        found_so_far.append(
            [row for file in tmp_path.glob("found/*.parquet") for row in pq.read_table(file).to_pylist()]
        )

    unreadable = [row for row in found_so_far[-1] if row["kind"] == "unreadable"]
    found = [row for row in found_so_far[-1] if row["kind"] != "unreadable"]
    assert cases_in(found) == judge(happened, setting, has_lines=True, by_lines=False, forgets=True)
    assert len(unreadable) < len(found_so_far[0]) < len(found)
    places = sorted((line["file"], line["line"]) for row in unreadable for line in row["evidence"])
    assert places == [("logs/0", middle), ("logs/0", middle + 1)]
    assert max(operator["numRowsTotal"] for operator in query.lastProgress["stateOperators"]) == 1
