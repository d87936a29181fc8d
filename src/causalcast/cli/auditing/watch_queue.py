"""The part of `causalcast watch` that follows a queue: its options, what it prints, and its verdict."""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.audit.engine.base import EngineName
from causalcast.cli.auditing.audit import exit_status, print_result, showing_progress
from causalcast.cli.common.console import stderr_console, stdout_console
from causalcast.cli.common.errors import EXIT_INCONCLUSIVE, EXIT_PASS, EXIT_VIOLATED, CommandError
from causalcast.support.extras import require
from causalcast.support.version import __version__

if TYPE_CHECKING:
    from causalcast.audit.mapping.file import LogMapping
    from causalcast.audit.queues.monitor.arrivals import Case
    from causalcast.audit.queues.monitor.watching import QueueWatcher

SHOWN_IN_A_STEP: Final = 20
"""The most findings of one kind that one step prints."""


@dataclass(frozen=True, slots=True)
class QueueOptions:
    """The options that only the watch of a queue has."""

    lateness: float | None
    silence: float | None
    metrics: str | None
    findings_topic: str | None
    kafka_option: dict[str, str]

    def refuse_for_a_broadcast(self, source: str) -> None:
        """Raise `CommandError` if any of the options is given, or the source is a topic."""
        if source.startswith("kafka://"):
            raise CommandError("a topic needs the --mapping of a queue; give that of a broadcast to audit.watch", 2)
        for name in self.__slots__:
            if getattr(self, name) not in (None, {}):
                raise CommandError(f"--{name.replace('_', '-')} needs the --mapping of a queue", 2)


@dataclass(frozen=True, slots=True)
class WatchedQueue:
    """A watcher that has ended, and its folder, or `None` if it followed a topic."""

    watcher: QueueWatcher
    folder: Path | None


def follow_queue(
    source: str,
    mapping: LogMapping,
    grace: float | None,
    state: Path | None,
    options: QueueOptions,
    stop: Callable[[float], bool],
) -> WatchedQueue:
    """Follow a folder or a topic, and print the findings, until `stop` says so. Raises the errors of the audit."""
    from causalcast.audit.broadcasts.live.watcher import state_folder  # noqa: PLC0415 - the other commands need no audit
    from causalcast.audit.kafka import SCHEME, KafkaTopic  # noqa: PLC0415
    from causalcast.audit.pipeline import named_errors  # noqa: PLC0415
    from causalcast.audit.queues.monitor.metrics import serving  # noqa: PLC0415
    from causalcast.audit.queues.monitor.terms import MonitorTerms  # noqa: PLC0415
    from causalcast.audit.queues.monitor.watching import QueueWatcher  # noqa: PLC0415

    terms = MonitorTerms.of(mapping, grace, options.lateness, options.silence, by_lines=True)
    topic = KafkaTopic.at(source, options.kafka_option) if source.startswith(SCHEME) else None
    if topic is None:
        if options.findings_topic is not None or options.kafka_option:
            raise CommandError(
                f"{source} is a directory: --findings-topic and --kafka-option need {SCHEME}HOST:PORT/TOPIC", 2
            )
        state = state_folder(Path(source), state)
    elif state is None:
        raise CommandError("a topic needs --state DIR, a directory for the checkpoint and the findings", 2)
    else:
        require("watching a topic", "audit", "pyspark", "pandas")
    watcher = QueueWatcher(mapping, terms, state, stop, lambda cases: _show(cases, mapping), _say)
    with named_errors(state), contextlib.ExitStack() as stack:
        if options.metrics is not None:
            host, port = _address(options.metrics)
            port = stack.enter_context(serving(watcher.figures, host, port))
            _say(f"Metrics: http://{host or 'localhost'}:{port}/metrics")
        if topic is None:
            watcher.follow_folder(Path(source))
        else:
            watcher.follow_topic(topic, options.findings_topic)
    return WatchedQueue(watcher, None if topic else Path(source))


def conclude_queue(watched: WatchedQueue, engine: EngineName, *, json: bool) -> int:
    """Print what was found, and return the exit status. That of a folder is its audit's, unless logs are gone."""
    from causalcast.audit.pipeline import run_audit  # noqa: PLC0415 - see follow_queue
    from causalcast.audit.queues.outputs import to_json  # noqa: PLC0415

    watcher = watched.watcher
    figures = watcher.figures
    counts = Counter({kind: number for (kind, status), number in figures.findings.items() if status == "violated"})
    undecided = {kind: number for (kind, status), number in figures.findings.items() if status != "violated"}
    counts -= Counter(lost=undecided.get("withdrawn", 0))
    lines = {fate: figures.lines(fate) for fate in ("read", "skipped", "waiting")}
    audit = None
    if watched.folder is not None:
        with showing_progress(stderr_console()) as say:
            grace = watcher.terms.grace / 10**6
            audit = run_audit(watched.folder, mapping=watcher.mapping, grace=grace, engine=engine, progress=say)
    if json:
        answer = {"counts": counts, "undecided_counts": undecided, "lines": lines, "audit": audit and to_json(audit)}
        print(msgspec.json.encode(answer | {"version": __version__}).decode(), flush=True)
    else:
        if audit is not None:
            print_result(audit, None, stdout_console())
        found = ", ".join(f"{number:,} {kind}" for kind, number in (dict(counts) | undecided).items()) or "none"
        text = f"Watched {lines['read']:,} lines, of which {lines['waiting']:,} still wait. Findings: {found}."
        where = f" They are in {watcher.state / 'findings'}." if figures.findings else ""
        stdout_console().print(text + where, markup=False, highlight=False, soft_wrap=True)
    has_all_logs = audit is not None and audit.events >= lines["read"] - lines["skipped"]
    if audit is not None and has_all_logs:
        return exit_status(audit)
    if counts:
        return EXIT_VIOLATED
    if audit is None and lines["read"] == lines["skipped"]:
        raise CommandError(
            "no line of the topic was an event, so nothing was judged: check the topic and the mapping", 2
        )
    status = EXIT_PASS if audit is None else exit_status(audit)
    return EXIT_INCONCLUSIVE if status == EXIT_PASS and "dropped" in undecided else status


def _address(text: str) -> tuple[str, int]:
    found = re.fullmatch(r"(?:\[?(.*?)\]?:)?(\d{1,5})", text, re.ASCII)
    if found is None or int(found[2]) > 65535:
        raise CommandError(f"--metrics: {text!r} is not an address; write PORT or HOST:PORT", 2)
    return "127.0.0.1" if found[1] is None else found[1], int(found[2])


def _say(text: str) -> None:
    stderr_console().print(text, markup=False, highlight=False, soft_wrap=True)


def _show(cases: Sequence[Case], mapping: LogMapping) -> None:
    from causalcast.audit.queues.findings import finding_of  # noqa: PLC0415 - see follow_queue
    from causalcast.audit.report.queue import queue_finding_lines  # noqa: PLC0415
    from causalcast.audit.report.words import clip  # noqa: PLC0415

    assert mapping.promise is not None
    shown = Counter[str]()
    for case in cases:
        shown[case["kind"]] += 1
        if shown[case["kind"]] > SHOWN_IN_A_STEP:
            continue
        if case["evidence"] and case["kind"] != "unreadable":
            _say("\n".join(queue_finding_lines(finding_of(case, mapping.promise))))
            continue
        about = [f"{line['file']}:{line['line']}" for line in case["evidence"]]
        about += [case["message"]] if case["kind"] == "withdrawn" else []
        about += [f"{case['count']:,}"] if case["count"] > 1 else []
        _say(clip(f"{case['kind']}: {case['reason']}{''.join(f' ({each})' for each in about)}"))
    for kind, number in shown.items():
        if number > SHOWN_IN_A_STEP:
            _say(f"{kind}: and {number - SHOWN_IN_A_STEP:,} more")
