"""`causalcast explore`: every schedule of a small case."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer
from rich.console import Console

from causalcast.cli.common.console import stdout_console
from causalcast.cli.common.errors import EXIT_INCONCLUSIVE, CommandError
from causalcast.cli.common.progress import showing
from causalcast.cli.common.tolerance import Tolerance, tolerating
from causalcast.cli.research.breach import properties_of, save_schedule, show_schedule
from causalcast.model.properties import CORE
from causalcast.protocols import DEFAULT_STACK, Stack, stack

if TYPE_CHECKING:
    from causalcast.simulation.explorer import Case, Outcome
    from causalcast.simulation.schedule import Schedule

EXIT_VIOLATED: Final = 1
DEFAULT_LIMIT: Final = 2_000_000
QUICK_LIMIT: Final = 40_000
"""The default case of a listed stack is restricted if it has more states."""
FAULTS: Final = ("reorder", "duplicate", "crash", "lossy-crash", "restart", "rollback", "break", "suspect")


class ExploreReport(msgspec.Struct, frozen=True):
    """The result of an exploration, as `--json` prints it."""

    verdict: str
    """`violated`, `pass`, `not exhausted` (nothing found within the limit), or `restricted to one draw`."""
    stack: str
    nodes: int
    broadcasts: int
    faults: dict[str, int]
    script: dict[str, list[str]]
    """For each process that has one, its steps as in a schedule."""
    timers: int | None
    """How often each timer of a process came due, at most."""
    properties: tuple[str, ...]
    states: int
    steps: int
    schedules: int
    depth: int
    exhausted: bool
    seconds: float
    property: str | None = None
    process: str | None = None
    detail: str | None = None
    schedule: str | None = None
    slow_timers: bool = False
    prompt: str = "none"
    """Which events applications took at once."""


def explore(  # noqa: PLR0913 - one parameter per option
    *,
    stack_name: Annotated[
        str, typer.Option("--stack", help="One of `causalcast stacks`, or your own: module:NAME.")
    ] = DEFAULT_STACK,
    f: Tolerance = None,
    nodes: Annotated[int, typer.Option(min=1, max=8, help="How many processes.")] = 3,
    broadcasts: Annotated[
        int, typer.Option(min=0, help="The total number of broadcasts, assigned to the processes round-robin.")
    ] = 2,
    anyone: Annotated[bool, typer.Option("--anyone", help="Try every assignment of broadcasts to processes.")] = False,
    faults: Annotated[
        str,
        typer.Option(
            metavar="FAULT,...",
            help="`reorder` links, `duplicate[:N]` messages, `crash[:N]` or `restart[:N]` processes, `break[:N]` "
            "transient links, `suspect[:N]` processes; `lossy-crash[:N]` also loses what a process had in flight; "
            "`rollback[:N]` brings a process back with an earlier state.",
        ),
    ] = "",
    script: Annotated[
        str,
        typer.Option(
            metavar="PROCESS:STEPS;...",
            help="Further steps, each of which may run at any time: `p2: join p0, leave; p1: suspect p0`. Steps are "
            "`broadcast [TOPIC]`, `join CONTACT`, `leave`, `crash`, `suspect PEER`, `trust PEER`, `subscribe [TOPIC]`, "
            "`unsubscribe [TOPIC]`.",
        ),
    ] = "",
    properties: Annotated[
        str, typer.Option(metavar="P,...", help="The properties to check. Default: those that the stack guarantees.")
    ] = "",
    prompt: Annotated[
        str,
        typer.Option(
            metavar="EVENTS",
            help="Applications consume `stable` or `all` events at once, which shortens the search.",
        ),
    ] = "none",
    timers: Annotated[
        int | None,
        typer.Option(min=0, metavar="N", help="Fire each timer at most N times. Periodic timers need this bound."),
    ] = None,
    slow_timers: Annotated[
        bool, typer.Option("--slow-timers", help="Fire timers only while no message is in flight.")
    ] = False,
    limit: Annotated[int, typer.Option(min=1, help="Stop the search after this many states.")] = DEFAULT_LIMIT,
    seed: Annotated[int, typer.Option(help="For random draws that cannot be enumerated, such as real numbers.")] = 0,
    save: Annotated[Path | None, typer.Option(metavar="FILE", help="Write the schedule of a violation there.")] = None,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
) -> None:
    """Try every schedule of a small case: each order of messages, timers, applications and faults.

    Exits with 1 if a schedule violates a property, and prints a minimal counterexample. `--save` writes it to a file
    for `causalcast simulate --replay`. Exits with 4 if the search has not completed a single schedule.

    Links are FIFO and lossless unless `--faults` says otherwise. Processes are called p0, p1, and so on. One whose
    script begins with `join` is absent until then. On an overlay, the others join p0. For a built-in stack, the default
    case is small enough to end within seconds, and the result lists its restrictions.

    Examples:

    - `causalcast explore --stack cbcast --nodes 3 --broadcasts 4 --faults reorder,duplicate`

    - `causalcast explore --stack unordered --properties P3 --save build/p3.schedule`
    """
    stack_name = tolerating(stack_name, f)
    case = _case(stack_name, nodes, broadcasts, anyone, _faults(faults), script, properties, prompt, timers)
    # A schedule must name the stack so that a replay finds it.
    case = replace(case, stack=replace(case.stack, name=stack_name), seed=seed, slow_timers=slow_timers)
    # An overlay has timers for ever, and so does not end without a restriction, however small the case.
    is_default = (nodes, broadcasts) == (3, 2) or case.stack.session_links
    is_unrestricted = (prompt, timers, slow_timers, limit) == ("none", None, False, DEFAULT_LIMIT)
    if is_default and is_unrestricted and ":" not in stack_name and not (faults or script or anyone or properties):
        case, outcome = _search_what_ends(case)
    else:
        outcome = _search(case, limit)
    schedule = _smallest(case, outcome)
    if save is not None and schedule is not None:
        save_schedule(save, schedule)
    if json:
        print(msgspec.json.encode(_report(case, outcome, schedule)).decode())
    else:
        _show(stdout_console(), case, outcome, schedule, save)
    if schedule is not None:
        raise typer.Exit(EXIT_VIOLATED)
    if not outcome.schedules:
        raise CommandError("no schedule was completed, so delivery was not checked: raise --limit", EXIT_INCONCLUSIVE)


def _case(  # noqa: PLR0913, PLR0917 - what the options say, in their order
    name: str,
    nodes: int,
    broadcasts: int,
    anyone: bool,
    faults: dict[str, int],
    script: str,
    properties: str,
    prompt: str,
    timers: int | None,
) -> Case:
    from causalcast.cli.research.script import scripts_of  # noqa: PLC0415 - the other commands do without it
    from causalcast.simulation import process_names  # noqa: PLC0415
    from causalcast.simulation.explorer import Case  # noqa: PLC0415
    from causalcast.simulation.explorer.local import Promptness  # noqa: PLC0415
    from causalcast.simulation.world.properties import own_tables  # noqa: PLC0415
    from causalcast.simulation.world.world import tells_its_tables  # noqa: PLC0415

    chosen = stack(name)
    _check_faults(faults, chosen)
    if prompt not in {each.value for each in Promptness}:
        raise CommandError(f"--prompt is none, stable or all, not {prompt!r}", 2)
    if timers is not None and "P7" in properties.replace(" ", "").split(","):
        raise CommandError("--timers: P7 cannot be checked, since time empties tables; leave out one of the two", 2)
    if faults.get("rollback") and (asked := CORE.intersection(properties.replace(" ", "").split(","))):
        raise CommandError(f"{min(asked)} cannot be checked after a rollback; leave out one of the two", 2)
    names = tuple(process_names(nodes))
    tables = tells_its_tables(chosen)
    case = Case(
        chosen,
        names,
        broadcasts,
        anyone=anyone,
        fifo="reorder" not in faults,
        duplicates=faults.get("duplicate", 0),
        crashes=min(faults.get("crash", 0) + faults.get("lossy-crash", 0), nodes),
        lossy_crashes="lossy-crash" in faults,
        restarts=faults.get("restart", 0),
        rollbacks=faults.get("rollback", 0),
        breaks=faults.get("break", 0),
        suspicions=faults.get("suspect", 0),
        scripts=scripts_of(script, names, chosen),
        prompt=Promptness(prompt),
        timers=timers,
        properties=properties_of(properties, tables=tables),
        sizes=own_tables if tables else None,
    )
    return _in_one_group(case) if chosen.session_links and chosen.dynamic else case


def _in_one_group(case: Case) -> Case:
    """Return `case` with all its first members joining the first. On an overlay, each would bootstrap a group."""
    from causalcast.simulation.world.steps import JoinStep  # noqa: PLC0415 - the other commands do without it

    founder, *others = case.members
    joins = {name: (JoinStep(name, founder), *case.scripts.get(name, ())) for name in others}
    broadcasts = case.broadcasts
    if isinstance(broadcasts, int) and not case.anyone:
        turns, rest = divmod(broadcasts, len(case.members))
        dealt = {name: turns + (position < rest) for position, name in enumerate(case.members)}
        broadcasts = tuple(dealt.get(name, 0) for name in case.names)
    return replace(case, scripts={**case.scripts, **joins}, broadcasts=broadcasts)


def _search_what_ends(case: Case) -> tuple[Case, Outcome]:
    """Search ever wider forms of `case`, and return the last that ends within `QUICK_LIMIT` states, or a violation."""
    from causalcast.simulation.explorer.local import Promptness  # noqa: PLC0415 - the other commands do without it

    prompt = replace(case, prompt=Promptness.ALL, slow_timers=True)
    timed = replace(prompt, timers=0 if case.stack.session_links else 1)
    forms = [timed] if case.stack.session_links else [timed, prompt, case]
    if len(case.names) > 2:
        pair = case.names[:2]
        scripts = {name: steps for name, steps in case.scripts.items() if name in pair}
        total = _total(case.broadcasts)
        forms.insert(0, replace(timed, names=pair, scripts=scripts, broadcasts=(total - total // 2, total // 2)))
    ended: tuple[Case, Outcome] | None = None
    for form in forms:
        outcome = _search(form, QUICK_LIMIT)
        if form is not forms[-1] and _has_too_few_timers(form, outcome):
            continue
        if outcome.limited or outcome.found is not None:
            return ended if ended and outcome.limited else (form, outcome)
        ended = (form, outcome)
    assert ended is not None
    return ended


def _has_too_few_timers(case: Case, outcome: Outcome) -> bool:
    """Return whether a search has found a violation that a further timer would fix."""
    try:
        _smallest(case, outcome)
    except CommandError:
        return True
    return False


def _check_faults(faults: dict[str, int], stack: Stack) -> None:
    name = stack.name
    recovery = "" if stack.recovers and not stack.session_links else f"processes of the stack {name} cannot recover"
    reasons = {
        "reorder": f"the stack {name} needs links that keep order" if stack.fifo_links or stack.session_links else "",
        "duplicate": f"the stack {name} is made for session links, which repeat nothing" if stack.session_links else "",
        "restart": recovery,
        "rollback": recovery,
        "break": "" if stack.session_links else f"the stack {name} is made for durable links, which do not break",
        "suspect": ""
        if stack.dynamic or stack.suspects
        else f"the members of the stack {name} are fixed, nobody can be put out",
    }
    for fault in faults:
        if reasons.get(fault):
            raise CommandError(f"{reasons[fault]}; leave out {fault!r}", 2)


def _faults(text: str) -> dict[str, int]:
    faults: dict[str, int] = {}
    for word in text.replace(" ", "").split(","):
        name, colon, number = word.partition(":")
        if not word:
            continue
        has_wrong_count = colon and (name == "reorder" or not number.isdecimal())
        if name not in FAULTS or has_wrong_count:
            choices = ", ".join(each if each == "reorder" else f"{each}[:N]" for each in FAULTS)
            raise CommandError(f"{word!r} is no fault; choose from {choices}", 2)
        faults[name] = int(number) if colon else 1
    return faults


def _search(case: Case, limit: int) -> Outcome:
    from causalcast.simulation import Broadcasts  # noqa: PLC0415
    from causalcast.simulation.explorer import explore as run  # noqa: PLC0415 - the other commands do without it
    from causalcast.simulation.simulator.scenario import Scenario  # noqa: PLC0415
    from causalcast.simulation.simulator.trial import try_out  # noqa: PLC0415

    try_out(Scenario(case.stack.name, len(case.names), Broadcasts(3)), case.seed)
    with showing("Exploring") as tell:

        def show(outcome: Outcome) -> None:
            tell(f"{outcome.states:,} states, schedules of up to {outcome.depth} steps")

        return run(case, limit=limit, progress=show)


def _smallest(case: Case, outcome: Outcome) -> Schedule | None:
    from causalcast.simulation.schedule import Schedule  # noqa: PLC0415 - only a breach needs them
    from causalcast.simulation.shrink import NotBrokenError, shrink  # noqa: PLC0415

    if outcome.found is None:
        return None
    violation, steps = outcome.found
    found = Schedule(case.stack.name, case.members, steps, violation.property, str(violation), case.joiners, case.seed)
    try:
        return shrink(found, violation.property, stack=case.stack, sizes=case.sizes)
    except NotBrokenError:
        if case.timers is None:
            raise
        raise CommandError(
            f"--timers {case.timers} ends a run while a timer is due ({violation}): raise it", 2
        ) from None


def _total(number: int | tuple[int, ...]) -> int:
    return number if isinstance(number, int) else sum(number)


def _faults_of(case: Case) -> dict[str, int]:
    counts = {
        "reorder": int(not case.fifo),
        "duplicate": _total(case.duplicates),
        "lossy-crash" if case.lossy_crashes else "crash": _total(case.crashes),
        "restart": _total(case.restarts),
        "rollback": _total(case.rollbacks),
        "break": _total(case.breaks),
        "suspect": _total(case.suspicions),
    }
    return {name: count for name, count in counts.items() if count}


def _report(case: Case, outcome: Outcome, schedule: Schedule | None) -> ExploreReport:
    from causalcast.simulation.schedule import step_text  # noqa: PLC0415 - the other commands do without it

    violation = outcome.found.violation if outcome.found is not None else None
    return ExploreReport(
        verdict=_verdict(outcome),
        stack=case.stack.name,
        nodes=len(case.names),
        broadcasts=_total(case.broadcasts),
        faults=_faults_of(case),
        script={name: list(map(step_text, steps)) for name, steps in case.scripts.items()},
        timers=case.timers,
        slow_timers=case.slow_timers,
        prompt=case.prompt.value,
        properties=tuple(sorted(case.checked)),
        states=outcome.states,
        steps=outcome.steps,
        schedules=outcome.schedules,
        depth=outcome.depth,
        exhausted=outcome.exhausted,
        seconds=round(outcome.seconds, 3),
        property=violation.property if violation is not None else None,
        process=violation.process if violation is not None else None,
        detail=violation.detail if violation is not None else None,
        schedule=schedule.dump() if schedule is not None else None,
    )


def _verdict(outcome: Outcome) -> str:
    if outcome.found is not None:
        return "violated"
    return "not exhausted" if outcome.limited else "restricted to one draw" if outcome.one_draw else "pass"


def _script_text(case: Case) -> str:
    from causalcast.simulation.schedule import step_text  # noqa: PLC0415 - the other commands do without it

    return "; ".join(", ".join(map(step_text, steps)) for steps in case.scripts.values())


def _show(console: Console, case: Case, outcome: Outcome, schedule: Schedule | None, save: Path | None) -> None:
    faults = ", ".join(f"{name} {count}" if name != "reorder" else name for name, count in _faults_of(case).items())
    rows = [
        ("stack", case.stack.name),
        (
            "case",
            f"{len(case.names)} processes, {_total(case.broadcasts)} broadcasts"
            + (", by anyone" if case.anyone else ""),
        ),
        ("faults", faults or "none; links keep order"),
        ("checked", " ".join(sorted(case.checked))),
        ("states", f"{outcome.states:,}"),
        ("schedules", f"{outcome.schedules:,} complete ones followed, of up to {outcome.depth} steps"),
        ("time", f"{outcome.seconds:.3f} s"),
    ]
    if case.scripts:
        rows.insert(2, ("script", _script_text(case)))
    if case.prompt.value != "none":
        rows.insert(-3, ("restricted", f"applications take {case.prompt.value} events at once"))
    if case.timers is not None:
        rows.insert(-3, ("restricted", f"each timer of a process comes due at most {case.timers} times"))
    if case.slow_timers:
        rows.insert(-3, ("restricted", "timers come due only while no message is in flight"))
    if outcome.one_draw:
        rows.insert(-3, ("restricted", f"to one draw, of seed {case.seed}, where outcomes cannot be enumerated"))
    for label, value in rows:
        console.print(f"{label:<11} {value}", markup=False, highlight=False, soft_wrap=True)

    def say(text: str = "") -> None:
        console.print(text, markup=False, highlight=False, soft_wrap=True)

    if schedule is None:
        say(
            "\nEvery schedule of this case keeps what was checked."
            if outcome.exhausted
            else f"\nNot exhausted: nothing was violated within {outcome.states:,} states; --limit raises the bound."
            if outcome.limited
            else "\nNothing was violated, but the search was restricted to one draw; --seed tries another."
        )
        return
    show_schedule(console, schedule, case.stack, case.checked, case.sizes)
    say(f"\nSchedule in {save}; replay it with: causalcast simulate --replay {save}" if save else "\n--save keeps it.")
