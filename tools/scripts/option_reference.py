"""The page of options. `reference_tables.py` writes its index, which has the names of each command's arguments.

This module is also a hook of MkDocs: in the site that `make docs` builds, each command gets a table with the defaults
and the texts of `--help` in place of those names.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import typer

from causalcast.cli.app import app
from marked import table

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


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


def names(command: Any) -> str:
    """Return a line with the names of a command's arguments."""
    return ", ".join(f"`{usage(each).split()[0]}`" for each in command.params) + "\n"


def meanings(command: Any) -> str:
    """Return a table of a command's arguments."""
    rows = []
    for each in command.params:
        choices = ", ".join(f"`{choice}`" for choice in each.type_descriptor.choices or ())
        meaning = f"{each.help or ''} One of {choices}." if choices else each.help or ""
        rows.append((f"`{usage(each)}`".replace("|", "` or `"), default(each), meaning))
    return table(("Argument", "Default", "Meaning"), rows)


def sections(describe: Callable[[Any], str]) -> str:
    """Return a section for each command, with what `describe` says about it."""
    found = commands(typer.main.get_command(app), "causalcast")
    return "\n".join(f"## `{name}`\n\n{describe(command)}" for name, command in found)


def index() -> str:
    """Return the sections as the repository keeps them."""
    return sections(names)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page with the tables in place of the index. MkDocs calls this function for each page."""
    return markdown.replace(index(), sections(meanings)) if markdown.startswith("# Options\n") else markdown
