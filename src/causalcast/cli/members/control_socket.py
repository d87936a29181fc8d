"""The two ways in which every command takes a node's control socket: as its last argument, or with `--control`."""

from pathlib import Path
from typing import Annotated

import typer

from causalcast.cli.common.errors import CommandError

SocketArgument = Annotated[
    str | None,
    typer.Argument(metavar="PATH", help="The control socket of the node: what it was given with `--control`."),
]
SocketOption = Annotated[
    str | None, typer.Option("--control", metavar="PATH", help="The control socket, instead of the argument.")
]


def named_node(argument: str | None, option: str | None) -> str:
    """Return whichever of the two is given. Raises `CommandError` if neither is, or if they differ."""
    if argument and option and argument != option:
        raise CommandError(f"two nodes are named, {argument} and --control {option}: give one of them", 2)
    if named := argument or option:
        return named
    raise CommandError("name the node's control socket, as PATH or as --control PATH", 2)


def is_address(text: str) -> bool:
    """Return whether `text` means `HOST:PORT` rather than a file."""
    return ":" in text and "/" not in text and not Path(text).exists()


def socket_path(argument: str | None, option: str | None) -> Path:
    """Return the control socket that a command was given. Raises `CommandError`."""
    named = named_node(argument, option)
    if is_address(named):
        raise CommandError(f"{named} is not a control socket: give the path that the node has as --control", 2)
    return Path(named)
