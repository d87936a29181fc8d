"""The whole audit of a million raw lines, beside plain tools that only read and group them.

    python -m benchmarks.bench_logs [--lines N] [--only local|spark]

One publisher and three pods log three events and one other line for each message. One message in 10,007 is lost, and
one in 9,973 is handled twice. The peers count these with one group-by. The audit also checks the order of each
partition, finds the edges of the logs, and tells the incidents. A figure is the least CPU time of some turns, with all
child processes, after a small run that pays for imports and for Spark's start.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import duckdb
import polars as pl
from pyspark.sql import SparkSession

from benchmarks.family_cpu import family_cpu
from benchmarks.report import Case, write
from causalcast.audit import run_audit
from causalcast.spark.session import spark_session

if TYPE_CHECKING:
    from causalcast.audit.engine.base import EngineName

_PLACE: Final = "order {id} {topic}-{partition}@{offset}"
_PROMISE: Final = {"promise": {"order": "partition", "groups": ["billing"]}, "options": {"grace": 0}}
MAPPINGS: Final[dict[str, dict[str, Any]]] = {
    "text": {
        "patterns": {
            "published": f"Sent {_PLACE}",
            "received": f"Received {_PLACE}",
            "acknowledged": f"Billed {_PLACE}",
        }
    },
    "json": {
        "fields": {"process": "$file", "event": "event", "time": "timestamp"}
        | {name: f"msg.{name}" for name in ("id", "topic", "partition", "offset")},
        "events": {"published": "Sent", "received": "Received", "acknowledged": "Billed"},
    },
}
_LINES: Final = {
    "text": """strftime(t, '%Y-%m-%d %H:%M:%S.%g') || ' INFO [worker-1] app.orders - ' || if(event = 'request',
        'GET /api/rates answered 200 in ' || n % 97 || ' ms',
        event || ' order ' || id || ' orders-' || p || '@' || o)""",
    "json": """'{"timestamp":"' || strftime(t, '%Y-%m-%dT%H:%M:%S.%gZ')
        || '","level":"INFO","logger":"app.orders","thread":"worker-1","event":"' || event || '",'
        || if(event = 'request',
        '"http":{"path":"/api/rates","status":200,"ms":' || n % 97 || '}}',
        '"msg":{"id":"' || id || '","topic":"orders","partition":' || p || ',"offset":' || o || '}}')""",
}
_GROUPED: Final = """
    select count(*) filter (where acks = 0), count(*) filter (where acks > 1), max(t1 - t0), max(o), max(p) from (
        select count(*) filter (where event = 'Billed') acks, min(t) t0, max(t) t1, min(o) o, min(p) p
        from e where id <> '' group by topic, id) m
"""
_SMALL: Final = 2000
_OF_THE_JOB: Final[dict[str, Any]] = {
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.sql.shuffle.partitions": 8,
}


class Measure(NamedTuple):
    """The CPU time of one run, and the lost and repeated messages that it found."""

    seconds: float
    found: tuple[int, int]


def write_logs(folder: Path, lines: int, form: str) -> Path:
    """Write about so many lines, as `text` or `json`."""
    folder.mkdir()
    with duckdb.connect() as database:
        database.sql(f"""
            create table e as with m as (
                select range n, md5(range::text)::uuid::text id, range % 3 p, range // 3 o from range({lines // 4})
            )
            select *, make_timestamp(1772442420000000 + n * 1000 + later) t from (
                select 'shop' process, 'Sent' as event, 0 as later, * from m
                union all select 'billing-' || p, 'Received', 20000, * from m where n % 10007 <> 5001
                union all select 'billing-' || p, 'request', 20500, * from m
                union all select 'billing-' || p, 'Billed', 21000, * from m where n % 10007 <> 5001
                union all select 'billing-' || p, 'Billed', 22000, * from m where n % 9973 = 4002)
        """)
        for name in ("shop", "billing-0", "billing-1", "billing-2"):
            query = f"select {_LINES[form]} from e where process = '{name}' order by t, later"
            database.sql(f"copy ({query}) to '{folder}/{name}.log' (header false, quote '', delimiter '\x01')")
    return folder


def by_audit(engine: EngineName, form: str, folder: Path) -> tuple[int, int]:
    counts = run_audit(folder, mapping=MAPPINGS[form] | _PROMISE, engine=engine).counts
    return counts.get("lost", 0), counts.get("duplicate", 0)


def by_polars(folder: Path) -> tuple[int, int]:
    line = pl.col("line").str
    fields = line.extract_groups(
        r"^(?<t>\S+ \S+) \S+ \S+ \S+ - (?<event>\w+) order (?<id>\S+) (?<topic>\S+)-(?<p>\d+)@(?<o>\d+)$"
    )
    lines = pl.scan_csv(f"{folder}/*", has_header=False, separator="\x01", quote_char=None, schema={"line": pl.String})
    events = lines.filter(line.contains(" order ", literal=True)).select(fields).unnest("line")
    events = events.with_columns(pl.col("t").str.to_datetime("%Y-%m-%d %H:%M:%S%.3f"), pl.col("p", "o").cast(pl.Int64))
    messages = events.group_by("topic", "id").agg(
        acks=(pl.col("event") == "Billed").sum(), lag=pl.max("t") - pl.min("t"), o=pl.min("o"), p=pl.min("p")
    )
    acks = pl.col("acks")
    row = messages.select((acks == 0).sum().alias("lost"), (acks > 1).sum(), pl.max("lag", "o", "p")).collect().row(0)
    return row[0], row[1]


def by_duckdb(folder: Path) -> tuple[int, int]:
    columns = """{'timestamp': 'timestamp', 'event': 'text',
        'msg': 'struct(id text, topic text, partition int, "offset" bigint)'}"""
    events = f"""select event, "timestamp" t, msg.id, msg.topic, msg.partition p, msg."offset" o
        from read_json('{folder}/*', format = 'newline_delimited', columns = {columns})"""
    (row,) = duckdb.execute(f"with e as ({events}) {_GROUPED}").fetchall()
    return row[0], row[1]


def by_pyspark(session: SparkSession, form: str, folder: Path) -> tuple[int, int]:
    if form == "json":
        schema = "timestamp timestamp, event string, msg struct<id string, topic string, partition int, offset long>"
        events = session.read.json(str(folder), schema=schema)
        events = events.selectExpr("event", "timestamp t", "msg.id", "msg.topic", "msg.partition p", "msg.offset o")
    else:
        words = session.read.text(str(folder)).where("contains(value, ' order ')").selectExpr("split(value, '[ @]') w")
        events = words.selectExpr(
            *("w[6] event", "timestamp(concat(w[0], ' ', w[1])) t", "w[8] id", "substring_index(w[9], '-', 1) topic"),
            *("int(substring_index(w[9], '-', -1)) p", "bigint(w[10]) o"),
        )
    events.createOrReplaceTempView("e")
    (row,) = session.sql(_GROUPED).collect()
    return row[0], row[1]


def measured(counter: Callable[[Path], tuple[int, int]], logs: tuple[Path, Path], turns: int = 1) -> Measure:
    """Return the least CPU time that a counter takes for the second of two folders, after a run on the first."""
    counter(logs[0])
    seconds = []
    for _ in range(turns):
        with family_cpu() as used:
            found = counter(logs[1])
            seconds.append(used())
    return Measure(min(seconds), found)


def compared(name: str, audit: Measure, peer: Measure) -> Case:
    assert audit.found == peer.found, (audit, peer)
    return Case(
        name, {"audit_cpu_s": audit.seconds, "peer_cpu_s": peer.seconds, "times_the_peer": audit.seconds / peer.seconds}
    )


def on_spark(logs: dict[str, tuple[Path, Path]]) -> Iterator[Case]:
    """The job gets a JVM of its own with Spark's defaults, since the audit tunes its JVM for a quick start."""
    with spark_session(None):
        audits = {form: measured(partial(by_audit, "spark", form), logs[form]) for form in logs}
    builder = SparkSession.builder.master("local[*]").config(map=_OF_THE_JOB)
    with builder.getOrCreate() as session:
        session.sparkContext.setLogLevel("OFF")
        for form, name in (("text", "text"), ("json", "JSON")):
            job = measured(partial(by_pyspark, session, form), logs[form])
            yield compared(f"{name} on Spark, beside a PySpark job", audits[form], job)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lines", type=int, default=1_000_000)
    parser.add_argument("--only", choices=("local", "spark"))
    arguments = parser.parse_args()
    cases = []
    with tempfile.TemporaryDirectory() as folder:
        logs = {
            form: (
                write_logs(Path(folder, f"small-{form}"), _SMALL, form),
                write_logs(Path(folder, form), arguments.lines, form),
            )
            for form in MAPPINGS
        }
        if arguments.only != "spark":
            for form, name, peer in (
                ("text", "text, beside Polars", by_polars),
                ("json", "JSON, beside DuckDB", by_duckdb),
            ):
                audit = measured(partial(by_audit, "local", form), logs[form], turns=3)
                cases.append(compared(name, audit, measured(peer, logs[form], turns=3)))
        if arguments.only != "local":
            cases += on_spark(logs)
    write("raw_logs", cases)


if __name__ == "__main__":
    main()
