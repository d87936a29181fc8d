"""A log in any shape gets the findings of the trace of the same run, told with its own ids, files and lines."""

from __future__ import annotations

import re
import shutil
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from causalcast.audit import AuditResult, InputUnusable, assert_causal, audit_in_session, pipeline
from causalcast.audit.broadcasts import broadcast, intake
from causalcast.audit.broadcasts.mapped import intake as mapped
from causalcast.audit.reading import reader, storage
from tests.audit.local import run_audit
from tests.audit.mapping.logs import MAPPING, SHAPES, by_service, json_lines, logfmt, mapping, run, sheet, story, write
from tests.audit.reading.files import commit
from tests.effort import examples

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


def essence(result: AuditResult) -> tuple:
    return result.counts, result.events, result.latency, result.entitlements


@pytest.fixture
def in_pieces(limits) -> None:
    """Cut the input, and the shuffles, as those of a large log are."""
    limits(reader, SPAN_BYTES=5000)
    limits(intake, BYTES_PER_TASK=1)
    limits(mapped, FEW_EVENTS=0, ROWS_PER_PARTITION=50, BYTES_PER_PARTITION=8000)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("shape", SHAPES)
def test_every_shape_merged_or_not_gives_the_findings_of_the_trace(tmp_path: Path, shape: str) -> None:
    rows, records, _ = run(list(SHAPES).index(shape))
    write(tmp_path / "merged" / shape, SHAPES[shape](records))
    for name, log in by_service(records).items():
        write(tmp_path / "many" / name / shape, SHAPES[shape](log))
    expected = essence(run_audit(rows, across_topics=True))

    assert expected[0]
    for folder in ("merged", "many"):
        assert essence(run_audit(tmp_path / folder, mapping=mapping(across_topics=True))) == expected


@pytest.mark.sampled(1)
@pytest.mark.usefixtures("in_pieces")
@pytest.mark.parametrize("seed", range(examples(gate=3, full=6)))
def test_every_finding_names_lines_that_hold_its_ids(tmp_path: Path, seed: int) -> None:
    rows, records, ids = run(seed)
    shapes = [SHAPES["noisy.out"], logfmt, sheet]
    for number, log in enumerate(by_service(records).values()):
        write(tmp_path / "logs" / f"{number}.log", shapes[(seed + number) % 3](log))

    result = run_audit(tmp_path / "logs", mapping=mapping(across_topics=True), out=tmp_path / "out", report=True)

    trace = run_audit(rows, across_topics=True)
    table = pq.read_table(tmp_path / "out" / "findings.parquet").to_pylist()
    assert Counter((f["kind"], f["process"], f["message"], f["cause"]) for f in table) == Counter(
        (f.kind, f.process, ids[f.message], ids.get(f.cause)) for f in trace.findings
    )
    assert sum(1 + f.explains for f in result.findings) == len(table)
    assert len(result.findings) == sum(f["root"] for f in table)
    for found in [*table, *({name: getattr(f, name, None) for name in table[0]} for f in result.findings)]:
        assert found["message"] in Path(found["file"]).read_text().splitlines()[found["line"] - 1]
        assert not re.search(r"\brow \d|(shop|pay 1|8080|größe):\d", found["detail"])
        places = re.findall(r"(\S{36}) on [ab] \((?:from )?(?:line |(\S+):)(\d+)\)", found["detail"])
        assert [id_ for id_, _, _ in places] == list(
            filter(None, (found["message"], found["cause"]))
        ) or "again" in found["detail"]
        for id_, file, line in places:
            assert id_ in Path(file or found["file"]).read_text().splitlines()[int(line) - 1]
    assert result.findings[0].message in (tmp_path / "out" / "report.html").read_text()
    drawn = {event.message for found in result.findings if found.picture for event in found.picture.events}
    assert drawn and all(re.fullmatch(r"[ab] \w{5}\.\.\w{6}", label) for label in drawn)  # noqa: PT018


def test_rows_lines_and_tables_are_mapped_as_files_are() -> None:
    rows, records, _ = run(0)
    expected = essence(run_audit(rows))

    lines = [{"line": line} for line in logfmt(records).splitlines()]
    within = {"process": "service.name", "event": "event", "id": "msg.id", "topic": "msg.subject", "time": "at"}

    for source in (records, pa.Table.from_pylist(records)):
        assert essence(run_audit(source, mapping=MAPPING)) == expected
    assert essence(run_audit(lines, mapping=mapping({k: f"line.{v}" for k, v in within.items()}))) == expected
    with pytest.raises(AssertionError, match=r"\(rows:\d+\)"):
        assert_causal(records, mapping=MAPPING)


@pytest.mark.usefixtures("in_pieces")
def test_the_driver_reads_what_executors_cannot_open(tmp_path: Path) -> None:
    logs = write(tmp_path / "all.log", run(3)[1])
    expected = run_audit(logs, mapping=MAPPING)

    with storage.unseen_by_executors():
        assert run_audit(logs, mapping=MAPPING) == expected


def test_a_delta_table_of_logs_is_mapped_with_its_partitions(tmp_path: Path) -> None:
    rows, records, _ = run(3)
    for number, (name, log) in enumerate(by_service(records).items()):
        write(tmp_path / f"{number}.parquet", SHAPES["table.parquet"](log))
        commit(tmp_path, number, {"add": {"path": f"{number}.parquet", "partitionValues": {"app": name}}})
    write(tmp_path / "deleted.parquet", SHAPES["table.parquet"](records))

    assert essence(run_audit(tmp_path, mapping=mapping({"process": "app"}))) == essence(run_audit(rows))


def test_further_properties_are_judged_and_name_ids() -> None:
    rows, records, ids = run(3)

    result = run_audit(records, mapping=mapping(properties="total-order"))

    assert result.counts == run_audit(rows, properties=["total-order"]).counts != {}
    assert any(id_ in result.findings[0].detail for id_ in ids.values())


@pytest.mark.usefixtures("spark")
def test_spark_writes_the_same_files_without_a_shared_folder(tmp_path: Path, limits) -> None:
    limits(mapped, FEW_EVENTS=0)
    limits(mapped, ROWS_PER_PARTITION=80)
    _, records, _ = run(1)
    logs = write(tmp_path / "logs" / "all.log", json_lines([*records, records[-1] | {"msg": {"id": "stray"}}]) + '{"to')
    here = run_audit(logs, mapping=MAPPING, out=tmp_path / "local")

    limits(broadcast, MANY_FINDINGS=0)  # so that tasks name the findings, which the driver did above

    def unshare(step: str) -> None:
        if step.startswith("Reading"):
            shutil.rmtree(tmp_path / "spark" / ".state", ignore_errors=True)  # as for executors on other machines

    assert pipeline.run_audit(logs, mapping=MAPPING, out=tmp_path / "spark", progress=unshare) == here
    one, other = ({f.name: f.read_bytes() for f in (tmp_path / out).glob("[!.]*")} for out in ("local", "spark"))
    findings = [pq.read_table(pa.py_buffer(files.pop("findings.parquet"))).to_pylist() for files in (one, other)]
    assert (one, findings[0]) == (other, findings[1])


def test_a_dataframe_is_mapped_in_the_order_of_its_rows(spark: SparkSession, limits) -> None:
    limits(broadcast, MANY_FINDINGS=0)
    rows, records, _ = run(2)
    schema = "service struct<name:string>, event string, msg struct<id:string,subject:string>, at string"
    frame = spark.createDataFrame(records[:50], schema).union(spark.createDataFrame(records[50:], schema))

    audit = audit_in_session(spark, frame, mapping=MAPPING)

    assert essence(audit.result) == essence(run_audit(rows))
    first = audit.findings.first()
    assert records[first.line - 1]["msg"]["id"] == first.message


def test_the_files_of_a_dataframe_are_ordered_as_those_of_a_folder(spark: SparkSession, tmp_path: Path) -> None:
    records = story(*(f"{who} {n} t" for who in ("shop published", "mail handled") for n in range(9)))
    write(tmp_path / "early.json", records[:3])
    write(tmp_path / "late.json", records[3:])  # Spark reads the larger file first
    schema = "service struct<name:string>, event string, msg struct<id:string,subject:string>, at string"

    result = pipeline.run_audit(spark.read.json(str(tmp_path), schema), mapping=MAPPING, engine="local")

    assert (result.counts, result.deliveries) == ({}, 9)


@pytest.mark.usefixtures("in_pieces")
def test_a_large_log_is_refused_before_it_is_read(tmp_path: Path) -> None:
    steps: list[str] = []

    with pytest.raises(InputUnusable, match=r'(?s)no file begins with the fields.*id = "msg.id"'):
        pipeline.run_audit(write(tmp_path / "all.jsonl", run(0)[1]), progress=steps.append)

    assert steps == []


@pytest.mark.sampled(2)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_refused_log_is_offered_a_mapping_that_reads_it(tmp_path: Path, shape: str) -> None:
    rows, records, _ = run(1)
    write(tmp_path / "logs" / shape, SHAPES[shape](records))

    with pytest.raises(InputUnusable, match="--mapping") as refusal:
        run_audit(tmp_path / "logs")

    expected = run_audit(rows, members_throughout=True, across_topics=True)
    saved = write(tmp_path / "offered.toml", str(refusal.value).partition("\n\n")[2])
    assert essence(run_audit(tmp_path / "logs", mapping=saved)) == essence(expected)
