"""The audit from end to end: traces in, `AuditResult` out. The command line and the demo call `run_audit`."""

from __future__ import annotations

import contextlib
import re
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from causalcast.audit import files, stages, state
from causalcast.audit.carried.check import add_carried, check_carried, find_carried
from causalcast.audit.causality.clock import build_clock
from causalcast.audit.engine.depot import Depot
from causalcast.audit.engine.session import spark_session
from causalcast.audit.errors import AuditError, BoxDamaged, FolderNotShared, InputUnusable
from causalcast.audit.findings.judged import Judged
from causalcast.audit.findings.notes import bad_row_findings, unfinished_findings
from causalcast.audit.findings.outputs import FINDINGS, write_outputs
from causalcast.audit.intake import Intake

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from pyspark.sql import DataFrame

    from causalcast.audit.logs.digests import LogIndex
    from causalcast.audit.result import AuditResult

STATE: Final = ".state"
"""The folder in the output folder that keeps what a later run need not do again."""


def run_audit(
    sources: Sequence[str | Path],
    *,
    out: Path | None = None,
    master: str | None = None,
    crashed: Sequence[str] = (),
    progress: Callable[[str], None] | None = None,
) -> AuditResult:
    """Audit the traces in `sources`.

    Args:
        sources: trace files and folders.
        out: a folder for `audit.json` and the Parquet files with all findings, quarantined rows and processes, and for
            what a later run with the same folder need not do again; it is not searched for traces.
        master: a Spark master URL; `None` is local mode.
        crashed: processes whose obligations end with their logs.
        progress: called with a short sentence at the start of each stage.

    Raises:
        InputUnusable: there is nothing to judge.
        EnvironmentUnusable: Spark cannot run here.
    """
    # PySpark is imported where it is needed: the command line must start without it.
    from causalcast.audit import ingest  # noqa: PLC0415

    say = progress or (lambda _: None)
    carried = find_carried(sources)
    inputs = ingest.find_inputs(carried.traces, without=out) if carried.traces or not carried else None
    named = tuple(str(source) for source in sources)
    with contextlib.ExitStack() as stack:
        if out is None:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="causalcast-audit-")))
        else:
            out.mkdir(parents=True, exist_ok=True)
            folder = out / STATE
        kept = stack.enter_context(state.State(folder.resolve()))
        say("Starting Spark")
        session = stack.enter_context(spark_session(master))
        local = (session.sparkContext.master or "").startswith("local")
        result = None
        if inputs is not None:

            def run(depot: Depot) -> AuditResult:
                intake = Intake(session, depot, kept, inputs, named, say)
                return _Audit(intake, frozenset(crashed), out).run()

            # The executors of a cluster may see the output folder or not: that shows when they use it.
            try:
                result = run(Depot(str(kept.folder) if local or out is not None else None))
            except FolderNotShared as error:
                say(f"Reading everything through Spark, since executors do not share {error}")
                result = run(Depot(None))
        if carried:
            say("Checking the clocks that the traces carry")
            with _named_errors(None):
                found = check_carried(session, carried)
            result = add_carried(result, found, named)
        assert result is not None
        if out is not None:
            write_outputs(result, out)
    return result


@contextlib.contextmanager
def _named_errors(folder: str | None) -> Iterator[None]:
    """Say what Spark's errors say while it runs: they are mute once it has ended."""
    from pyspark.errors import PythonException  # noqa: PLC0415

    from causalcast.audit import ingest  # noqa: PLC0415

    try:
        yield
    except PythonException as error:
        text = str(error)
        for kind in (InputUnusable, FolderNotShared, BoxDamaged):
            if said := files.raised(text, kind):
                raise kind(said) from error
        said = files.said(text)
        if found := re.match(r"OSError: \[Errno \d+\] (.*)", said):
            raise AuditError(f"{folder}: {found[1]}") from error
        raise RuntimeError(said) from error
    except ingest.UNREADABLE as error:
        raise InputUnusable(f"the traces cannot be read: {ingest.first_line(error)}") from error


class _Audit:
    """One run: its stages in order."""

    def __init__(self, intake: Intake, crashed: frozenset[str], out: Path | None) -> None:
        self.intake = intake
        self.depot = intake.depot
        self.kept = intake.kept
        self.crashed = crashed
        self.out = out
        self.say = intake.say

    def run(self) -> AuditResult:
        with _named_errors(self.depot.folder):
            self.intake.read()
            digests = self.intake.digest()
            try:
                logs = self.intake.collect(digests)
                return self._judge_all(logs, digests)
            finally:
                digests.unpersist()

    def _judge_all(self, logs: dict[str, LogIndex], bodies: DataFrame) -> AuditResult:
        bad = self.intake.quarantine()
        if not logs:
            raise InputUnusable(self.intake.nothing_usable(bad))
        self.say(f"Ordering the messages of {len(logs)} processes")
        known = build_clock(list(logs.values()), self.crashed, self.intake.doubtful(bad, logs))
        self.say("Replaying every process")
        stage = stages.replay_batches(self.depot, self.depot.put(known.clock))
        rows = bodies.select("body").mapInArrow(stage, "result binary").collect()
        judged = Judged.of(logs, known, (self.depot.get(bytes(row["result"])) for row in rows))
        found = (
            *bad_row_findings(bad),
            *unfinished_findings(self.intake.inputs),
            *self.intake.located(known.findings),
        )
        collection = judged.collect(found, self.out / FINDINGS if self.out is not None else None)
        files.refuse_changed(self.intake.inputs.sizes)
        if self.intake.shared:
            self.kept.commit(last=True)
        self.say("Writing the findings")
        return judged.result(collection, bad, self.crashed, self.intake.sources)
