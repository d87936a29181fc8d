"""The entry points of the audit: `run_audit` and `audit_in_session`.

Both check their arguments, list the files and find a Spark session. The mapping then decides what runs: `queues.run`
for a queue, or `broadcast` for a trace and for the logs of a broadcast.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.broadcasts import state
from causalcast.audit.broadcasts.findings import notes
from causalcast.audit.broadcasts.findings.coverage import PROPERTIES
from causalcast.audit.broadcasts.findings.file import SCHEMA
from causalcast.audit.broadcasts.findings.outputs import FINDINGS, write_outputs
from causalcast.audit.broadcasts.logs.further import check_names
from causalcast.audit.engine.base import EngineName, LocalEngine, StageEngine
from causalcast.audit.engine.frames import is_frame
from causalcast.audit.errors import AuditError, InputUnusable
from causalcast.audit.kafka import KafkaTopic
from causalcast.audit.mapping.file import LogMapping, MappingSource, load_mapping
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.guess.offer import (
    GUESS,
    add_offer,
    fitted_to_spans,
    guess_for,
    guess_for_rows,
)
from causalcast.audit.mapping.guess.proposal import MappingGuess
from causalcast.audit.mapping.guess.sample import MOST_RECORDS
from causalcast.audit.reading import reader
from causalcast.audit.reading.sources import Inputs, find_inputs
from causalcast.audit.reading.storage import connectors_of, is_remote, output_folder
from causalcast.audit.result import AuditResult
from causalcast.audit.rules import AuditRules, Wildcards
from causalcast.model.properties import ACROSS_TOPICS, NAMED, is_further
from causalcast.spark.progress import step
from causalcast.spark.session import spark_session

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

    from causalcast.audit.broadcasts.broadcast import BroadcastAudit
    from causalcast.audit.queues.run import QueueAudit

STATE: Final = ".state"
"""The directory in the output directory that keeps the parsed rows for a later run."""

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
    topic: str | None = None,
    group: str | None = None,
    kafka_options: Mapping[str, str] | None = None,
    progress: Callable[[str], None] | None = None,
    on_guess: Callable[[str], None] | None = None,
    message_id: str | None = None,
) -> AuditResult:
    """Audit traces, as `causalcast audit` does.

    Args:
        sources: trace files and directories, as paths or URIs; or rows, as mappings or `TraceEvent`s; or a table of
            Arrow, pandas, Polars or Spark.
        out: a directory or URI for `audit.json`, the Parquet files, and the parsed rows that a later run reuses.
        report: whether `out` gets `report.html` too.
        engine: `spark` uses the session that runs in this process, or starts one; `local` needs no Java.
        master: the master URL of a session that has to be started, or the `sc://` URL of a Connect server;
            `None` is that of `spark-submit`, or else Spark's local mode.
        crashed: processes whose obligations end with their logs.
        processes: the names or the number of the processes that must have a log.
        properties: the properties that count, of `P1` to `P6`; by default all. Faults of the logs always count.
            `fifo`, `total-order` and `module:function` add further ones.
        gaps: whether imported logs with clocks have only some of their events.
        members_throughout: whether each process was a member, and a subscriber of its topics, from start to end.
        grace: for logs with one clock, in seconds: a process must deliver what was broadcast at least so long after it
            came and before it left. For a queue: the time within which a message must be handled.
        across_topics: whether causal order must hold between topics too.
        wildcards: the syntax of subscriptions to patterns: `nats`, `mqtt`, `amqp`, `glob`, `none`, or `auto` for the
            first of these that a subscription has the form of.
        mapping: for logs in their own shape, the path of a mapping file, the name of a preset, or the tables of a
            mapping as a dictionary. Its options count where these arguments say nothing. `guess` audits by the mapping
            that is guessed from the logs.
        topic: for a queue, `kafka://HOST:PORT/TOPIC`: its records are what was published.
        group: the consumer group of `topic` that is audited. Its committed offsets tell skipped from waiting.
        kafka_options: further settings of the client librdkafka. Those of a login may also be in Java's dialect.
        progress: called with a short sentence at the start of each step, and from another thread while it lasts.
        on_guess: called with the text of the guessed mapping, before the audit by that mapping begins.
        message_id: for the guess, the id of one message. The mapping is then made from the lines that have it.

    Raises:
        InputUnusable: the input cannot be read, or there is nothing to judge.
        EnvironmentUnusable: Spark cannot run here.
        AuditError: the base of both; also where the output cannot be written.
    """
    if engine not in ("spark", "local"):
        raise InputUnusable(f"there is no engine {engine!r}: choose spark or local")
    if engine == "local" and master is not None:
        raise InputUnusable(f"the local engine has no master: leave out {master}, or choose the engine spark")
    rules = AuditRules(members_throughout, grace, across_topics, wildcards)
    sources, mapping = _guessed(sources, mapping, out, on_guess, message_id)
    audit = replace(_Audit.of(sources, crashed, processes, properties, rules, mapping), gaps=gaps)
    record = _record(audit.mapping, topic, group, kafka_options)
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
        if (queue := audit.of_queue(progress, record)) is not None:
            return queue.run(session, folder, report=report)
        runner = LocalEngine(progress) if session is None else stack.enter_context(_spark(session, kept, progress))
        result = audit.of_broadcast().run(runner, kept, folder)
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
    groups: DataFrame | None = None
    """For a queue, the rows of `groups.parquet`: what became of the messages of each group and topic."""
    lag: DataFrame | None = None
    """For a queue, the rows of `lag.parquet`."""
    excused: DataFrame | None = None
    """For a queue, the rows of `excused.parquet`: missing messages that are no findings."""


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
    topic: str | None = None,
    group: str | None = None,
    kafka_options: Mapping[str, str] | None = None,
    progress: Callable[[str], None] | None = None,
    on_guess: Callable[[str], None] | None = None,
    message_id: str | None = None,
) -> SessionAudit:
    """Audit paths or a DataFrame in a session, classic or Connect, which keeps its settings and stays usable.

    The other arguments and the errors are those of `run_audit`.

    On a cluster, plan the memory as follows:

    - For a queue, give `spark.executor.memoryOverhead` 1 GiB for each core. If an executor is lost, run the audit
      again.
    - For a broadcast, one process's log must fit into an executor's memory, and the driver holds 4 bytes for each
      message and sender. Choose an `--out` that all executors share.
    - If the executors cannot read a local input file, the driver holds all rows in memory. For large inputs, pass a URI
      or a DataFrame.

    To use the Hadoop connectors of a Connect server, pass `spark.read.json(URI)` instead of the URI.
    """
    from causalcast.audit.engine.spark import as_frame, running  # noqa: PLC0415 - the local engine needs no PySpark

    rules = AuditRules(members_throughout, grace, across_topics, wildcards)
    with connectors_of(session):
        sources, mapping = _guessed(sources, mapping, None, on_guess, message_id)
    audit = _Audit.of(sources, crashed, processes, properties, rules, mapping)
    record = _record(audit.mapping, topic, group, kafka_options)
    with named_errors(None), tempfile.TemporaryDirectory() as folder, connectors_of(session), audit.offering(None):
        audit = audit.listed(None)
        if (queue := audit.of_queue(progress, record)) is not None:
            result, tables = queue.in_session(session)
            return SessionAudit(result, **tables)
        parts: list[DataFrame] = []
        with running(session, None, progress) as engine:
            result = audit.of_broadcast().run(
                engine, None, Path(folder), lambda rows: parts.append(engine.to_frame(iter, rows, SCHEMA))
            )
        findings = as_frame(session, pq.read_table(Path(folder, FINDINGS)))
        return SessionAudit(result, findings.union(parts[-1]) if parts else findings)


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
    """Yield the locked state directory within `out`, or `None` if there is no local output directory."""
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
        with connectors_of(session):
            yield session


@contextlib.contextmanager
def _spark(session: SparkSession, kept: Path | None, say: Callable[[str], None] | None) -> Iterator[StageEngine]:
    from causalcast.audit.engine.spark import running  # noqa: PLC0415 - the local engine needs no PySpark

    with state.scratch(kept) if kept else contextlib.nullcontext() as folder, running(session, folder, say) as engine:
        yield engine


@dataclass(frozen=True, slots=True)
class _Audit:
    """The checked arguments of one audit, from which a `QueueAudit` or a `BroadcastAudit` is made."""

    names: tuple[str, ...]
    table: Any
    crashed: frozenset[str]
    processes: int | frozenset[str] | None
    unwanted: frozenset[str]
    further: frozenset[str]
    rules: AuditRules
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
        rules: AuditRules,
        mapped: MappingSource | None,
    ) -> _Audit:
        """Merge the arguments with the options of the mapping, check both, and tell what kind of source was given."""
        if (mapping := None if mapped is None else load_mapping(mapped)) is not None:
            if mapping.promise is not None:
                refuse_options_of_a_broadcast(crashed, processes, properties, rules)
            said = mapping.options
            crashed = crashed or said.crashed
            rules = said.rules(rules)
            if said.window:
                mapping = mapping.with_grace(rules.grace)
            processes = said.processes if processes is None else processes
            properties = said.properties if properties is None else properties
            mapping = mapping.with_names(crashed, processes)
        wanted = _names(PROPERTIES if properties is None else properties)
        if rules.across_topics or ACROSS_TOPICS in wanted:
            wanted = wanted - {ACROSS_TOPICS} | {"P3"}
            rules = replace(rules, across_topics=True)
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
        if type(sources).__module__.startswith("polars.dataframe"):
            sources = sources.to_arrow()  # its stream has views of strings, which pyarrow 15 lacks
        if isinstance(sources, dict) and "event" in sources:
            raise InputUnusable("the trace is one dict: give a list of rows, or pyarrow.table(columns)")
        if hasattr(sources, "__arrow_c_stream__") or type(sources).__name__ == "DataFrame":  # pandas 1 has no stream
            try:
                return cls(("table",), pa.table(sources), *asked)
            except pa.ArrowException:  # a column of pandas with unlike values, as tags are
                sources = sources.astype(object).where(sources.notna(), None).to_dict("records")
        given = [sources] if isinstance(sources, str | os.PathLike) else list(sources)
        if not all(isinstance(each, str | os.PathLike) for each in given):
            return cls(("rows",), given, *asked)
        return cls(tuple(os.fspath(each) for each in given), None, *asked)

    def of_queue(self, say: Callable[[str], None] | None, record: tuple[KafkaTopic, str] | None) -> QueueAudit | None:
        """Return the audit of a queue, if the mapping is that of one."""
        if self.mapping is None or self.mapping.promise is None:
            return None
        from causalcast.audit.queues.run import QueueAudit  # noqa: PLC0415 - slow to import, and no broadcast needs it

        frame = self.table if is_frame(self.table) else None
        table = self.table if frame is None else None
        return QueueAudit(self.mapping, self.names, self.inputs, table, frame, self.rules.grace, say, record)

    def of_broadcast(self) -> BroadcastAudit:
        """Return the audit of a trace, or of the logs of a broadcast."""
        from causalcast.audit.broadcasts.broadcast import BroadcastAudit  # noqa: PLC0415 - slow to import, and no queue needs it

        return BroadcastAudit(**{each.name: getattr(self, each.name) for each in fields(self)})

    def listed(self, out: str | Path | None) -> _Audit:
        """Return a copy whose `inputs` has the files of the sources. The output directory `out` is left out."""
        if self.table is not None:
            return self
        find = find_inputs if self.mapping is None else partial(find_logs, self.mapping)
        inputs = find(self.names, without=out)
        is_large = inputs.size > reader.SPAN_BYTES  # reading it all, only to refuse every row, would take long
        seems_no_trace = self.mapping is None and not (inputs.recognised or inputs.imports)
        if is_large and seems_no_trace and self.offer(out, lists_groups=False):
            raise InputUnusable(f"{notes.listed(self.names)}: no file begins with the fields process, seq and event")
        return replace(self, inputs=inputs, mapping=self.mapping and fitted_to_spans(self.mapping, inputs.files))

    def guess(self, out: str | Path | None, known: str | None = None, *, lists_groups: bool = True) -> MappingGuess:
        """Guess a mapping, maybe from the `known` id of one message. Raises as `guess_for` does.

        A guess that `lists_groups` reads all lines of a queue's logs, and not only a sample.
        """
        rows = self.table.limit(MOST_RECORDS).toArrow() if is_frame(self.table) else self.table
        guess = guess_for(self.names, out, known) if rows is None else guess_for_rows(rows, known)
        with contextlib.suppress(InputUnusable):  # an audit by the guess reports this
            return self._with_groups(guess, rows, out) if lists_groups else guess
        return guess

    def _with_groups(self, guess: MappingGuess, rows: Any, out: str | Path | None) -> MappingGuess:
        """Return a guess that lists the consumer groups, if it has any. Of a DataFrame, `rows` are only the first."""
        mapping = guess.mapping(notes.listed(self.names))
        if mapping.promise is None or "group" not in mapping.fields:
            return guess
        from causalcast.audit.queues import seen_groups  # noqa: PLC0415 - slow to import, and no broadcast needs it

        if rows is None:
            files = find_logs(mapping, self.names, out).files
            return seen_groups.with_groups_of_files(guess, fitted_to_spans(mapping, files), files)
        if is_frame(self.table) and len(rows) >= MOST_RECORDS:
            return seen_groups.without_groups(guess)
        return seen_groups.with_groups_of_rows(guess, mapping, rows)

    def offer(self, out: str | Path | None, *, lists_groups: bool = True) -> str:
        """Return the text of a guessed mapping, or nothing."""
        try:
            return self.guess(out, lists_groups=lists_groups).text
        except InputUnusable:
            return ""

    @contextlib.contextmanager
    def offering(self, out: str | Path | None) -> Iterator[None]:
        """Add a guessed mapping to an `InputUnusable` that the block raises, if the user gave no mapping."""
        try:
            yield
        except InputUnusable as error:
            if self.mapping is None:
                add_offer(error, self.offer(out))
            raise


def _guessed(
    sources: Traces,
    mapping: MappingSource | None,
    out: str | Path | None,
    tell: Callable[[str], None] | None,
    known: str | None,
) -> tuple[Traces, MappingSource | None]:
    """Return the sources and the mapping; for the name `GUESS`, the guessed one. Raises as `MappingGuess.mapping`."""
    if not isinstance(mapping, str) or mapping != GUESS or os.path.isfile(mapping):
        if known is not None:
            raise InputUnusable(f'message_id is for the guess: leave it out, or give mapping="{GUESS}"')
        return sources, mapping
    if known is not None and not known.strip():
        raise InputUnusable("the id of the message is empty: give one as the logs write it")
    unmapped = _Audit.of(sources, (), None, None, AuditRules(), None)
    guess = unmapped.guess(out, known and known.strip())
    guessed = guess.mapping(notes.listed(unmapped.names))
    if tell is not None:
        tell(guess.text)
    return unmapped.names if unmapped.table is None else unmapped.table, guessed  # an iterator is read only once


def _record(
    mapping: LogMapping | None, topic: str | None, group: str | None, options: Mapping[str, str] | None
) -> tuple[KafkaTopic, str] | None:
    """Return the topic and the group that are audited, if any. Raises `InputUnusable` if only a part is given."""
    if topic is None and group is None and not options:
        return None
    if not (topic and group):
        raise InputUnusable("to compare the logs with a topic, give both --topic kafka://HOST:PORT/TOPIC and --group")
    if mapping is None or mapping.promise is None:
        raise InputUnusable("--topic needs the --mapping of a queue, with the fields partition and offset")
    return KafkaTopic.at(topic, options), group


def refuse_options_of_a_broadcast(
    crashed: Collection[str], processes: object, properties: Collection[str] | None, rules: AuditRules
) -> None:
    """Raise `InputUnusable` if the audit of a queue is given an option that only a broadcast has."""
    given = {
        "crashed": crashed,
        "processes": processes,
        "properties": properties,
        "members-throughout": rules.members_throughout,
        "across-topics": rules.across_topics,
        "wildcards": rules.wildcards != "auto",
    }
    for name, value in given.items():
        if value:
            raise InputUnusable(f"--{name} does not apply to a queue: state its guarantees in [promise] of the mapping")


def _names(given: Iterable[object]) -> frozenset[str]:
    return frozenset([given] if isinstance(given, str) else map(str, given))
