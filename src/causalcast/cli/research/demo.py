"""`causalcast demo`: the five systems side by side, on real processes."""

from pathlib import Path
from typing import Annotated, Final

import typer

from causalcast.cli.common.console import stdout_console
from causalcast.cli.common.errors import EXIT_FAILED, CommandError
from causalcast.cli.research.folders import local_only
from causalcast.spark.errors import AuditError
from causalcast.support.extras import require

OUT: Final = Path("build/demo")


def demo(
    out: Annotated[
        Path, typer.Option(metavar="DIR", callback=local_only, help="Where to write the traces, reports and demo.html.")
    ] = OUT,
) -> None:
    """Run one conversation on TCB, PC-broadcast, CPTCast, VCube-PS, LoCaMu and a control without order.

    Five processes talk over TCP on this machine, with slow links between them. Spark then audits and measures all six
    runs, and simulates the five systems among 100 members. It takes about a minute. Exit status: 0 the five pass and
    the control fails, 1 they do not, 2 a run could not finish, 3 Spark cannot run here.

    Examples:

    - `causalcast demo`
    """
    require("the demonstration", "audit", "pyspark", "pyarrow", "numpy", "pandas", "jinja2")
    from causalcast.demo.run import demonstrate  # noqa: PLC0415
    from causalcast.demo.workload import TalkPlan  # noqa: PLC0415

    try:
        is_as_expected = demonstrate(out, TalkPlan(), stdout_console())
    except AuditError as error:
        raise CommandError(str(error), error.exit_code) from error
    if not is_as_expected:
        raise typer.Exit(EXIT_FAILED)
