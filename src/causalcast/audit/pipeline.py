"""The audit from end to end: sources in, `AuditResult` and the output folder out."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit import state
from causalcast.audit.carried.check import Carried, add_carried, check_carried
from causalcast.audit.checks.violations import PROPERTY
from causalcast.audit.engine.base import Engine, EngineName, LocalEngine
from causalcast.audit.engine.progress import step
from causalcast.audit.engine.session import is_connect, spark_session
from causalcast.audit.errors import AuditError, FolderNotShared, InputUnusable
from causalcast.audit.findings import notes
from causalcast.audit.findings.coverage import PROPERTIES, absent_logs
from causalcast.audit.findings.file import FindingsFile
from causalcast.audit.findings.outputs import ENTITLEMENTS, FINDINGS, write_outputs, write_table
from causalcast.audit.intake import Intake, Translation, read_connected, read_files, read_tables
from causalcast.audit.logs.further import check_names, judge_further
from causalcast.audit.mapping.file import LogMapping, MappingSource, load_mapping
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.intake import read_logs, read_rows
from causalcast.audit.mapping.offer import MOST_RECORDS, add_offer, offer_for, offer_for_rows
from causalcast.audit.reading import reader
from causalcast.audit.reading.quarantine import BadRows, name_notes, parser_notes, time_notes, void_notes
from causalcast.audit.reading.sources import Inputs, find_inputs, refuse_changed
from causalcast.audit.reading.storage import by_connector, connectors, is_remote, output_folder, unseen_by_executors
from causalcast.audit.result import NOT_ASKED
from causalcast.audit.rules import Rules, Wildcards
from causalcast.audit.stages import judge
from causalcast.model.properties import ACROSS_TOPICS, NAMED, is_further

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from pyspark.sql import DataFrame, SparkSession

    from causalcast.audit.result import AuditResult

STATE: Final = ".state"
"""The folder in the output folder that keeps the parsed rows for a later run."""

Traces: TypeAlias = Any
"""A path or URI, or several; rows, as mappings or `TraceEvent`s; a table of Arrow, pandas, Polars or Spark."""


def run_audit(  # noqa: PLR0913 - the options of the command
    sources: Traces,
    *,
    out: str | Path | None = None,
    report: bool = False,
    engine: EngineName = "spark",
    master: str | None = None,
    crashed: Collection[str] = (),
    processes: int | Collection[str] | None = None,
    properties: Collection[str] | None = None,
    gaps: bool = False,
    members_throughout: bool = False,
    grace: float | None = None,
    across_topics: bool | None = None,
    wildcards: Wildcards = "auto",
    mapping: MappingSource | None = None,
    progress: Callable[[str], None] | None = None,
) -> AuditResult:
    """Audit traces, as `causalcast audit` does.

    Args:
        sources: trace files and folders, as paths or URIs; or rows, as mappings or `TraceEvent`s; or a table of
            Arrow, pandas, Polars or Spark.
        out: a folder or URI for `audit.json`, the Parquet files, and the parsed rows that a later run reuses.
        report: whether `out` gets `report.html` too.
        engine: `spark` uses the session that runs in this process, or starts one; `local` needs no Java.
        master: the master URL of a session that has to be started, or the `sc://` URL of a Connect server;
            `None` is that of `spark-submit`, or else Spark's local mode.
        crashed: processes whose obligations end with their logs.
        processes: the names or the number of the processes that must have a log.
        properties: the properties that count, of `P1` to `P6`; by default all. Faults of the logs always count.
            `fifo`, `total-order` and `module:function` add further ones.
        gaps: whether imported logs with clocks hold only some of their events.
        members_throughout: whether each process was a member, and a subscriber of its topics, from start to end.
        grace: for logs with one clock, in seconds: a process is owed what was broadcast at least so long after it came
            and before it left.
        across_topics: whether causal order must hold between topics too.
        wildcards: the syntax of subscriptions to patterns: `nats`, `mqtt`, `amqp`, `glob`, `none`, or `auto` for the
            first of these that a subscription has the form of.
        mapping: for logs in their own shape, the path of a mapping file, or its tables as a dictionary. Its options
            count where these arguments say nothing.
        progress: called with a short sentence at the start of each step, and from another thread while it lasts.

    Raises:
        InputUnusable: the input cannot be read, or there is nothing to judge.
        EnvironmentUnusable: Spark cannot run here.
        AuditError: the base of both; also where the output cannot be written.
    """
    if engine not in ("spark", "local"):
        raise InputUnusable(f"there is no engine {engine!r}: choose spark or local")
    if engine == "local" and master is not None:
        raise InputUnusable(f"the local engine has no master: leave out {master}, or choose the engine spark")
    rules = Rules(members_throughout, grace, across_topics, wildcards)
    audit = replace(_Audit.of(sources, crashed, processes, properties, rules, mapping), gaps=gaps)
    with named_errors(out), contextlib.ExitStack() as stack:
        # Mistakes in paths show before Spark's start; a URI may need Spark's connectors.
        remote = engine == "spark" and any(map(is_remote, (*audit.names, out or "")))
        session = stack.enter_context(_session(master, progress)) if remote else None
        stack.enter_context(audit.offering(out))
        audit = audit.listed(out)
        folder = None if out is None else stack.enter_context(output_folder(out))
        kept = stack.enter_context(_state_in(None if out is None or is_remote(out) else folder))
        if engine == "spark" and is_frame(audit.table):
            session = audit.table.sparkSession
        elif engine == "spark" and session is None:
            session = stack.enter_context(_session(master, progress))
        runner = LocalEngine(progress) if session is None else stack.enter_context(_spark(session, kept, progress))
        result = audit.run(runner, kept, folder)
        if folder is not None:
            if report:
                from causalcast.audit.report import write_report  # noqa: PLC0415 - slow to import

                write_report(result, folder / "report.html")
            write_outputs(result, folder)
    return result


@dataclass(frozen=True, slots=True)
class SessionAudit:
    """The result of `audit_in_session`."""

    result: AuditResult
    findings: DataFrame
    """All findings, in the columns of `findings.parquet`; `result.findings` is a sample of them."""


def audit_in_session(  # noqa: PLR0913 - the options of the command
    session: SparkSession,
    sources: Traces,
    *,
    crashed: Collection[str] = (),
    processes: int | Collection[str] | None = None,
    properties: Collection[str] | None = None,
    members_throughout: bool = False,
    grace: float | None = None,
    across_topics: bool | None = None,
    wildcards: Wildcards = "auto",
    mapping: MappingSource | None = None,
    progress: Callable[[str], None] | None = None,
) -> SessionAudit:
    """Audit paths or a DataFrame in a session, classic or Connect, which keeps its settings and goes on afterwards.

    The other arguments and the errors are those of `run_audit`.
    """
    from causalcast.audit.engine.spark import as_frame  # noqa: PLC0415 - the local engine needs no PySpark

    rules = Rules(members_throughout, grace, across_topics, wildcards)
    audit = _Audit.of(sources, crashed, processes, properties, rules, mapping)
    with named_errors(None), tempfile.TemporaryDirectory() as folder, _connectors_of(session), audit.offering(None):
        audit = audit.listed(None)
        with _spark(session, None, progress) as engine:
            result = audit.run(engine, None, Path(folder))
        return SessionAudit(result, as_frame(session, pq.read_table(Path(folder, FINDINGS))))


@contextlib.contextmanager
def named_errors(out: str | Path | None) -> Iterator[None]:
    """Turn an error of the operating system into one line that names its file, or else `out`."""
    try:
        yield
    except OSError as error:
        where = error.filename or out or tempfile.gettempdir()
        raise AuditError(f"{where}: {os.strerror(error.errno) if error.errno else error}") from error


@contextlib.contextmanager
def _state_in(out: Path | None) -> Iterator[Path | None]:
    if out is None:
        yield None
        return
    with state.locked(out / STATE, f"{out}: another audit is writing there; wait for it, or name another --out"):
        yield out.resolve() / STATE


@contextlib.contextmanager
def _session(master: str | None, say: Callable[[str], None] | None) -> Iterator[SparkSession]:
    with contextlib.ExitStack() as stack:
        with step(say, "Starting Spark"):
            session = stack.enter_context(spark_session(master))
        with _connectors_of(session):
            yield session


def _connectors_of(session: SparkSession) -> contextlib.AbstractContextManager[None]:
    if is_connect(session):  # its Java is out of reach
        return contextlib.nullcontext()
    from causalcast.audit.reading.hadoop import connector  # noqa: PLC0415 - the local engine needs no PySpark

    return connectors(partial(connector, session))


@contextlib.contextmanager
def _spark(session: SparkSession, kept: Path | None, say: Callable[[str], None] | None) -> Iterator[Engine]:
    from causalcast.audit.engine.spark import running  # noqa: PLC0415 - the local engine needs no PySpark

    with state.scratch(kept) if kept else contextlib.nullcontext() as folder, running(session, folder, say) as engine:
        yield engine


@dataclass(frozen=True, slots=True)
class _Audit:
    """The subject of one run: files in `inputs`, or else a `table`, and the user's word on processes and properties."""

    names: tuple[str, ...]
    table: Any
    crashed: frozenset[str]
    processes: int | frozenset[str] | None
    unwanted: frozenset[str]
    further: frozenset[str]
    rules: Rules
    mapping: LogMapping | None
    gaps: bool = False
    inputs: Inputs = Inputs(())  # noqa: RUF009 - immutable

    @classmethod
    def of(
        cls,
        sources: Traces,
        crashed: Collection[str],
        processes: int | Collection[str] | None,
        properties: Collection[str] | None,
        rules: Rules,
        mapped: MappingSource | None,
    ) -> _Audit:
        if (mapping := None if mapped is None else load_mapping(mapped)) is not None:
            said = mapping.options
            crashed, rules = crashed or said.crashed, said.rules(rules)
            processes = said.processes if processes is None else processes
            properties = said.properties if properties is None else properties
        wanted = _names(PROPERTIES if properties is None else properties)
        if rules.across_topics or ACROSS_TOPICS in wanted:
            wanted, rules = wanted - {ACROSS_TOPICS} | {"P3"}, replace(rules, across_topics=True)
        further = frozenset(filter(is_further, wanted))
        check_names(further)
        if unknown := sorted(wanted.difference(PROPERTIES, further)):
            choices = ", ".join((*PROPERTIES, *NAMED, "module:function"))
            raise InputUnusable(f"the audit has no property {unknown[0]!r}: choose among {choices}")
        expected = processes if processes is None or isinstance(processes, int) else _names(processes)
        asked = (_names(crashed), expected, frozenset(PROPERTIES) - wanted, further, rules, mapping)
        if is_frame(sources):
            return cls(("DataFrame",), sources, *asked)
        if type(sources).__name__ == "LazyFrame":
            sources = sources.collect()
        if isinstance(sources, dict) and "event" in sources:
            raise InputUnusable("the trace is one dict: give a list of rows, or pyarrow.table(columns)")
        if hasattr(sources, "__arrow_c_stream__"):
            try:
                return cls(("table",), pa.table(sources), *asked)
            except pa.ArrowException:  # a column of pandas with unlike values, as tags are
                sources = sources.astype(object).where(sources.notna(), None).to_dict("records")
        given = [sources] if isinstance(sources, str | os.PathLike) else list(sources)
        if not all(isinstance(each, str | os.PathLike) for each in given):
            return cls(("rows",), given, *asked)
        return cls(tuple(os.fspath(each) for each in given), None, *asked)

    def listed(self, out: str | Path | None) -> _Audit:
        """Return the audit with the files of its sources."""
        if self.table is not None:
            return self
        find = find_inputs if self.mapping is None else partial(find_logs, self.mapping)
        inputs = find(self.names, without=out)
        large = inputs.size > reader.SPAN_BYTES  # reading it all, only to refuse every row, would take long
        if self.mapping is None and large and not (inputs.recognised or inputs.imports) and offer_for(self.names, out):
            raise InputUnusable(f"{notes.listed(self.names)}: no file begins with the fields process, seq and event")
        return replace(self, inputs=inputs)

    @contextlib.contextmanager
    def offering(self, out: str | Path | None) -> Iterator[None]:
        """Add a mapping to the refusal of logs that are no trace."""
        try:
            yield
        except InputUnusable as error:
            if self.mapping is None:
                rows = _collected(self.table.limit(MOST_RECORDS)) if is_frame(self.table) else self.table
                add_offer(error, offer_for(self.names, out) if rows is None else offer_for_rows(rows))
            raise

    def run(self, engine: Engine, kept: Path | None, out: Path | None) -> AuditResult:
        """Judge; write all findings to `out`. `kept` is the state folder."""
        try:
            with self._reach(engine):
                return self._judge(self._read(engine, kept), out)
        except FolderNotShared as error:
            if engine.say is not None:
                engine.say(f"Going on without a shared folder, since {error}")
            engine.folder = None
            with self._reach(engine):
                return self._judge(self._read(engine, None), out)

    def _reach(self, engine: Engine) -> contextlib.AbstractContextManager[None]:
        """Leave the reading to the driver where executors lack its files, as those of a Connect server mostly do."""
        paths = [*((file.path, file.size) for file in self.inputs.files), *((path, 0) for path in self.inputs.imports)]
        if engine.shared or not (here := [(path, size) for path, size in paths if not is_remote(path)]):
            return contextlib.nullcontext()
        from causalcast.audit.reading.spark_rows import unseen  # noqa: PLC0415 - the local engine needs no PySpark

        if not (lacking := engine.run("Looking for the files on the executors", unseen, [here]).results):
            return contextlib.nullcontext()
        if engine.say is not None:
            engine.say(f"Reading here and sending the rows, since the executors do not see {lacking[0]}")
        return unseen_by_executors()

    def _read(self, engine: Engine, kept: Path | None) -> Intake:
        table = self.table
        if self.mapping is not None and table is None:
            return read_logs(engine, self.mapping, self.inputs.files)
        if any(by_connector(file.path) for file in self.inputs.files):
            return read_connected(engine, self.inputs.files)
        if table is None:
            return read_files(engine, self.inputs.files, kept)
        read = read_tables if self.mapping is None else partial(read_rows, self.mapping)
        if not is_frame(table):
            return read(engine, [table], self.names[0])
        if isinstance(engine, LocalEngine):
            return read(engine, [_collected(table)], self.names[0])
        partitions = table.sparkSession.conf.get("spark.sql.shuffle.partitions") or ""
        return read(engine, table, self.names[0], int(partitions) if partitions.isdecimal() else 0)

    def _add_further(self, carried: Carried, crashed: frozenset[str], translation: Translation) -> None:
        """Add the findings of properties beside P1 to P6 to the others that have no rows."""
        found, number = judge_further(self.further, (translation.tables or self._tables)(), crashed)
        carried.findings += translation.named(found)
        carried.counts += Counter(property=number)
        carried.notes.append(f"Also judged: {', '.join(sorted(self.further))}.")

    def _tables(self) -> Iterator[pa.Table]:
        table, name = _collected(self.table) if is_frame(self.table) else self.table, self.names[0]
        if table is None:
            yield from (batch.table for batch in reader.read(s for f in self.inputs.files for s in reader.cut(f)))
        else:
            yield (reader.from_arrow if isinstance(table, pa.Table) else reader.from_rows)(table, name).table

    def _judge(self, intake: Intake, out: Path | None) -> AuditResult:
        engine, where = intake.engine, notes.listed(self.names)
        translation, grouped = intake.translation, self.mapping is not None
        check_names(self.further, sum(facts.rows for _, facts in intake.facts))
        on_driver = any(map(by_connector, self.inputs.imports))
        carried = check_carried(LocalEngine(engine.say) if on_driver else engine, self.inputs.imports, gaps=self.gaps)
        judged = judge(intake.rows, engine, crashed=self.crashed, doubtful=intake.doubtful, rules=self.rules)
        judged, dropped = judged.without(self.unwanted)
        if not (judged.logs or carried.events or carried.counts):
            raise InputUnusable(f"{where}: {_nothing_usable(intake.bad)}")
        known, coverage = judged.known, judged.coverage
        logged = judged.logs.keys() | carried.events.keys()
        peers = {peer for _, facts in intake.facts for peer in facts.peers}
        absent = list(absent_logs(logged, known.absent, peers, coverage.gone | self.crashed, self.processes))
        named = (peers | coverage.gone | {f.process for f in absent if f.process is not None}) - logged
        judged = replace(judged, known=replace(known, absent=tuple(sorted(named.union(known.absent)))))
        unread = self.inputs.not_judged({path for path, facts in intake.facts if grouped or facts.rows or facts.bad})
        found = [*notes.bad_row_findings(intake.bad), *notes.unread_findings(unread)]
        found += intake.located([*known.findings, *absent])
        found += (wanted := [each for each in translation.findings if PROPERTY[each.kind] not in self.unwanted])
        dropped += len(translation.findings) - len(wanted)
        if self.further:
            self._add_further(carried, coverage.gone | self.crashed, translation)
        refuse_changed(self.inputs)
        number = len(found) + sum(len(part) for replay in judged.faulty for part in replay.violations)
        if not (number or carried.events or carried.counts):
            coverage.refuse_empty(where)
            if not self.further:
                coverage.refuse_unjudged(where, set(PROPERTIES) - self.unwanted)
        with (
            step(engine.say if number else None, f"Collecting the findings ({number:,})"),
            FindingsFile(out / FINDINGS, translation.named_table) if out else contextlib.nullcontext() as file,
        ):
            result = judged.result(judged.collect(found, file, grouped=grouped), intake.bad, self.crashed, self.names)
            result = replace(result, findings=tuple(translation.named(result.findings)), grouped=grouped)
            if file is not None:
                file.add_plain(carried.findings)
        if out is not None:
            write_table(judged.entitlements, out / ENTITLEMENTS)
        not_judged = coverage.not_judged()
        if carried.events and not (coverage.broadcasts or coverage.deliveries):
            not_judged = dict.fromkeys(PROPERTIES, "no broadcasts, so the verdict is on the clocks and causes alone")
        not_judged = dict(sorted((not_judged | dict.fromkeys(self.unwanted, NOT_ASKED)).items()))
        said = [*notes.not_judged_notes(not_judged), *notes.unread_notes(unread), *time_notes(intake.facts)]
        said += [*parser_notes(intake.facts), *translation.notes, *name_notes(logged | set(judged.known.absent))]
        said += void_notes(intake.facts)
        said += [f"Findings of properties that were not asked for, and do not count: {dropped}."] if dropped else []
        return add_carried(replace(result, notes=(*result.notes, *said), not_judged=not_judged), carried)


def _names(given: Iterable[object]) -> frozenset[str]:
    return frozenset([given] if isinstance(given, str) else map(str, given))


def is_frame(sources: Traces) -> bool:
    """Whether the sources are a DataFrame of Spark."""
    return type(sources).__module__.startswith("pyspark.sql.")


def _collected(frame: DataFrame) -> pa.Table:
    from causalcast.audit.engine.spark import as_table  # noqa: PLC0415 - the local engine needs no PySpark

    return as_table(frame)


def _nothing_usable(bad: BadRows) -> str:
    if bad.count == 0:
        return "no rows"
    first = bad.rows[0]
    at = notes.place_of_row(first.file, first.line)
    foreign = "" if bad.processes else " (logs of ShiViz, GoVector and TLA+, and spans, need causalcast import first)"
    return f"none of {bad.count} rows can be used; the first: {at}: {first.reason}{foreign}"
