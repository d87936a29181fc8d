"""This module handles a broken property for `simulate` and `explore`: it saves the schedule, and shows it."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING

from rich.console import Console

from causalcast.cli.common.errors import CommandError
from causalcast.cli.research.spacetime import draw
from causalcast.model.properties import NAMED, is_further, property_named
from causalcast.protocols import PROPERTIES, Stack

if TYPE_CHECKING:
    from causalcast.simulation.schedule import Schedule
    from causalcast.simulation.world.properties import TableSizes


def properties_of(text: str, *, tables: bool = False) -> frozenset[str] | None:
    """Return the properties that `P,...` names; `None` if it names none.

    P7 is among those that can be checked only with `tables`: where the stack's processes say what they hold.
    """
    choices = (*PROPERTIES, *NAMED, "module:function")
    checked = frozenset(word for word in text.replace(" ", "").split(",") if word) or None
    for word in sorted(checked or ()):
        if word == "P7" and not tables:
            raise CommandError("'P7' cannot be checked here: processes of the stack say nothing of their tables", 2)
        if is_further(word):
            property_named(word)
        elif word not in choices:
            raise CommandError(f"{word!r} cannot be checked here; choose from {', '.join(choices)}", 2)
    return checked


def save_schedule(path: Path, schedule: Schedule) -> None:
    """Write the schedule there, in folders that are made for it."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(schedule.dump(), encoding="utf-8")
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}", 2) from error


def show_schedule(
    console: Console,
    schedule: Schedule,
    stack: Stack,
    properties: Collection[str],
    sizes: TableSizes | None = None,
) -> None:
    """Print what the schedule breaks, its steps, and its picture with the messages that the breach is about."""
    from causalcast.simulation.schedule import replay, step_text  # noqa: PLC0415 - only a breach needs them

    played = replay(schedule, stack)
    found = played.judge(properties, sizes)
    steps = "\n".join(f"{number:>4}  {step_text(step)}" for number, step in enumerate(schedule.steps, 1))
    picture = draw(played, next((each for each in found if each.property == schedule.breaks), None), console)
    console.print(f"\n{schedule.note}\n\n{steps}\n\n{picture}", markup=False, highlight=False, soft_wrap=True)
