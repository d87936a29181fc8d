"""Both engines give the same results and write the same files; Spark is used as its users have it."""

import json
import os
import runpy
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pyspark
import pytest
from pyspark.sql import SparkSession

from causalcast.audit import InputUnusable, audit_in_session, run_audit
from causalcast.audit.broadcasts import intake
from causalcast.audit.broadcasts.carried import check
from causalcast.audit.engine import spark as engine
from causalcast.audit.engine.base import LocalEngine
from causalcast.audit.reading import spark_rows
from causalcast.spark import progress
from causalcast.trace.importers import ClockedEvent, write_import
from tests.audit import internals
from tests.audit.agreement import marked
from tests.audit.foreign_traces import write_jsonl
from tests.audit.logs import PAIR
from tests.audit.random_traces import trace
from tests.cli.command import run as in_its_own_process
from tests.cli.in_process import invoke
from tests.effort import examples


@pytest.mark.parametrize("shared", [True, False])
def test_both_engines_write_the_same_files_on_random_histories(
    spark: SparkSession,
    request: pytest.FixtureRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    limits,
    shared: bool,
) -> None:
    """Many histories are one trace, each with names and topics of its own, beside a bad line and carried clocks.

    The executors that share nothing are those of Spark Connect, and all that they are sent counts as large.
    """
    folder, rows, crashed = tmp_path / "trace", [], []
    write_import([ClockedEvent(name, "log", 1, {name: 1, "z": 2}) for name in "xyz"], folder)
    for seed in range(60 * shared, 60 * shared + examples(gate=25, full=60)):
        some, fallen = marked(f"{seed}/", *trace(seed))
        rows += [row | {"topic": f"{seed} {row.get('topic')}"} for row in some]
        crashed += fallen
    for part in range(3):
        write_jsonl(rows[part::3], folder / f"{part}.jsonl")
    write_jsonl([*PAIR, {"seq": 1}], folder / "bad.jsonl")
    here = run_audit(folder, out=tmp_path / "local", report=True, engine="local", crashed=crashed)
    limits(intake, BYTES_PER_TASK=1)
    limits(intake, LEAST_ROWS=1)
    limits(engine, IN_PLAN=2000)
    if not shared:
        request.getfixturevalue("afar")
        limits(engine, PIECE=50_000)
        monkeypatch.setattr(spark_rows, "unseen", lambda paths: [path for path, _ in paths])
    steps: list[str] = []

    def note(step: str) -> None:
        if not shared and step.startswith(("Waiting", "Reading the traces")):
            for scratch in (tmp_path / "spark" / ".state").glob("run-*"):
                shutil.rmtree(scratch)  # as for executors on other machines
        steps.append(step)

    assert run_audit(folder, out=tmp_path / "spark", report=True, crashed=crashed, progress=note) == here

    assert len(here.counts) >= 8
    one, other = ({f.name: f.read_bytes() for f in (tmp_path / out).glob("[!.]*")} for out in ("local", "spark"))
    assert (one, len(one)) == (other, 8)
    assert steps[0] == "Starting Spark"
    assert any("without a shared directory" in step for step in steps) != shared
    assert any("Reading here" in step for step in steps) != shared


def test_executors_lack_a_file_that_is_absent_or_shorter(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("12")
    paths = [(str(tmp_path / "a"), 1), (str(tmp_path / "a"), 3), (str(tmp_path / "b"), 0)]

    assert list(spark_rows.unseen(paths)) == [path for path, _ in paths[1:]]


def test_a_value_of_many_rows_arrives_whole_and_in_order() -> None:
    values = [((2, 0), 0, b"x" * (engine.PIECE + 1)), ((1, 300), 1, "b"), ((1, 300), 0, "a"), ((1, 2), 0, None)]
    rows = [row for value in values for row in internals.as_spark_rows(*value)]

    assert len(rows) == 5
    assert internals.from_spark_rows(sorted(rows)) == [value for *_, value in reversed(values)]


def test_carried_clocks_say_the_same_however_their_file_is_cut(tmp_path: Path, limits) -> None:
    events = [ClockedEvent(name, "log", i, {"z": 3, name: i}) for name in "xyz" for i in (1, 2, 4)]
    write_import(events, tmp_path)
    whole = run_audit(tmp_path, engine="local")
    for size in (7, len((tmp_path / "clocks.import").read_bytes().splitlines(keepends=True)[0]), 200):
        limits(check, BYTES_PER_TASK=size)
        found = run_audit(tmp_path, engine="local")
        assert (found.events, found.counts) == (9, whole.counts)


@pytest.mark.spark
def test_a_violation_is_shown_with_status_1_and_a_report(tmp_path: Path) -> None:
    """When this test runs alone, the command starts and ends a Spark of its own; else it shares the JVM."""
    run = invoke if internals.has_own_session() else partial(in_its_own_process, timeout=240)
    run("simulate", "--stack", "unordered", "--nodes", "6", "--messages", "60", "--trace", str(tmp_path))
    done = run("audit", str(tmp_path), "--out", str(tmp_path / "out"))
    assert done.returncode == 1
    assert "Starting Spark" in done.stderr
    assert "fail" in done.stdout
    assert "causal-order (P3): " in done.stdout
    assert "its cause" in done.stdout
    assert "<html" in (tmp_path / "out" / "report.html").read_text(encoding="utf-8")
    assert json.loads((tmp_path / "out" / "audit.json").read_text())["verdict"] == "fail"


def test_an_audit_from_another_thread_leaves_the_session_alone(spark: SparkSession) -> None:
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(run_audit, PAIR).result().verdict == "pass"

    assert spark.range(3).count() == 3


def test_the_example_audits_a_dataframe(spark: SparkSession, capsys: pytest.CaptureFixture[str]) -> None:
    settings = spark.sql("set").collect()

    runpy.run_path(str(Path(__file__).parents[3] / "examples" / "audit" / "in_spark.py"), run_name="__main__")

    assert "|causal-order|tokyo|london:1|paris:1|" in capsys.readouterr().out.replace(" ", "")
    assert spark.sql("set").collect() == settings
    assert audit_in_session(spark, PAIR).findings.collect() == []
    assert run_audit(spark.createDataFrame(PAIR), engine="local").events == len(PAIR)


def test_the_configuration_in_spark_home_counts_on_a_cluster_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "conf").mkdir()
    monkeypatch.setenv("SPARK_HOME", str(tmp_path))
    monkeypatch.delenv("SPARK_CONF_DIR", raising=False)
    users = {"SPARK_HOME", "SPARK_CONF_DIR", "PYSPARK_PYTHON"}

    assert users.isdisjoint(internals.spark_environment(tmp_path, local=False))
    assert users.issubset(internals.spark_environment(tmp_path, local=True))
    (tmp_path / "jars").mkdir()
    (tmp_path / "jars" / f"spark-core_2.13-{pyspark.__version__}.jar").touch()
    assert {"SPARK_HOME", "HADOOP_CONF_DIR", "PYSPARK_SUBMIT_ARGS"}.isdisjoint(
        internals.spark_environment(tmp_path, local=True)
    )


def test_the_local_engine_needs_neither_java_nor_pyspark(tmp_path: Path) -> None:
    script = "import sys; sys.modules['pyspark'] = sys.modules['py4j'] = None; from causalcast.cli import main; main()"
    command = ["audit", str(write_jsonl(PAIR, tmp_path / "t.jsonl")), "--engine", "local", "--json"]

    answer = subprocess.check_output([sys.executable, "-c", script, *command], env=os.environ | {"PATH": ""})

    assert json.loads(answer)["verdict"] == "pass"
    with pytest.raises(InputUnusable, match="the local engine has no master"):
        run_audit(PAIR, engine="local", master="yarn")


def audited_locally(path: Path) -> tuple[dict[str, object], set[str]]:
    """The answer of the command in a process of its own, and the modules that it loaded."""
    script = f"import sys; {internals.RUN_COMMAND}; run_command(sys.argv[1:]); print(*sys.modules)"
    command = [sys.executable, "-c", script, "audit", str(path), "--engine", "local", "--json"]
    answer, loaded = subprocess.check_output(command, text=True).splitlines()
    return json.loads(answer), set(loaded.split())


def test_the_local_command_loads_only_what_it_needs(tmp_path: Path) -> None:
    answer, loaded = audited_locally(write_jsonl(PAIR, tmp_path / "t.jsonl"))

    assert answer["verdict"] == "pass"
    assert not loaded & {"pandas", "pyspark", "causalcast.runtime", "causalcast.protocols"}


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("column", "kind"), [("time_ns", pa.duration("ns")), ("topic", pa.timestamp("ns", "UTC"))])
def test_the_local_command_reads_nanoseconds(tmp_path: Path, column: str, kind: pa.DataType) -> None:
    table = pa.Table.from_pylist(PAIR).append_column(column, pa.array([1] * len(PAIR), kind))
    pq.write_table(table, tmp_path / "t.parquet")

    answer, _ = audited_locally(tmp_path / "t.parquet")

    assert (answer["verdict"], answer["events"]) == (run_audit(table, engine="local").verdict, len(PAIR))


def test_a_step_that_lasts_has_figures(limits) -> None:
    limits(progress, PERIOD=0.01)
    told = threading.Event()
    local = LocalEngine(lambda step: told.set() if step == "Waiting: 1 of 2 tasks" else None)

    assert local.run("Waiting", lambda seconds: [told.wait(seconds)], [0, 60]).results == [False, True]
