"""Both engines find in random runs just what the brute-force judge finds."""

from __future__ import annotations

import itertools
import random
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from causalcast.audit import EnvironmentUnusable, audit_in_session
from causalcast.audit.queues import stages
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.reading import reader
from harness.limits import set_limits
from tests.audit.local import run_audit
from tests.audit.mapping.logs import json_lines, write
from tests.audit.queues.brute_force import cases_in, judge
from tests.audit.queues.runs import LIFETIME, Setting, faulty_run, healthy_run, mapping, story
from tests.effort import examples

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


COLUMNS = "time long, process string, event string, id string, topic string, group string, key string"
COLUMNS += ", partition long, offset long"
KAFKA = "key binary, value binary, topic string, partition int, offset long, timestamp timestamp"
GRACE = 3 * LIFETIME // 1000
SETTINGS = [Setting(has_publisher=False, has_offsets=True), Setting()]
"""The gate runs the first on Spark, since it has every check."""
SETTINGS += [Setting.draw(random.Random(seed)) for seed in range(6)]
ON_SPARK = list(enumerate(SETTINGS))[: examples(gate=1, full=len(SETTINGS))]


@settings(max_examples=examples(gate=4, full=300))
@given(seed=st.integers(0, 2**32))
@example(seed=56585)  # two receipts at one moment, of which one fails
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
        set_limits(
            stages,
            SLICE_ROWS=chance.choice([3, 40, 10**6]),
            BUCKET_ROWS=chance.choice([300, 10**6]),
            LOCAL_BUCKETS=1,
            assign=patch.setattr,
        )
        run_audit(chance.choice([logged, table]), mapping=mapped, out=out)

    assert cases_in(pq.read_table(out / "findings.parquet").to_pylist()) == judge(
        happened, setting, has_lines=True, by_lines=by_lines
    )


@settings(max_examples=examples(gate=2, full=200))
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


def test_executors_whose_hashes_differ_are_refused(monkeypatch: pytest.MonkeyPatch, limits) -> None:
    limits(stages, BUCKET_ROWS=300, LOCAL_BUCKETS=1)
    value = SqlDatabase.value
    releases = itertools.count()
    monkeypatch.setattr(
        SqlDatabase, "value", lambda self, query: next(releases) if "hash(" in query else value(self, query)
    )

    with pytest.raises(EnvironmentUnusable, match="different releases of duckdb"):
        run_audit(healthy_run(random.Random(0), 100), mapping=mapping())


@pytest.mark.parametrize(("seed", "setting"), ON_SPARK)
def test_spark_finds_it_in_rows_of_any_order(spark: SparkSession, limits, seed: int, setting: Setting) -> None:
    limits(stages, SLICE_ROWS=40, BUCKET_ROWS=300, LOCAL_BUCKETS=1)
    chance = random.Random(seed)
    happened, logged = faulty_run(chance, setting)
    chance.shuffle(logged)

    audit = audit_in_session(spark, spark.createDataFrame(logged, COLUMNS), mapping=setting.mapping(grace=0))

    expected = judge(happened, setting, has_lines=False, by_lines=False)
    assert cases_in(row.asDict() for row in audit.findings.collect()) == expected
    handled = {(each["group"], each["id"]) for each in happened if each["event"] == "acknowledged"}
    assert sum(row.handled for row in audit.groups.collect()) == len(handled)
    assert sum(row.handled for row in audit.lag.collect()) == len(handled)


@pytest.mark.thorough
def test_spark_owes_a_message_without_a_topic_to_every_group(spark: SparkSession, limits) -> None:
    limits(stages, SLICE_ROWS=10, BUCKET_ROWS=20, LOCAL_BUCKETS=1)
    published = [f"{n} api published m{n} topic=" for n in range(40)]
    logged = story(*published, *(f"{n + 0.1} billing-a acknowledged m{n}" for n in range(40) if n != 20))

    audit = audit_in_session(spark, spark.createDataFrame(logged, COLUMNS), mapping=mapping(grace=0))

    assert [(row.kind, row.message) for row in audit.findings.collect()] == [("lost", "m20")]


@pytest.mark.thorough
def test_both_engines_write_the_same_on_files_in_pieces(afar: SparkSession, tmp_path: Path, limits) -> None:
    limits(reader, SPAN_BYTES=20_000)
    limits(stages, BUCKET_ROWS=300, LOCAL_BUCKETS=1)
    _, logged = faulty_run(random.Random(0), Setting())
    logs = write(tmp_path / "logs" / "all.log", json_lines(logged[:99]) + '{"torn\n' + json_lines(logged[99:]))
    mapped = Setting().mapping(grace=None)

    here = run_audit(logs, mapping=mapped, out=tmp_path / "local", report=True)
    there = run_audit(logs, mapping=mapped, out=tmp_path / "spark", report=True, engine="spark")

    assert here == there
    for name in ("findings", "excused", "groups", "lag"):
        one, other = (pq.read_table(tmp_path / engine / f"{name}.parquet").to_pylist() for engine in ("local", "spark"))
        assert sorted(one, key=repr) == sorted(other, key=repr)
