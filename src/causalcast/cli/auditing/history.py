"""`causalcast history`: judge what clients wrote and read."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec
import typer
from rich.console import Console

from causalcast.audit.histories.result import HistoryResult
from causalcast.cli.common.console import forget_stdout, stderr_console, stdout_console
from causalcast.cli.common.errors import EXIT_UNDECIDED, CommandError
from causalcast.support.extras import require

EXIT_VIOLATED: Final = 1
FINDINGS_SHOWN: Final = 3


class HistoryFormat(StrEnum):
    """The formats of histories."""

    jepsen_edn = "jepsen-edn"
    jepsen_json = "jepsen-json"
    jepsen_log = "jepsen-log"
    awdit = "awdit"


def history(
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", help="Histories, each checked separately.")],
    form: Annotated[
        HistoryFormat | None,
        typer.Option(
            "--format", help="By default the file extension decides: .edn, .json, .log (Jepsen), .txt (AWDIT, Jepsen)."
        ),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print only one JSON object for each history.")] = False,
    master: Annotated[
        str | None, typer.Option(metavar="URL", help="A Spark master for large histories, instead of this machine.")
    ] = None,
    model: Annotated[
        Literal["causal-convergence", "causal-memory", "reliable-broadcast"] | None,
        typer.Option(
            help="What the system guarantees. Default: causal-convergence; for broadcasts reliable-broadcast."
        ),
    ] = None,
    initial: Annotated[
        str | None, typer.Option(metavar="VALUE", help="What every key holds at the start; nil for nothing.")
    ] = None,
) -> None:
    """Check client histories for the four session guarantees and causal consistency, or for reliable broadcast.

    Exit status: 0 every guarantee holds, 1 at least one is violated, 2 the input cannot be used or leaves the verdict
    undecided (values that are not unique or that nobody wrote, operations that cannot be read), 3 Spark is needed
    and cannot run.
    With several histories, a violation (1) takes precedence over an undecided verdict (2).

    Examples:

    - `causalcast history store/latest/history.edn`

    - `causalcast history jepsen.log --model causal-memory --initial 0`

    - `causalcast history run.json --json | jq .guarantees`
    """
    require("judging histories", "audit-local", "numpy", "pyarrow")
    from causalcast.audit.errors import AuditError  # noqa: PLC0415 - the other commands work without NumPy
    from causalcast.audit.histories.judge import check_history  # noqa: PLC0415
    from causalcast.cli.auditing.audit import showing_progress  # noqa: PLC0415

    results = []
    try:
        with showing_progress(stderr_console()) as progress:
            for path in files:
                chosen = None if form is None else str(form)
                results.append(
                    check_history(path, form=chosen, model=model, initial=initial, master=master, progress=progress)
                )
    except AuditError as error:
        raise CommandError(str(error), error.exit_code) from error
    try:
        for result in results:
            if json:
                print(msgspec.json.encode(to_json(result)).decode(), flush=True)
            else:
                _print(result, stdout_console())
    except BrokenPipeError:
        forget_stdout()
    verdicts = {result.verdict for result in results}
    raise typer.Exit(EXIT_VIOLATED if "fail" in verdicts else EXIT_UNDECIDED if "undecided" in verdicts else 0)


def to_json(result: HistoryResult) -> dict[str, Any]:
    """Return the object that `--json` prints; its fields are in the docstring of `audit.histories`."""
    value: dict[str, Any] = msgspec.to_builtins(result)
    return value


def _print(result: HistoryResult, console: Console) -> None:
    from rich.table import Table  # noqa: PLC0415 - only for people
    from rich.text import Text  # noqa: PLC0415

    def line(text: str = "") -> None:
        console.print(text, markup=False, highlight=False, soft_wrap=True)

    said = {"pass": "every guarantee holds", "fail": "violated", "undecided": "undecided"}[result.verdict]
    line(f"{result.source} ({result.model}, {result.consistency}): {said}")
    counted = f"{result.writes} writes, {result.reads} reads"
    line(f"{result.transactions} transactions of {result.sessions} sessions, {counted}")
    table = Table()
    for heading in ("guarantee", "judgement", "violations"):
        table.add_column(heading)
    for name, judgement in result.guarantees.items():
        table.add_row(name, Text(judgement), str(result.counts.get(name, 0) or ""))
    console.print(table)
    for finding in result.findings[:FINDINGS_SHOWN]:
        line(f"{finding.kind} ({finding.property}): {finding.detail}")
        for step in finding.witness:
            line(f"    {step}")
    if len(result.findings) > FINDINGS_SHOWN:
        line(f"{len(result.findings) - FINDINGS_SHOWN} more findings: repeat with --json")
    for item in result.unjudged:
        line(f"Not judged: {item.number} {item.kind}: {item.detail}")
    for note in result.notes:
        line(f"Note: {note}")
