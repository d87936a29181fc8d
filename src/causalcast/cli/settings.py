"""Options of a long-running command from a TOML file and the environment. Flags win over both, variables over files."""

from __future__ import annotations

import difflib
import os
import tomllib
from pathlib import Path
from typing import Annotated, Final

import typer

from causalcast.cli.errors import CommandError

PREFIX: Final = "CAUSALCAST_"
FILE_BYTES: Final = 2**20
"""Largest settings file."""


def _load(context: typer.Context, path: Path | None) -> Path | None:
    """Make the settings the command's defaults, so that they are converted and checked as flags are."""
    names = {each.opts[0].lstrip("-").lower(): each for each in context.command.params if not each.is_eager}
    given: dict[str, tuple[str, list[str]]] = {}
    for key, value in ({} if path is None else _read(path)).items():
        option = key.replace("_", "-")
        if option not in names:
            close = difflib.get_close_matches(option, names, 1)
            hint = f"did you mean {close[0]!r}?" if close else f"see '{context.command_path} --help'"
            raise CommandError(f"{path}: {key!r} is no setting; {hint}", 2)
        given[option] = f"{key} in {path}", _items(value)
    for option, parameter in names.items():
        variable = PREFIX + option.upper().replace("-", "_")
        if text := os.environ.get(variable):
            given[option] = variable, text.split() if parameter.multiple else [text]
    context.default_map = {}
    for option, (source, items) in given.items():
        parameter = names[option]
        value = context.default_map[str(parameter.name)] = items if parameter.multiple else ",".join(items)
        try:
            parameter.process_value(context, value)
        except typer.BadParameter as error:
            raise CommandError(f"{source} cannot be {value!r}: {error.message}", 2) from None
    return path


def _read(path: Path) -> dict[str, object]:
    with path.open("rb") as file:
        data = file.read(FILE_BYTES + 1)
    if len(data) > FILE_BYTES:
        raise CommandError(f"{path} is no settings file: it has more than {FILE_BYTES:,} bytes", 2)
    try:
        return tomllib.loads(data.decode("utf-8-sig"))
    except (ValueError, RecursionError) as error:
        raise CommandError(f"{path} is not TOML: {error}", 2) from None


def _items(value: object) -> list[str]:
    if isinstance(value, dict):
        return [f"{key}={each}" for key, each in value.items()]
    return list(map(str, value)) if isinstance(value, list) else [str(value)]


Config = Annotated[
    Path | None,
    typer.Option(
        "--config",
        metavar="FILE",
        envvar=f"{PREFIX}CONFIG",
        is_eager=True,
        callback=_load,
        help="A TOML file with any of these options. Variables such as `CAUSALCAST_LISTEN` override it, flags both.",
    ),
]
