"""`causalcast found`: have a node that waits for its whole `--join` list begin the group."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from causalcast.cli.control import ask_to_found


def found(
    control: Annotated[Path, typer.Option(metavar="PATH", help="The control socket of a node that waits.")],
) -> None:
    """Found a group although some addresses of the `--join` list do not answer.

    Run it for one node only, and only if the missing ones are in no group: two groups are never merged.

    Exits with 2 if no node answers there, or it is a member already.

    Examples:

    - `causalcast found --control /run/paris.sock`
    """
    status = ask_to_found(control)
    print(f"{status['name']} {'is a member of' if status['phase'] == 'member' else 'is founding'} {status['group']}")
