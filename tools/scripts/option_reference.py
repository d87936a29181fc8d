"""The section on options, which `reference_tables.py` writes: each command's defaults and texts of `--help`."""

from collections.abc import Iterator
from typing import Any

import typer

from causalcast.cli.app import app
from marked import table


def commands(group: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    """Yield each command below a group, with its full name."""
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from commands(command, f"{prefix} {name}")
        else:
            yield f"{prefix} {name}", command


def usage(argument: Any) -> str:
    """Return an argument as it is typed, with a placeholder for its value."""
    if argument.opts[0].startswith("-"):
        return f"{argument.opts[0]} {argument.metavar or ''}".strip()
    return str(argument.metavar or argument.name.upper())


def default(argument: Any) -> str:
    """Return the cell with an argument's default."""
    if argument.required:
        return "required"
    is_unset = argument.default is False or argument.default in (None, "")
    return "" if is_unset else f"`{argument.default}`"


def meanings(command: Any) -> str:
    """Return a table of a command's arguments."""
    rows = []
    for each in command.params:
        choices = ", ".join(f"`{choice}`" for choice in each.type_descriptor.choices or ())
        meaning = f"{each.help or ''} One of {choices}." if choices else each.help or ""
        rows.append((f"`{usage(each)}`".replace("|", "` or `"), default(each), meaning))
    return table(("Argument", "Default", "Meaning"), rows)


def sections() -> str:
    """Return a section for each command, with the table of its arguments."""
    found = commands(typer.main.get_command(app), "causalcast")
    return "\n".join(f"### `{name}`\n\n{meanings(command)}" for name, command in found)
