"""`causalcast simulate --replay`: one schedule, step by step."""

from dataclasses import replace
from pathlib import Path
from typing import Final

from causalcast.cli.common.console import stdout_console
from causalcast.cli.common.errors import CommandError
from causalcast.cli.research.spacetime import draw
from causalcast.simulation.schedule import Replay, Schedule
from causalcast.support.decoding import read_text
from causalcast.trace import JsonLinesWriter

EXIT_VIOLATED: Final = 1
EXIT_UNUSABLE: Final = 2


def replay_file(path: Path, sink: JsonLinesWriter | None, stack_name: str | None = None) -> int:
    """Replay the schedule in `path`, show it, and write its trace to `sink`; returns the exit status."""
    from causalcast.simulation.schedule import replay, step_text  # noqa: PLC0415
    from causalcast.simulation.world.forks import AFTER_ROLLBACKS  # noqa: PLC0415
    from causalcast.simulation.world.properties import ERROR, SAFETY, own_tables  # noqa: PLC0415 - only a replay needs them
    from causalcast.simulation.world.world import ImpossibleStepError, tells_its_tables  # noqa: PLC0415

    schedule = _load(path)
    schedule = replace(schedule, stack=stack_name or schedule.stack)
    try:
        played = replay(schedule)
    except ImpossibleStepError as error:
        raise CommandError(f"{path}: {error}", EXIT_UNUSABLE) from None
    stack = played.world.stack
    checked = stack.promises | {ERROR} | ({schedule.breaks} if schedule.breaks else set())
    if any(entry.kind == "rollback" for _, entry in played.entries):
        checked |= AFTER_ROLLBACKS
    if not tells_its_tables(stack):
        checked -= {"P7"}
    found = played.judge(checked, own_tables)
    first = next((each for each in found if each.property == schedule.breaks), found[0] if found else None)
    if sink is not None:
        _trace(played, sink)
    console = stdout_console()

    def say(text: str = "") -> None:
        console.print(text, markup=False, highlight=False, soft_wrap=True)

    say(f"{schedule.stack}, {len(schedule.members) + len(schedule.joiners)} processes, {len(schedule.steps)} steps")
    for number, step in enumerate(schedule.steps, 1):
        say(f"{number:>4}  {step_text(step)}" + ("  (skipped: not possible now)" * (number in played.skipped)))
    say()
    say(draw(played, first, console))
    say()
    promised = stack.promises | {ERROR} | AFTER_ROLLBACKS
    for violation in found:
        say(f"{violation}" + ("" if violation.property in promised else " (not promised)"))
    if not found:
        say(f"Nothing of {' '.join(sorted(checked))} is broken.")
        if checked - SAFETY and not played.world.quiescent:
            say(f"The run is not at rest, so {' '.join(sorted(checked - SAFETY))} could still be broken later.")
    if schedule.breaks and first is not None and first.property != schedule.breaks:
        say(f"The schedule says that it breaks {schedule.breaks}; it does not.")
    return EXIT_VIOLATED if found else 0


def _load(path: Path) -> Schedule:
    from causalcast.simulation.schedule import ScheduleError, load  # noqa: PLC0415 - only a replay needs them

    try:
        return load(read_text(path))
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}", EXIT_UNUSABLE) from error
    except ScheduleError as error:
        raise CommandError(f"{path} is no schedule: {error}", EXIT_UNUSABLE) from error


def _trace(played: Replay, sink: JsonLinesWriter) -> None:
    from causalcast.trace import EVENTS, TraceEvent  # noqa: PLC0415 - only a trace needs it
    from causalcast.trace.schema import gap_rows  # noqa: PLC0415

    tags_promised = "P4" in played.world.stack.promises
    seqs = dict.fromkeys(played.world.roster, 0)
    for process, entry in played.entries:
        for row in gap_rows(process, seqs[process] + 1, entry.gap) if entry.gap else ():
            seqs[process] += 1
            sink.write(row)
        if entry.kind not in EVENTS:
            continue
        tag = entry.tag
        seqs[process] += 1
        sink.write(
            TraceEvent(
                process=process,
                seq=seqs[process],
                event=entry.kind,
                origin=tag.origin if tag is not None else None,
                counter=tag.counter if tag is not None else None,
                topic=entry.topic or None,
                peer=entry.peer or None,
                payload_bytes=len(entry.payload) if entry.kind in {"broadcast", "deliver"} else None,
                context=tag.context if tag is not None and tags_promised and entry.kind == "broadcast" else None,
            )
        )
    for process in sorted(played.world.crashed):
        sink.write(TraceEvent(process=process, seq=seqs[process] + 1, event="crash"))
