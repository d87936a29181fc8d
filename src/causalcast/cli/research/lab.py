"""`causalcast lab`: experiments as data, swept on Spark, compared with what the cited works report."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import os
import re
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple

import msgspec
import typer
from rich.table import Table
from rich.text import Text

from causalcast.cli.common.console import forget_stdout, stderr_console, stdout_console
from causalcast.cli.common.errors import EXIT_FAILED, CommandError
from causalcast.cli.common.progress import showing, time_left
from causalcast.cli.research.doubts import printing_warnings
from causalcast.cli.research.folders import local_only
from causalcast.spark.errors import AuditError
from causalcast.support import file_status
from causalcast.support.extras import require

if TYPE_CHECKING:
    from causalcast.lab.experiment import Experiment
    from causalcast.lab.sockets.beside import Beside
    from causalcast.lab.steps import SweepOutcome
    from causalcast.lab.sweeps.grid import LabRun
    from causalcast.lab.sweeps.stored import RunDetails
    from causalcast.lab.sweeps.summary import Repetition, Summary
    from causalcast.lab.sweeps.sweep import SweepProgress
    from causalcast.lab.verdicts.compare import PaperComparison

OUT: Final = "build/lab"
RESULTS: Final = (Path("results"), Path(__file__).parents[2] / "lab" / "results")
"""Where summaries are looked for without `--results`: the user's own, then those in the package."""
NEEDED: Final = ("pyspark", "pyarrow", "numpy", "pandas")
"""What a sweep takes of the extra `lab`."""
NEEDED_FOR_PAGES: Final = ("jinja2", "matplotlib")
LISTED: Final = 5
"""How many failures, and how many differences, are shown."""
MOST_SEEDS: Final = 10_000
MOST_CPU_SECONDS: Final = 10**8
_ENGINE_FOLDERS: Final = ("", "hosts", "sockets", "simulated")
"""Where the sweeps of each engine lie under `--out`. The last has the simulated runs that `--sockets` adds."""

lab = typer.Typer(
    help="""Run experiments on Spark, and compare their results with the published ones.

    Start with `causalcast lab list`, then `causalcast lab run NAME --quick`.""",
    no_args_is_help=True,
    rich_markup_mode="markdown",
)

Results = Annotated[
    str | None,
    typer.Option(
        metavar="DIR",
        help="Summaries of full runs, in a directory or at a URI. Default: ./results, then those in the package.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")]
Stacks = Annotated[
    list[str] | None,
    typer.Option("--with", metavar="STACK", help="Draw this stack, such as mine:STACK, beside the others. Repeatable."),
]


@lab.command("list")
def list_(results: Results = None, json: Json = False) -> None:
    """List the bundled experiments, and which of them have results.

    Example:

    - `causalcast lab list`
    """
    from causalcast.lab.experiment import load, names  # noqa: PLC0415
    from causalcast.lab.model.aliases import current_name  # noqa: PLC0415 - the other commands do without the laboratory
    from causalcast.lab.sweeps.grid import cells  # noqa: PLC0415

    found: list[dict[str, Any]] = []
    for name in names():
        experiment = load(name)
        kept = _kept(results, name)
        found.append(
            {
                "name": name,
                "current_name": current_name(name),
                "title": experiment.title,
                "source": experiment.source,
                "runs": len(cells(experiment)) * experiment.repetitions,
                "quick": len(cells(experiment, quick=True)) * experiment.quick.repetitions,
                "answers": len(experiment.answers),
                "results": kept.version if kept is not None else None,
            }
        )
    if json:
        print(msgspec.json.encode({"experiments": found}).decode())
        return
    width = max(len(row["current_name"]) for row in found)
    print(f"{'name':{width}}  runs  results  title")
    for _, row in sorted({row["current_name"]: row for row in found}.items()):
        print(f"{row['current_name']:{width}} {row['runs']:5}  {'yes' if row['results'] else 'no':7}  {row['title']}")


@lab.command("run")
@printing_warnings()
def run(  # noqa: PLR0913, PLR0917 - the options of the command
    experiment: Annotated[str, typer.Argument(metavar="NAME|FILE", help="A name from `lab list`, or a .toml file.")],
    quick: Annotated[
        bool, typer.Option("--quick", help="Run the reduced grid, and compare it with the saved results.")
    ] = False,
    seeds: Annotated[
        str | None, typer.Option(metavar="N,...", help="1-5 or 1,2,7, in place of the file's repetitions.")
    ] = None,
    master: Annotated[
        str | None,
        typer.Option(metavar="URL", help="A Spark master instead of this machine: spark://HOST:7077, sc://HOST"),
    ] = None,
    out: Annotated[
        str, typer.Option(metavar="DIR", help="A directory or URI for the runs. A sweep resumes from it.")
    ] = OUT,
    traces: Annotated[bool, typer.Option("--traces", help="Keep the trace of each run, and audit it.")] = False,
    events: Annotated[
        bool, typer.Option("--events", help="Keep each run's events and frames, for `causalcast measure` and Spark.")
    ] = False,
    save: Annotated[str | None, typer.Option(metavar="DIR", help="Also write the summary to this directory.")] = None,
    results: Results = None,
    json: Json = False,
    cpu_limit: Annotated[
        int,
        typer.Option(
            min=0, max=MOST_CPU_SECONDS, metavar="SECONDS", help="Fail a run after this much CPU time; 0 is no limit."
        ),
    ] = 3600,
    all_probes: Annotated[
        bool | None,
        typer.Option(
            "--all-probes/--named-probes",
            help="Also run the probes that the experiment does not name, so that naming one later repeats no run. "
            "This is the default for your own files.",
            show_default=False,
        ),
    ] = None,
    hosts: Annotated[
        bool, typer.Option("--hosts", help="Run the production runtime in virtual time, in place of the simulator.")
    ] = False,
    sockets: Annotated[
        bool, typer.Option("--sockets", help="Run real members on Spark's executors, and compare with the simulator.")
    ] = False,
    stacks: Stacks = None,
    all_stacks: Annotated[
        bool,
        typer.Option("--all-stacks", help="With --with, run the other stacks too, instead of taking saved results."),
    ] = False,
) -> None:
    """Run an experiment on Spark: one run for each combination of parameters and seed.

    An interrupted sweep resumes. It ends with a row for each protocol, as `lab show` prints it.

    Exit status: 0 done; 1 a run failed, the audit found a violation, or `--quick` differs from the saved results;
    2 the experiment cannot be used; 3 Spark cannot run here.

    Examples:

    - `causalcast lab run tcb-formulas`

    - `causalcast lab run five-systems --quick --with mine:STACK`

    - `causalcast lab run tcb-constant-rate --quick --traces`

    - `causalcast lab run mine.toml --hosts`

    - `causalcast lab run mine.toml --seeds 1-30 --master spark://host:7077 --out s3a://bucket/lab`
    """
    require("lab run", "lab", *NEEDED)
    from causalcast.audit.reading.storage import connectors_of  # noqa: PLC0415
    from causalcast.cli.auditing.audit import MASTER  # noqa: PLC0415
    from causalcast.cli.research import lab_tables  # noqa: PLC0415
    from causalcast.lab.experiment import load, name_of, with_stacks  # noqa: PLC0415
    from causalcast.lab.steps import SweepPlan  # noqa: PLC0415
    from causalcast.lab.sweeps import summary  # noqa: PLC0415
    from causalcast.lab.verdicts import delivery  # noqa: PLC0415
    from causalcast.lab.verdicts.overview import Overview, overview_of  # noqa: PLC0415
    from causalcast.spark.session import spark_session  # noqa: PLC0415 - see `list_`

    if master is not None and not MASTER.match(master):
        raise CommandError(
            f"--master: {master!r} is no Spark master; write local[N], spark://HOST:PORT, sc://HOST or yarn", 2
        )
    if save is not None and (quick or stacks):
        raise CommandError(
            f"--save keeps the summary of a full run as it is described: leave out {'--quick' if quick else '--with'}",
            2,
        )
    chosen = with_stacks(load(experiment), stacks or (), experiment)
    # A timeline has no table that could stand in for it.
    draws = bool(stacks) or any(plot.kind == "timeline" for plot in chosen.plots)
    require("lab run", "lab", *["matplotlib"] * draws)
    name = name_of(experiment)
    numbers = None if seeds is None else _seeds(seeds)
    plan = SweepPlan(
        chosen, experiment, out, numbers, quick, traces, events, all_probes, cpu_limit, stacks=stacks or ()
    )
    if is_real := hosts or sockets:
        plan = plan.on("hosts" if hosts else "sockets")
        others = {"--save": save is not None, "--all-probes": all_probes, "--sockets": hosts and sockets}
        for given in filter(others.get, others):
            raise CommandError(f"--{plan.engine} runs the named probes, into --out: leave out {given}", 2)
    try:
        with showing(name) as show:
            show("checking the runs")
            plan.check()
            _warn_of_seeds(plan.seed_warning)
            show("starting Spark")
            with spark_session(master, name=f"lab run {name}") as spark, connectors_of(spark):
                before = _kept(results, name) if (quick or stacks) and not is_real else None
                reusing = dataclasses.replace(plan, kept=before, on_outdated=_warn_of_outdated)
                plan = reusing if stacks and not all_stacks else plan
                outcome = plan.carry_out(spark, functools.partial(_tell, show, time.monotonic()))
                found = outcome.summary
                files = [outcome.file, *([summary.write(found, save)] if save is not None and not found.failed else ())]
                drawn = _draw(chosen, outcome) if draws else {}
    except AuditError as error:
        raise CommandError(str(error), error.exit_code) from error
    _warn_of(outcome)
    if not found.failed and (stacks or plan.is_judged):
        drawn["order"] = delivery.of_sweep(found.cells, found.names)
    repetition = summary.repeat(chosen, before, found) if quick and before is not None and not found.reused else None
    # If a run has failed, the others alone may be biased.
    overview = Overview({}, ()) if found.failed else overview_of(chosen, found)
    if json:
        more = drawn | {"comparison": overview} | ({"beside": outcome.beside} if sockets else {})
        print(msgspec.json.encode(_run_report(name, outcome, repetition, files) | more).decode())
    else:
        _show_beside(chosen, outcome.beside)
        _show_run(name, outcome, repetition, files, quick and not is_real)
        for line in itertools.chain(*drawn.values()):
            stdout_console().print(Text(line), soft_wrap=True)
        if events:
            print(f"Events: causalcast measure {shlex.quote(plan.path)}")
        lab_tables.show_overview(chosen.title, overview, found.names)
    differs = repetition is not None and bool(repetition.different)
    if differs and before is not None and before.version != found.version:
        note = f"The kept summary is from {before.version}, not {found.version}; a full run with --save renews it."
        stderr_console().print(Text(note), soft_wrap=True)
    violated = any(each.verdict != "pass" for each in outcome.audits)
    if outcome.swept.failures or violated or differs:
        raise typer.Exit(EXIT_FAILED)


def _warn_of_seeds(warning: str) -> None:
    if warning:
        stderr_console().print(Text(warning), soft_wrap=True)


def _warn_of_outdated(reason: str) -> None:
    warning = f"All stacks will run, which takes longer, since the kept summary {reason}."
    stderr_console().print(Text(warning), soft_wrap=True)


def _warn_of(outcome: SweepOutcome) -> None:
    from causalcast.lab.sockets.beside import overload  # noqa: PLC0415 - see `list_`

    stopped = f"{outcome.stopped} runs never came to rest and were stopped; set until_ns where traffic is measured"
    for warning in filter(None, (outcome.warning, stopped if outcome.stopped else "", overload(outcome.summary))):
        stderr_console().print(Text(warning), soft_wrap=True)


def _draw(experiment: Experiment, outcome: SweepOutcome) -> dict[str, Sequence[Any]]:
    """Write the figures beside the summary, and return their files.

    If a run has failed, nothing is drawn: the others alone may be biased.
    """
    from causalcast.audit.reading import storage  # noqa: PLC0415 - see `list_`
    from causalcast.lab.export import figure_stems  # noqa: PLC0415
    from causalcast.lab.reports import plots  # noqa: PLC0415

    found = outcome.summary
    if found.failed:
        return {}
    files = []
    for stem, plot in figure_stems(experiment).items():
        if lines := plots.lines_of(plot, found):
            marks = list(plots.marks_of(plot, experiment, found))
            svg = plots.image(plot, lines, marks, "svg", plots.legend_of(plot, found, lines), paper=True)
            files.append(os.path.join(outcome.file.removesuffix(".json"), f"{stem}.svg"))
            storage.write_whole(storage.canonical(files[-1]), svg)
        else:
            stderr_console().print(Text(f"Figure {plot.figure} has no point in these runs."), soft_wrap=True)
    return {"figures": files}


def _tell(show: Callable[[str], None], began: float, step: SweepProgress) -> None:
    show(f"running, {step.done} of {step.of} runs done{time_left(began, step.done / step.of)}")


def _show_beside(experiment: Experiment, rows: Sequence[Beside]) -> None:
    from causalcast.lab.reports.page import number  # noqa: PLC0415 - see `list_`

    telling = [name for name in sorted(experiment.names) if len({row.parameters[name] for row in rows}) > 1]
    table = Table(*telling, "metric", "of", "simulator", "sockets", "ratio", title=Text(experiment.title))
    for row in rows:
        ratio = f"{row.sockets / row.simulator:.2f}" if row.simulator and row.sockets is not None else ""
        where = (str(row.parameters[name]) for name in telling)
        table.add_row(
            *map(Text, (*where, row.metric, row.statistic, number(row.simulator), number(row.sockets), ratio))
        )
    if rows:
        stdout_console().print(table)


@lab.command("show")
@printing_warnings()
def show(
    experiment: Annotated[str, typer.Argument(metavar="NAME|FILE", help="A name from `lab list`, or a .toml file.")],
    results: Results = None,
    json: Json = False,
    full: Annotated[bool, typer.Option("--full", help="Print every statistic of every metric that is kept.")] = False,
    baseline: Annotated[
        str | None, typer.Option(metavar="STACK", help="Give the ratios to this protocol. Default: the first.")
    ] = None,
    quick: Annotated[bool, typer.Option("--quick", help="Show what `lab run --quick` has measured.")] = False,
) -> None:
    """Print a row for each protocol: its verdict, reach, response time or latency, bytes, and ratios to a baseline.

    Results from several engines are also set side by side. An experiment without these figures gets the full table.

    Examples:

    - `causalcast lab show five-systems --baseline locamu`

    - `causalcast lab show overlay-churn --full`

    - `causalcast lab show mine.toml --results build/lab`
    """
    from causalcast.cli.research import lab_tables  # noqa: PLC0415
    from causalcast.lab.experiment import load, name_of  # noqa: PLC0415
    from causalcast.lab.verdicts import delivery  # noqa: PLC0415
    from causalcast.lab.verdicts.engines import across_engines  # noqa: PLC0415
    from causalcast.lab.verdicts.overview import overview_of  # noqa: PLC0415 - see `list_`

    chosen = load(experiment)
    name = name_of(experiment)
    asked = _kept(os.path.join(results or OUT, "quick"), name) if quick else _latest(results, experiment)
    swept = [*filter(None, [asked]), *_of_engines(results or OUT, name, quick=quick)]
    if not swept:
        folder = results or (OUT if quick else RESULTS[0])
        option = "--quick --out" if quick else "--save"
        raise CommandError(f"{folder} has no results of {name}: causalcast lab run {experiment} {option} {folder}", 2)
    found = swept[0]
    overview = overview_of(chosen if baseline is None else _with_baseline(chosen, found, baseline), found)
    engines = across_engines(_comparable(swept))
    try:
        if json:
            more = {"comparison": overview, "engines": engines}
            print(msgspec.json.encode(msgspec.structs.asdict(found) | more).decode(), flush=True)
        else:
            if full or not overview.rows:
                lab_tables.show_all_figures(chosen, found)
            else:
                lab_tables.show_overview(chosen.title, overview, found.names)
            for sentence in delivery.of_sweep(found.cells, found.names):
                lab_tables.line(sentence)
            seeds = ", ".join(map(str, found.seeds))
            lab_tables.line(
                f"By {found.command}; seeds {seeds}; {found.cpu_seconds:,.0f} CPU s; version {found.version}"
            )
            if overview.rows and not full:
                lab_tables.line("--full prints all metrics and statistics.")
            lab_tables.show_engines(chosen, engines, is_full=full)
    except BrokenPipeError:
        forget_stdout()
    _warn_if_unsound(experiment, chosen, found)


def _with_baseline(experiment: Experiment, found: Summary, given: str) -> Experiment:
    """Return the experiment with the value `given` of the parameter that it compares as its baseline."""
    from causalcast.lab.verdicts.overview import baseline_of  # noqa: PLC0415 - see `list_`

    for parameter in baseline_of(experiment, found):
        values = {str(cell.parameters[parameter]): cell.parameters[parameter] for cell in found.cells}
        if given not in values:
            raise CommandError(f"--baseline: {given!r} is no value of {parameter}; there are {', '.join(values)}", 2)
        return msgspec.structs.replace(experiment, baseline={parameter: values[given]})
    raise CommandError("--baseline: these results have only one protocol, so leave it out", 2)


def _of_engines(folder: str, name: str, *, quick: bool) -> Iterator[Summary]:
    """Yield the summaries of all engines, given the `--out` of their sweeps or the folder of one engine in it."""
    from causalcast.lab.errors import ResultsUnusableError  # noqa: PLC0415 - see `list_`

    above, last = os.path.split(folder.rstrip("/"))
    root = above if last in _ENGINE_FOLDERS[1:] else folder
    for below in _ENGINE_FOLDERS:
        try:
            yield from filter(None, [_kept(os.path.join(root, below, "quick" * quick), name)])
        except ResultsUnusableError as error:
            _warn(f"the results of another engine are left out: {error}")


def _comparable(swept: Sequence[Summary]) -> dict[str, Summary]:
    """Return for each engine its first summary that is whole, and of the same settings as the first of all."""
    from causalcast.lab.verdicts.engines import engine_of  # noqa: PLC0415 - see `list_`

    found = {engine_of(swept[0]): swept[0]}
    for other in swept:
        if other.digest == swept[0].digest and not other.failed:
            found.setdefault(engine_of(other), other)
    for other in (each for each in swept if engine_of(each) not in found):
        reason = "some of its runs have failed" if other.failed else "it had other settings"
        _warn(f"`{other.command}` is not set beside these results, since {reason}: repeat the older sweep")
    return found


@lab.command("compare")
@printing_warnings()
def compare(
    experiments: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME|FILE]...", help="The experiments to compare.")
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="List all published values, even those without an experiment.")
    ] = False,
    results: Results = None,
    out: Annotated[
        Path | None, typer.Option(metavar="DIR", callback=local_only, help="Write compare.html and compare.csv there.")
    ] = None,
    json: Json = False,
) -> None:
    """Compare our measurements with the published values, and print a verdict for each.

    Exit status 0, whatever the verdicts; 2 if an experiment or a summary cannot be used.

    Examples:

    - `causalcast lab compare tcb-constant-rate`

    - `causalcast lab compare --all --out build/compare`

    - `causalcast lab compare --all --json | jq .summary`
    """
    from causalcast.lab.experiment import current_names, load, name_of  # noqa: PLC0415
    from causalcast.lab.reports import page  # noqa: PLC0415
    from causalcast.lab.verdicts import compare as comparing  # noqa: PLC0415 - see `list_`

    if bool(experiments) == everything:
        raise CommandError("name experiments (`causalcast lab list`), or give --all, not both", 2)
    if results is not None and "://" not in results and not file_status.is_directory(results):
        raise CommandError(f"there is no directory {results}: give --results DIR, where the summaries are", 2)
    if out is not None:
        require("lab compare --out", "lab", *NEEDED_FOR_PAGES)
    asked = experiments or current_names()
    chosen = {name_of(each): load(each) for each in asked}
    summaries = {name_of(each): found for each in asked if (found := _latest(results, each))}
    for each in asked:
        # Results without the verdicts that today's form gives are of an earlier form, which has other figures.
        if each in summaries and chosen[each].audit and not any(cell.verdicts for cell in summaries[each].cells):
            form = _form_of(each, summaries[each], (), quick=False)
            chosen[each] = form.experiment if form else chosen[each]
    comparison = comparing.compare(chosen, summaries, everything=everything)
    if out is not None:
        out.mkdir(parents=True, exist_ok=True)
        (out / "compare.csv").write_text(page.to_csv(comparison), encoding="utf-8")
        (out / "compare.html").write_text(page.to_html(comparison, chosen, summaries), encoding="utf-8")
    try:
        if json:
            print(msgspec.json.encode(comparison).decode(), flush=True)
        else:
            _show_comparison(comparison, out)
    except BrokenPipeError:
        forget_stdout()
    for each in asked:
        if (name := name_of(each)) in summaries:
            _warn_if_unsound(each, chosen[name], summaries[name])


@lab.command("export")
@printing_warnings()
def export(
    experiment: Annotated[str, typer.Argument(metavar="NAME|FILE", help="A name from `lab list`, or a .toml file.")],
    out: Annotated[Path, typer.Option(metavar="DIR", callback=local_only, help="Where to write.")],
    results: Results = None,
    stacks: Stacks = None,
    quick: Annotated[bool, typer.Option("--quick", help="Export what `lab run --quick` has measured.")] = False,
) -> None:
    """Export results for a paper: CSV, Parquet and LaTeX tables, SVG and PDF figures with captions, and a manifest.

    Exit status 2 if there are no results, if runs failed, or if the experiment or its protocol has changed since.

    Examples:

    - `causalcast lab export mine.toml --out paper`

    - `causalcast lab export five-systems --with mine:STACK --out paper`

    - `causalcast lab export tcb-constant-rate --out build/figures`
    """
    require("lab export", "lab", "pyarrow", "matplotlib")
    from causalcast.lab import export as exporting  # noqa: PLC0415 - see `list_`
    from causalcast.lab.experiment import EXPERIMENTS, load, name_of, with_stacks  # noqa: PLC0415
    from causalcast.lab.model.aliases import current_name  # noqa: PLC0415
    from causalcast.lab.reports import plots  # noqa: PLC0415
    from causalcast.lab.sweeps import grid  # noqa: PLC0415

    chosen = with_stacks(load(experiment), stacks or (), experiment)
    name = name_of(experiment)
    options = ["--quick"] * quick + [word for each in stacks or () for word in ("--with", each)]
    again = f"run `causalcast lab run {shlex.join([experiment, *options])}`"
    swept = results or OUT
    found = _kept(os.path.join(swept, "quick") if quick else swept, name) if options else _latest(results, experiment)
    if found is None:
        raise CommandError(f"there are no results of {name}: {again}, or give its --out as --results", 2)
    if found.failed or not found.cells:
        raise CommandError(f"runs of {name} have failed, and the others alone would be biased: {again}", 2)
    form = _form_of(experiment, found, stacks or (), quick=quick)
    if form is None:
        if stacks or " --with " in found.command:
            raise CommandError(f"{_changed(experiment)}: {again}, or give the same --with as `{found.command}`", 2)
        if name != experiment or ".toml" in found.command or found.inputs != grid.input_digests(chosen, experiment):
            raise CommandError(f"{_changed(experiment)}: {again}", 2)
        # An upgrade has changed the experiment. What was measured stays true, but today's checks are about other runs.
        drawable = tuple(plot for plot in chosen.plots if plots.lines_of(plot, found))
        form = _Form(msgspec.structs.replace(chosen, plots=drawable, answers=()), None, [])
        note = f"{name} had another form in {found.version}, so its file and the reference values are left out."
        stderr_console().print(Text(note), soft_wrap=True)
    details = _details(form.experiment, os.path.join(swept, name), found)
    if details is not None:
        found = msgspec.structs.replace(found, cells=details.cells)
    own = {source for run in form.runs for source in run.own}
    distributions = details.distributions if details else ()
    for written in exporting.export(form.experiment, form.content, found, distributions, own, out):
        print(out / written)
    file = EXPERIMENTS / f"{current_name(name)}.toml" if name == experiment else Path(experiment)
    for path, content in grid.input_files(form.experiment, str(file)).items():
        (out / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        (out / "source" / path).write_bytes(content)
    if details is None:
        note = f"No sweep in {swept} lists all these runs, so only the statistics in the summary were exported."
        stderr_console().print(Text(note), soft_wrap=True)


class _Form(NamedTuple):
    """An experiment as it was when some results were made."""

    experiment: Experiment
    content: bytes | None
    runs: Sequence[LabRun]


def _form_of(file: str, found: Summary, stacks: Sequence[str], *, quick: bool) -> _Form | None:
    """Return the form of the experiment whose runs `found` sums up: today's, or that of an earlier release."""
    from causalcast.lab.experiment import forms, with_stacks  # noqa: PLC0415 - see `list_`
    from causalcast.lab.sweeps import grid  # noqa: PLC0415

    for experiment, content in forms(file):
        chosen = with_stacks(experiment, stacks, file)
        runs = grid.runs(chosen, file, quick=quick, seeds=found.seeds, are_built=False) if found.digest else []
        if not runs or grid.experiment_digest(runs) == found.digest:
            return _Form(chosen, content, runs)
    return None


def _details(chosen: Experiment, path: str, found: Summary) -> RunDetails | None:
    """Return the single runs behind `found` from a sweep's folder. Spark starts only where it has written rows."""
    has_rows = "://" in path or Path(path, "rows").is_dir()
    if not has_rows and not Path(path, "runs").is_dir():
        return None
    require("lab export", "lab", *NEEDED)
    from causalcast.lab.earlier import details_of_0_4  # noqa: PLC0415 - see `list_`
    from causalcast.lab.sweeps import stored  # noqa: PLC0415
    from causalcast.spark.session import spark_session  # noqa: PLC0415

    details = None
    if has_rows:
        try:
            with spark_session(None, name="lab export") as spark:
                details = stored.details(spark, path, chosen, found)
        except AuditError as error:
            raise CommandError(str(error), error.exit_code) from error
    return details or details_of_0_4(Path(path), chosen, found)


def _warn_if_unsound(experiment: str, chosen: Experiment, found: Summary) -> None:
    """Say so if runs are missing from `found`, or if it is of an earlier state of the user's file or code."""
    from causalcast.lab.errors import ExperimentInvalidError  # noqa: PLC0415
    from causalcast.lab.experiment import name_of  # noqa: PLC0415
    from causalcast.lab.sweeps import grid  # noqa: PLC0415 - see `list_`

    if found.older:
        _warn(f"the results of {experiment} were made by an older model: {found.older}")
    if found.failed:
        _warn(f"{found.failed} runs of {experiment} have failed, and the others alone may be biased")
    if " --with " in found.command:
        _warn(f"these results include other stacks than those of {experiment}: they are of `{found.command}`")
    elif found.digest and name_of(experiment) != experiment:
        quick = "--quick" in found.command.split()
        try:
            tasks = grid.runs(chosen, experiment, quick=quick, seeds=found.seeds[:1], all_probes=False, are_built=False)
        except ExperimentInvalidError as error:
            _warn(f"these results may be out of date: {error}")
            return
        if grid.experiment_digest(tasks) != found.digest:
            _warn(f"{_changed(experiment)}: run `causalcast lab run {experiment}`")


def _warn(text: str) -> None:
    stderr_console().print(Text(f"Warning: {text}"), soft_wrap=True)


def _changed(experiment: str) -> str:
    return f"{experiment} or its code has changed since these results were made"


def _latest(results: str | Path | None, experiment: str) -> Summary | None:
    """Return the summary of an experiment. For the user's own file, that of its last sweep counts if it is newer."""
    from causalcast.lab.experiment import name_of  # noqa: PLC0415
    from causalcast.lab.sweeps import summary  # noqa: PLC0415 - see `list_`

    name = name_of(experiment)
    if results is None and name != experiment:
        files = [file for folder in (RESULTS[0], OUT) if (file := Path(summary.file_of(folder, name))).exists()]
        results = max(files, key=lambda file: file.stat().st_mtime).parent if files else RESULTS[0]
    return _kept(results, name)


def _kept(results: str | Path | None, name: str) -> Summary | None:
    from causalcast.lab.sweeps import summary  # noqa: PLC0415 - see `list_`

    for folder in RESULTS if results is None else (results,):
        if (found := summary.read(folder, name)) is not None:
            return found
    return None


def _seeds(text: str) -> tuple[int, ...]:
    """Return the seeds that a text such as `1-5`, `1,2,7` or `1-5,9` names."""
    found: dict[int, None] = {}
    for part in text.split(","):
        span = re.fullmatch(r"(\d{1,9})(?:-(\d{1,9}))?", part)
        seeds = range(int(span[1]), int(span[2] or span[1]) + 1) if span else range(0)
        if not seeds:
            raise CommandError(f"--seeds: {text!r} is no list of seeds such as 1-5 or 1,2,7", 2)
        found |= dict.fromkeys(seeds[: MOST_SEEDS + 1])
        if len(found) > MOST_SEEDS:
            raise CommandError(f"--seeds: {text!r} are more than {MOST_SEEDS:,} seeds", 2)
    return tuple(found)


def _run_report(
    name: str, outcome: SweepOutcome, repetition: Repetition | None, files: Sequence[str]
) -> dict[str, Any]:
    swept = outcome.swept
    return {
        "experiment": name,
        "ran": swept.ran,
        "skipped": len(swept.earlier),
        "reused": outcome.summary.reused,
        "failures": [
            {"parameters": each.run.parameters, "seed": each.run.seed, "reason": each.reason} for each in swept.failures
        ],
        "audited": len(outcome.audits),
        "violated": [each for each in outcome.audits if each.verdict != "pass"],
        "repetition": repetition,
        "summary": files[-1],
    }


def _show_run(
    name: str, outcome: SweepOutcome, repetition: Repetition | None, files: Sequence[str], quick: bool
) -> None:
    from causalcast.lab.model.looks import system_name  # noqa: PLC0415 - see `list_`

    line = functools.partial(stdout_console().print, markup=False, highlight=False, soft_wrap=True)
    swept = outcome.swept
    line(f"{name}: {swept.ran} runs done, {len(swept.earlier)} were done before, {len(swept.failures)} failed")
    for failure in swept.failures[:LISTED]:
        line(f"  {failure}")
    if outcome.audits:
        bad = [each for each in outcome.audits if each.verdict != "pass"]
        line(f"Audit: {len(outcome.audits) - len(bad)} of {len(outcome.audits)} traces pass")
        for each in bad[:LISTED]:
            counts = ", ".join(f"{number} {kind}" for kind, number in sorted(each.counts.items()))
            line(f"  run {each.key}: {counts or each.verdict}")
    if outcome.summary.reused:
        names = ", ".join(map(system_name, outcome.summary.reused))
        line(f"From the kept summary, of the same code and settings: {names}. --all-stacks runs them.")
    elif repetition is not None:
        line(f"Repeated: {repetition.same} figures are as in the kept summary, {len(repetition.different)} are not")
        for one in repetition.different[:LISTED]:
            what = f"{one.statistic} of {one.metric}"
            line(f"  {_cell(one.parameters)}, seed {one.seed}: {what} is {one.found}, was {one.was}")
    elif quick:
        line("There is no kept summary to repeat.")
    line("Summary: " + ", ".join(files))


def _cell(parameters: dict[str, Any]) -> str:
    return ", ".join(f"{name} {value}" for name, value in parameters.items())


_STYLES: Final = {"agree": "green", "differ": "bold red", "not tried": "dim"}


def _show_comparison(comparison: PaperComparison, out: Path | None) -> None:
    from causalcast.lab.reports.page import number, span  # noqa: PLC0415 - see `list_`
    from causalcast.lab.verdicts.figures import QUESTIONS, figures  # noqa: PLC0415

    console = stdout_console()
    table = Table("id", "where", "expected", "measured", "95 % interval", "tolerance", "verdict")
    for row in comparison.rows:
        table.add_row(
            *map(Text, (row.id, row.where, row.expected, number(row.measured), span(row.interval), row.tolerance)),
            Text(row.outcome, style=_STYLES.get(row.outcome, "yellow")),
        )
    console.print(table)
    line = functools.partial(console.print, markup=False, highlight=False, soft_wrap=True)
    for row in comparison.rows:
        if row.verdict in {"missed", "explained"}:
            line(f"{row.id} ({row.outcome}): {row.account}")
    by_figure = Table("work", "figure", *map(str.lower, QUESTIONS))
    for each in figures(comparison):
        for name, answers in ((each.name, each.answers), (f"{each.name}, CPU time", each.timed_answers)):
            if any(answer.asked for answer in answers):
                by_figure.add_row(each.work.cited_as, name, *map(str, answers))
    if by_figure.rows:
        console.print(by_figure)
    line(", ".join(f"{number} {outcome}" for outcome, number in comparison.outcomes.items()))
    if any(row.document for row in comparison.rows):
        line(comparison.agreement)
    if out is not None:
        line(f"Page: {out / 'compare.html'}, table: {out / 'compare.csv'}")
