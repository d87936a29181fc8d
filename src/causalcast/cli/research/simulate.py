"""`causalcast simulate`: a stack in virtual time."""

import contextlib
import dataclasses
import functools
import math
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from causalcast.cli.common.console import stderr_console, stdout_console
from causalcast.cli.common.errors import TRACEBACK_VARIABLE, CommandError
from causalcast.cli.common.progress import showing, time_left
from causalcast.cli.common.tolerance import Tolerance, tolerating
from causalcast.cli.research.breach import properties_of, save_schedule, show_schedule
from causalcast.cli.research.doubts import printing_warnings
from causalcast.cli.research.replay import replay_file
from causalcast.model import CausalcastError, ProtocolViolationError
from causalcast.protocols import DEFAULT_STACK, stack
from causalcast.simulation import Simulator
from causalcast.simulation.check import Verdict
from causalcast.simulation.simulator.scenario import Scenario
from causalcast.trace import JsonLinesWriter

EXIT_VIOLATED = 1
TRACE_FILE = "trace.jsonl"
_ENDINGS = {
    "until": "at --until, with events still to come",
    "idle": "the protocol never rests, but applications see nothing more; --until sets the end",
    "endless": "applications still get events a virtual day after the workload; --until sets the end",
}


def simulate(  # noqa: PLR0913, PLR0917 - the options of the command
    stack_name: Annotated[
        str | None,
        typer.Option(
            "--stack", help="One of `causalcast stacks`, or your own: module:NAME.", show_default=DEFAULT_STACK
        ),
    ] = None,
    f: Tolerance = None,
    nodes: Annotated[int, typer.Option(min=1, help="How many processes.")] = 5,
    messages: Annotated[int, typer.Option(min=0, help="How many messages each sender broadcasts.")] = 100,
    senders: Annotated[
        int | None, typer.Option(min=0, help="How many of the processes broadcast.", show_default="all")
    ] = None,
    interval: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="The time between a sender's broadcasts.", show_default="uniform:5:15"),
    ] = None,
    delay: Annotated[
        str | None, typer.Option(metavar="TIME", help="The one-way network delay.", show_default="uniform:5:15")
    ] = None,
    reorder: Annotated[bool, typer.Option("--reorder", help="Messages may overtake others of their link.")] = False,
    network: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A network as JSON; --delay and --reorder change it.")
    ] = None,
    matrix: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Latencies in microseconds, as CSV with a row for each sender.")
    ] = None,
    workload: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A workload as JSON, in place of --messages and the like.")
    ] = None,
    faults: Annotated[
        str | None,
        typer.Option(
            metavar="FILE|random:N:MS",
            help="Faults as JSON, a churn trace (.csv), or N random faults in the first MS milliseconds.",
        ),
    ] = None,
    seed: Annotated[int, typer.Option(help="The same seed gives the same run and the same trace, to the byte.")] = 0,
    trace: Annotated[Path | None, typer.Option(metavar="DIR", help=f"Write {TRACE_FILE} there.")] = None,
    check: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Check a small run. If it violates a property, write the schedule there."),
    ] = None,
    properties: Annotated[
        str, typer.Option(metavar="P,...", help="The properties for --check. Default: those that the stack guarantees.")
    ] = "",
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
    replay: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Replay a schedule that --check or `causalcast explore` wrote."),
    ] = None,
    until: Annotated[
        float | None, typer.Option(min=0, metavar="SECONDS", help="End the run at this virtual time.")
    ] = None,
    regions: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="One-way latencies in milliseconds, as a square table. --network has more options."
        ),
    ] = None,
    overlay: Annotated[
        str | None, typer.Option(metavar="FILE|random:DEGREE", help="Begin with this overlay instead of joins.")
    ] = None,
    save_overlay: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Write the final overlay there, for --overlay.")
    ] = None,
    after_joins: Annotated[
        bool, typer.Option("--after-joins", help="Start the workload once all processes have joined the overlay.")
    ] = False,
) -> None:
    """Run a stack in virtual time: the same protocol code as `causalcast node`, without sockets.

    The run ends when nothing is left to happen, or at `--until`. If the protocol never stops sending, it ends once no
    application has had an event for ten virtual minutes.

    A TIME is a distribution, in milliseconds: `constant:10`, `uniform:5:15`, `normal:MEAN:DEVIATION`,
    `weibull:BASELINE`, `exponential:MEAN` (a Poisson process). The manual's page "Simulation" has the file formats.

    Examples:

    - `causalcast simulate --stack tcb --nodes 32 --messages 100 --seed 7`

    - `causalcast simulate --stack pc --nodes 64 --messages 2 --after-joins`

    - `causalcast simulate --stack unordered --trace build/control && causalcast audit build/control`

    - `causalcast simulate --delay weibull:10 --interval exponential:10 --faults random:5:1000`

    - `causalcast simulate --stack unordered --messages 5 --delay uniform:1:99 --properties P3 --check p3.schedule`

    - `causalcast simulate --replay p3.schedule`
    """
    if check is not None and replay is not None:
        raise CommandError("--replay judges its schedule as it is: leave out --check", 2)
    if properties and check is None:
        raise CommandError("--properties says what --check checks: give --check FILE too", 2)
    if replay is not None:
        if f is not None:
            raise CommandError("--replay takes f from its schedule: leave out --f", 2)
        with _sink(trace) as sink:
            code = replay_file(replay, sink, stack_name)
        raise typer.Exit(code)
    from causalcast.cli.research import scenario  # noqa: PLC0415 - the other commands do without the simulator
    from causalcast.cli.research.overview import RunOverview  # noqa: PLC0415
    from causalcast.lab.sweeps.observe import ObservedSimulator  # noqa: PLC0415
    from causalcast.simulation.simulator.scenario import Scenario  # noqa: PLC0415
    from causalcast.simulation.simulator.topology import overlay_of, parse_overlay  # noqa: PLC0415

    stack_name = tolerating(stack_name or DEFAULT_STACK, f)
    checked = properties_of(properties)
    if until is not None and not math.isfinite(until * 1e9):
        raise CommandError(f"--until: {until} is no number of seconds", 2)
    with printing_warnings():
        modelled = scenario.network_of(network, delay, matrix, reorder, regions, nodes)
    described = Scenario(
        stack_name,
        nodes,
        scenario.workload_of(workload, messages, senders, interval),
        modelled,
        tuple(scenario.faults_of(faults, nodes, seed)),
        until_ns=None if until is None else round(until * 1e9),
        overlay=None if overlay is None else parse_overlay(overlay, nodes=nodes),
    )
    _refuse_mistakes(described, seed, save_overlay)
    started = time.perf_counter()
    with printing_warnings(), _sink(trace) as sink, showing("Simulating") as tell, _naming_failures():
        # A schedule must name the stack so that a replay finds it.
        chosen = dataclasses.replace(stack(stack_name), name=stack_name)
        overview = RunOverview()

        def prepare(**more: Any) -> Simulator:
            made: ObservedSimulator = described.simulator(
                seed, ObservedSimulator, chosen, after_joins=after_joins and chosen.session_links, trace=sink, **more
            )
            made.observe([overview])
            return made

        show = functools.partial(_progress, tell, described, time.monotonic())
        verdict: Verdict | None = None
        if check is None:
            simulator = prepare()
            simulator.run(until_ns=described.until_ns, progress=show)
        else:
            verdict = _judge(prepare, checked, show, described.until_ns)
            simulator = verdict.simulator
    if save_overlay is not None:
        overlay_of(simulator).write(save_overlay)
    wall = time.perf_counter() - started
    broken = verdict.schedule if verdict is not None else None
    if check is not None and broken is not None:
        save_schedule(check, broken)
    _warn(simulator, after_joins=after_joins)
    counters = simulator.counters
    if json:
        result = {
            "stack": stack_name,
            "processes": nodes,
            "seed": seed,
            **dataclasses.asdict(counters),
            **overview.result(),
            "virtual_seconds": simulator.queue.now / 1e9,
            "wall_seconds": wall,
            "ended": simulator.ended,
            "trace": str(trace / TRACE_FILE) if trace is not None else None,
            **(_report(verdict) if verdict is not None else {}),
        }
        print(msgspec.json.encode(result).decode())
    else:
        _show(simulator, list(overview.rows()), wall, trace, verdict, check)
    if verdict is not None and verdict.violation is not None:
        raise typer.Exit(EXIT_VIOLATED)


def _warn(simulator: Simulator, *, after_joins: bool) -> None:
    if after_joins and not simulator.counters.broadcasts:
        stderr_console().print("Warning: nothing was broadcast. --after-joins waits in vain if a process never joins.")
    if simulator.crashed and not simulator.stack.survives_crashes:
        warning = f"Warning: {simulator.stack.name} repairs nothing after a crash, so survivors may lack messages."
        stderr_console().print(warning, markup=False, highlight=False, soft_wrap=True)


def _refuse_mistakes(scenario: Scenario, seed: int, save_overlay: Path | None) -> None:
    from causalcast.simulation.simulator.trial import try_out  # noqa: PLC0415 - the other commands do without the simulator

    chosen = stack(scenario.stack)
    for mistake in scenario.too_late():
        raise CommandError(f"--until: {mistake}", 2)
    if save_overlay is not None:
        if not chosen.session_links:
            raise CommandError(f"--save-overlay: {scenario.stack} has no overlay; choose a stack such as flood", 2)
        save_overlay.parent.mkdir(parents=True, exist_ok=True)
    try_out(scenario, seed)


@contextlib.contextmanager
def _naming_failures() -> Iterator[None]:
    """Report an exception of a protocol as that protocol's failure, not as a defect of this command."""
    from causalcast.simulation.simulator.failure import failure_text  # noqa: PLC0415

    try:
        yield
    except Exception as error:
        text = failure_text(error)
        refused = isinstance(error, CausalcastError | OSError) and not isinstance(error, ProtocolViolationError)
        if text is None or refused or os.environ.get(TRACEBACK_VARIABLE):
            raise
        raise CommandError(f"{text}; {TRACEBACK_VARIABLE}=1 shows more", EXIT_VIOLATED) from error


def _progress(tell: Callable[[str], None], scenario: Scenario, started: float, simulator: Simulator) -> None:
    from causalcast.simulation import Broadcasts  # noqa: PLC0415 - the other commands do without the simulator

    done = simulator.counters
    now = simulator.queue.now
    workload = scenario.workload
    nodes = scenario.nodes
    part = now / scenario.until_ns if scenario.until_ns else 0.0
    end = f" of {scenario.until_ns / 1e9:g}" if scenario.until_ns else ""
    text = f"{now / 1e9:,.3f}{end} virtual s, {done.events:,} events, {len(simulator.queue):,} queued"
    text += f", {done.deliveries:,} deliveries"
    # Those who join later are owed less, so only a group that stands from the start has a known total.
    stands_from_start = not scenario.faults and (scenario.overlay or simulator.sessions is None)
    if isinstance(workload, Broadcasts) and stands_from_start:
        due = workload.messages * min(nodes, nodes if workload.senders is None else workload.senders) * (nodes - 1)
        text += f" of {due:,}"
        part = max(part, done.deliveries / max(due, 1))
    tell(text + time_left(started, part))


def _judge(
    prepare: Callable[..., Simulator],
    properties: frozenset[str] | None,
    show: Callable[[Simulator], None],
    until_ns: int | None,
) -> Verdict:
    from causalcast.simulation.check import check  # noqa: PLC0415 - most runs are not judged

    return check(lambda record: prepare(record=record), properties, progress=show, until_ns=until_ns)


def _report(verdict: Verdict) -> dict[str, Any]:
    violation = verdict.violation
    schedule = verdict.schedule
    return {
        "verdict": "pass" if violation is None else "violated",
        "properties": sorted(verdict.checked),
        "left_open": sorted(verdict.left_open),
        "property": violation.property if violation is not None else None,
        "process": violation.process if violation is not None else None,
        "detail": violation.detail if violation is not None else None,
        "schedule": schedule.dump() if schedule is not None else None,
    }


def _show(
    simulator: Simulator,
    figures: list[tuple[str, str]],
    wall: float,
    trace: Path | None,
    verdict: Verdict | None,
    file: Path | None,
) -> None:
    console = stdout_console()
    counters = simulator.counters
    disturbed = [(name, getattr(counters, name)) for name in ("held", "lost", "duplicated", "retransmitted", "refused")]
    rows = [
        ("stack", simulator.stack.name),
        ("processes", f"{len(simulator.roster):,}"),
        ("broadcasts", f"{counters.broadcasts:,}"),
        ("deliveries", f"{counters.deliveries:,}"),
        *figures,
        ("stable", f"{counters.stables:,}"),
        ("sends", f"{counters.sends:,}"),
        *((label, f"{number:,}") for label, number in disturbed if number),
        ("virtual time", f"{simulator.queue.now / 1e9:.3f} s"),
        *([("stopped", _ENDINGS[simulator.ended])] if simulator.ended in _ENDINGS else []),
        ("wall time", f"{wall:.3f} s"),
        ("trace", str(trace / TRACE_FILE) if trace is not None else "none (--trace DIR)"),
    ]
    if verdict is not None:
        rows.append(("checked", " ".join(sorted(verdict.checked))))
        if verdict.left_open:
            rows.append(("left open", f"{' '.join(sorted(verdict.left_open))}: not all that was sent arrived"))
        if verdict.violation is not None:
            rows.append(("violated", str(verdict.violation)))
    for label, value in rows:
        console.print(f"{label:<13} {value}", markup=False, highlight=False, soft_wrap=True)
    if verdict is None:
        return
    last = "Nothing that was checked is broken."
    if verdict.violation is not None and verdict.schedule is None:
        last = (
            "No schedule was found that repeats this without time. To look into the run, add --trace DIR and audit it."
        )
    elif verdict.schedule is not None:
        console.print("\nMade small:")
        show_schedule(console, verdict.schedule, simulator.stack, verdict.checked)
        last = f"Schedule in {file}; replay it with: causalcast simulate --replay {file}"
    console.print(f"\n{last}", markup=False, highlight=False, soft_wrap=True)


@contextlib.contextmanager
def _sink(folder: Path | None) -> Iterator[JsonLinesWriter | None]:
    if folder is None:
        yield None
        return
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise CommandError(f"cannot create the directory {folder}: {error.strerror}", 2) from error
    with JsonLinesWriter(folder / TRACE_FILE) as writer:
        yield writer
