"""The function `watch`: follows a directory or a stream, reports findings as they become certain, and gives a verdict.

`live.watcher` does the following. Its window can only prove a pass. In every other case `conclude` audits the whole
trace, so the verdict always equals that of `run_audit`.

The verdict differs in one case: a finding that was shown still counts if its rows have since been deleted. `--json`
prints `verdict`, `not_judged`, `notes`, `version`, `events`, `counts`, `doubts` (the reasons why the batch audit ran)
and `findings`. Findings that only the batch audit made appear only in `counts`.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from causalcast.audit.broadcasts.findings import notes
from causalcast.audit.broadcasts.live.attempts import Attempts
from causalcast.audit.broadcasts.live.follow import was_lost
from causalcast.audit.broadcasts.live.watcher import FolderWatcher, WatchProgress
from causalcast.audit.broadcasts.state import locked
from causalcast.audit.engine.base import EngineName
from causalcast.audit.engine.frames import is_frame
from causalcast.audit.errors import InputUnusable, JobFailed
from causalcast.audit.mapping.file import LogMapping, MappingSource, load_broadcast_mapping
from causalcast.audit.pipeline import named_errors, run_audit
from causalcast.audit.reading.sources import find_inputs
from causalcast.audit.result import AuditResult, Finding
from causalcast.audit.rules import AuditRules, Wildcards
from causalcast.spark.session import spark_session

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

RETENTION: Final = 4 * 2**30


@dataclass(frozen=True, slots=True)
class WatchResult:
    """The result of `watch`. `verdict`, `events`, `counts` and `not_judged` are those of an audit of the same rows."""

    verdict: Literal["pass", "fail", "inconclusive"]
    not_judged: dict[str, str]
    events: int
    counts: dict[str, int]
    doubts: list[str]
    """Why the whole trace was audited at the end; empty where it was not."""
    notes: list[str]
    findings: list[dict[str, Any]]
    """The findings that were shown while watching, also before a restart."""
    audit: AuditResult | None = None
    """The audit of the whole trace, with the required deliveries. Without one, nothing was missing or excused."""


def watch(  # noqa: PLR0913 - the options of the command
    source: str | Path | DataFrame,
    *,
    state: str | Path | None = None,
    until_quiet: float | None = None,
    stop: Callable[[], bool] = lambda: False,
    on_finding: Callable[[Finding], None] = lambda _: None,
    engine: EngineName = "spark",
    master: str | None = None,
    checkpoint: str | None = None,
    retention: int = RETENTION,
    crashed: Collection[str] = (),
    processes: int | Collection[str] | None = None,
    members_throughout: bool = False,
    grace: float | None = None,
    across_topics: bool | None = None,
    wildcards: Wildcards = "auto",
    mapping: MappingSource | None = None,
    progress: Callable[[str], None] = lambda _: None,
) -> WatchResult:
    """Judge traces while they are written, as `causalcast watch` does.

    Args:
        source: the directory that the members write to, or a streaming DataFrame of any source of Spark.
        state: the directory from which a later call resumes. A stream needs one, and its rows are kept there.
        until_quiet: end when no row came for so many seconds.
        stop: asked several times a second whether to end.
        on_finding: called with each finding as soon as it is certain.
        checkpoint: Spark's checkpoint location for a stream; by default in `state`.
        retention: about the most bytes of a stream's rows in `state`. Beyond that the oldest are deleted, and the
            verdict rests on what was seen while watching.
        progress: called with a short sentence on a step that is tried again, and on the audit at the end.

    The other arguments and the errors are those of `run_audit`.
    """
    if engine not in ("spark", "local"):
        raise InputUnusable(f"there is no engine {engine!r}: choose spark or local")
    rules = AuditRules(members_throughout, grace, across_topics, wildcards)
    crashed = [crashed] if isinstance(crashed, str) else list(crashed)
    loaded = None if mapping is None else load_broadcast_mapping(mapping)
    make = partial(FolderWatcher, crashed=crashed, processes=processes, rules=rules, mapping=loaded, say=progress)

    def show(step: WatchProgress) -> None:
        for finding in step.fresh:
            on_finding(finding)

    def ends(quiet: float) -> bool:
        return stop() or (until_quiet is not None and quiet > until_quiet)

    with named_errors(state):
        if not isinstance(source, str | Path):
            from causalcast.audit.broadcasts.live import stream  # noqa: PLC0415 - only a stream needs it

            copied = loaded and stream.for_copy(loaded)
            with _fed(source, state, checkpoint, copied, progress) as (folder, quiet):
                # The lines are here already, so Spark need not parse them.
                watcher = make(folder, folder.with_name("window"), engine="local", mapping=copied)

                def show_and_trim(step: WatchProgress) -> None:
                    show(step)
                    stream.trim(folder.parent, step.offsets, retention)

                watcher.run(show_and_trim, lambda seconds: ends(min(seconds, quiet())))
            if folder.with_name(stream.TRIMMED).exists() and watcher.progress.needs_batch:
                return _from_what_was_shown(watcher)
            with spark_session(master, source.sparkSession):
                return conclude(watcher, progress, engine)
        watcher = make(Path(source), None if state is None else Path(state), engine=engine)
        with spark_session(master) if engine == "spark" else contextlib.nullcontext():
            watcher.run(show, ends)
            return conclude(watcher, progress)


@contextlib.contextmanager
def _fed(
    frame: DataFrame,
    state: str | Path | None,
    checkpoint: str | None,
    mapping: LogMapping | None,
    say: Callable[[str], None],
) -> Iterator[tuple[Path, Callable[[], float]]]:
    """Yield the directory that a stream is written to, and `StreamFeed.quiet`."""
    if not is_frame(frame):
        raise InputUnusable(f"watch takes a directory or a streaming DataFrame, not a {type(frame).__name__}")
    if state is None or "://" in str(state):
        raise InputUnusable(
            "a stream needs state=, a directory on this machine: its rows are kept there for the verdict"
        )
    from causalcast.audit.broadcasts.live.stream import TRACE, StreamFeed  # noqa: PLC0415 - needs PySpark

    folder = Path(state).resolve()
    feed = StreamFeed(frame, folder, checkpoint or f"file://{folder / 'checkpoint'}", Attempts(say), mapping)
    with locked(folder, f"{state}: another watch is writing there; end it, or name another state"):
        (folder / TRACE).mkdir(exist_ok=True)
        try:
            yield folder / TRACE, feed.quiet
        finally:
            feed.stop()


def conclude(
    watcher: FolderWatcher, say: Callable[[str], None] = lambda _: None, engine: EngineName | None = None
) -> WatchResult:
    """Return the verdict of a watcher that has ended: a pass of its window, or else that of the batch audit."""
    folder = watcher.folder
    progress = watcher.progress
    window = watcher.progress.window
    shown = watcher.findings()
    reasons = progress.needs_batch
    if not reasons:
        window.coverage.refuse_empty(str(folder))
        not_judged = window.coverage.not_judged()
        said = [*notes.not_judged_notes(not_judged), *notes.unread_notes(find_inputs([folder]).unread)]
        if absent := sorted((progress.peers | window.coverage.gone) - window.logs.keys()):
            said.append(f"No log: {notes.listed(absent)}.")
        return WatchResult("pass", not_judged, progress.events, {}, reasons, said, shown)
    watcher.say(f"Auditing the whole trace, since: {'; '.join(reasons[:3])}")
    result = _audited(watcher, engine or watcher.engine, say)
    counts = result.counts
    said = list(result.notes)
    if result.grouped:  # their counts are known only now
        said[:0] = [f"{each.property} {each.kind}: {each.detail}." for each in result.findings[: notes.MAX_NOTED]]
    findings_vanished = bool(shown) and not counts
    if findings_vanished and (was_lost(folder, progress.offsets, watcher.mapping) or result.events < progress.events):
        counts = dict(sorted(Counter(finding["kind"] for finding in shown).items()))
        said.append(
            "The findings are those shown while watching: rows that were read then are gone from the directory."
        )
    elif findings_vanished:
        said.append(f"Later rows, such as a crash or an eviction, excuse what was shown while watching ({len(shown)}).")
    said[:0] = [f"Inconclusive: {doubt}." for doubt in result.doubts]
    verdict = "fail" if counts else result.verdict
    return WatchResult(verdict, result.not_judged, result.events, counts, reasons, said, shown, result)


def _from_what_was_shown(watcher: FolderWatcher) -> WatchResult:
    """Return the verdict on a stream that needs the batch audit, and whose oldest rows are gone. It is no pass."""
    progress = watcher.progress
    shown = watcher.findings()
    counts = dict(sorted((Counter(finding["kind"] for finding in shown) | Counter(progress.window.counts)).items()))
    said = ["The stream outgrew its retention, so the findings are those that were seen while watching."]
    not_judged = progress.window.coverage.not_judged()
    verdict: Literal["fail", "inconclusive"] = "fail" if counts else "inconclusive"
    return WatchResult(verdict, not_judged, progress.events, counts, progress.needs_batch, said, shown)


def _audited(watcher: FolderWatcher, engine: EngineName, say: Callable[[str], None]) -> AuditResult:
    """Audit the watched directory as a whole, and try again if Spark fails the job."""
    window = watcher.progress.window
    attempts = Attempts(watcher.say)
    while True:
        try:
            return run_audit(
                watcher.folder,
                engine=engine,
                crashed=window.crashed,
                processes=watcher.processes,
                mapping=watcher.mapping,
                progress=say,
                **asdict(window.rules),
            )
        except JobFailed as error:
            attempts.failed(error)
            attempts.wait()
