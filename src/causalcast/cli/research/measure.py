"""`causalcast measure`: the works' metrics of a sweep or a trace, on Spark."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer
from rich.table import Table
from rich.text import Text

from causalcast.cli.common.console import stdout_console
from causalcast.cli.common.errors import CommandError
from causalcast.cli.common.progress import showing
from causalcast.spark.errors import AuditError
from causalcast.support.extras import require
from causalcast.support.printable import printable

if TYPE_CHECKING:
    from causalcast.lab.measuring import Measurement

OUT: Final = "build/measure"
SHOWN_GROUPS: Final = 12
"""How many groups of each metric the terminal shows."""
COMPILED_FROM_ROWS: Final = 50_000
"""For fewer events than this, compiling Spark's plans takes longer than it saves."""


def measure(
    sources: Annotated[
        list[str],
        typer.Argument(
            metavar="PATH...", help="The directory of a sweep, or the files and directories of one run's trace."
        ),
    ],
    by: Annotated[
        str | None,
        typer.Option(
            metavar="COLUMN,...", help="Group by these columns. Default: the parameters of a sweep that vary."
        ),
    ] = None,
    out: Annotated[str, typer.Option(metavar="DIR", help="A directory or URI for the tables and measure.html.")] = OUT,
    master: Annotated[
        str | None,
        typer.Option(metavar="URL", help="A Spark master instead of this machine: spark://HOST:7077, sc://HOST"),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
    crashed: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME,...", help="Processes of a trace that were killed. They do not count for the reach."
        ),
    ] = None,
) -> None:
    """Measure latency, reach, redundancy, load, metadata, and the waits for causes and for stability, on Spark.

    It writes a CSV file for each metric, and a page with charts. For a sweep it also draws the experiment's figures.
    If the input lacks the rows for a metric, it names the option that writes them. To check correctness, use `audit`.

    Exit status: 0 measured, 2 the input would give wrong figures, 3 Spark cannot run here.

    Examples:

    - `causalcast measure build/lab/cptcast-senders`

    - `causalcast measure build/trace build/links --by process`
    """
    require("measure", "lab", "pyspark", "pyarrow", "jinja2")
    from causalcast.audit.reading import storage  # noqa: PLC0415
    from causalcast.cli.auditing.audit import MASTER  # noqa: PLC0415
    from causalcast.lab import measure_page, measuring, reading  # noqa: PLC0415
    from causalcast.lab.sweeps import folder  # noqa: PLC0415
    from causalcast.spark.session import compile_plans, spark_session  # noqa: PLC0415 - slow to import

    if master is not None and not MASTER.match(master):
        raise CommandError(
            f"--master: {master!r} is no Spark master; write local[N], spark://HOST:PORT or sc://HOST", 2
        )
    if not any(map(storage.is_remote, sources)):  # A URI may need Spark's connectors.
        reading.find_events(sources)
    columns = None if by is None else list(dict.fromkeys(filter(None, map(str.strip, by.split(",")))))
    try:
        with (
            showing("Measuring") as show,
            spark_session(master, name="measure") as spark,
            folder.using(spark),
            storage.output_folder(out) as local,
        ):
            events = reading.read_events(spark, sources)
            if crashed:
                events = reading.with_crashes(events, [name.strip() for each in crashed for name in each.split(",")])
            if events.size is None or events.size >= COMPILED_FROM_ROWS:
                compile_plans(spark)
            found = measuring.measure(events, columns, local, show)
            for number, (plot, svg) in enumerate(found.figures, 1):
                (local / f"figure-{number}-{re.sub(r'[^A-Za-z0-9.]+', '-', plot.figure)}.svg").write_bytes(svg)
            html = measure_page.to_html(events.sweep.title if events.sweep else sources[0], found)
            (local / "measure.html").write_text(html, encoding="utf-8")
    except AuditError as error:
        raise CommandError(str(error), error.exit_code) from error
    page = os.path.join(out, "measure.html")
    if json:
        names = [*found.by, *measuring.COLUMNS]
        metrics = {
            metric.name: [{name: row[name] for name in names} for row in rows] for metric, rows in found.tables.items()
        }
        report = {"by": found.by, "metrics": metrics, "missing": found.missing, "unreadable": events.unreadable}
        print(msgspec.json.encode(report | {"notes": found.notes, "order": found.order, "page": page}).decode())
    else:
        _show(found, [*found.notes, *found.order, f"Tables and charts: {page}"])


def _show(found: Measurement, lines: Sequence[str]) -> None:
    from causalcast.lab.measure_page import figure, label_of  # noqa: PLC0415 - see `measure`

    console = stdout_console()
    table = Table("metric", "of")
    for heading in ("values", "mean", "median", "p99"):
        table.add_column(heading, justify="right")
    for metric, rows in found.tables.items():
        for position, row in enumerate(rows[:SHOWN_GROUPS]):
            title = "" if position else f"{metric.title}, {metric.unit}"
            numbers = (figure(row[name] * metric.scale) for name in ("mean", "median", "p99"))
            table.add_row(title, Text(printable(label_of(row, found.by))), figure(row["count"]), *numbers)
        if len(rows) > SHOWN_GROUPS:
            table.add_row("", f"and {len(rows) - SHOWN_GROUPS:,} more")
        table.add_section()
    console.print(table)
    for line in (*(f"Not measured: {why}" for why in found.missing.values()), *lines):
        console.print(Text(printable(line)), soft_wrap=True)
