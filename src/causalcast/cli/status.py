"""`causalcast status` and `causalcast members`: how a running node is doing."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.table import Table
from rich.text import Text

from causalcast.cli.console import stdout_console
from causalcast.cli.control import ask_status
from causalcast.cli.health import why_not_ready
from causalcast.runtime import Status

ControlSocket = Annotated[
    Path, typer.Argument(metavar="PATH", help="The control socket of the node: what it was given with `--control`.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")]

_FIELDS = ("broadcasts", "deliveries", "stable", "untaken", "pending", "unstable")


def status(
    path: ControlSocket,
    *,
    json: AsJson = False,
    check: Annotated[
        bool, typer.Option("--check", help="Print one line; exit with 1 unless the node can broadcast.")
    ] = False,
) -> None:
    """Show how a running node is doing: its counts, what waits, its tables and its links.

    Exits with 2 if no node answers there.

    Examples:

    - `causalcast status /run/paris.sock`

    - `causalcast status /run/paris.sock --json | jq .unstable`
    """
    answer = ask_status(path)
    found = msgspec.convert(answer, Status)
    fault = why_not_ready(found)
    if json:
        print(msgspec.json.encode(answer).decode())
    elif check:
        print(f"not ready: {fault}" if fault else "ready")
    else:
        _show(found)
    if check and fault:
        raise typer.Exit(1)


def _show(found: Status) -> None:
    console = stdout_console()

    def say(label: str, value: object) -> None:
        console.print(f"{label:<11} {value}", markup=False, highlight=False, soft_wrap=True)

    say("member", f"{found.identity or found.name} of {found.group}, {found.stack}, at {found.address}")
    say("version", found.version or "unknown")
    say("phase", f"{found.phase}: {found.waiting}" if found.waiting else found.phase)
    say("members", f"{len(found.members)}, {found.connected} of {len(found.links)} links up")
    for field in _FIELDS:
        say(field, f"{getattr(found, field):,}")
    if found.obstacle:
        say("waits for", found.obstacle)
    if found.conflict:
        say("conflict", found.conflict)
    if found.alone:
        say("alone", "it has no neighbour, and looks for others")
    if found.lagging:
        say("lagging", ", ".join(found.lagging))
    for name, seconds in found.silent.items():
        say("silent", f"{name} for {seconds:,.0f} s")
    for table, size in found.tables.items():
        say("table", f"{table} {size:,}")
    console.print(_links(found))


def members(path: ControlSocket, *, json: AsJson = False) -> None:
    """List the members that a running node knows, and the state of its links to them.

    Exits with 2 if no node answers there.

    Examples:

    - `causalcast members /run/paris.sock`
    """
    answer = ask_status(path)
    if json:
        print(msgspec.json.encode({"members": answer["members"], "links": answer["links"]}).decode())
        return
    found = msgspec.convert(answer, Status)
    up = {link.peer: link.connected for link in found.links}
    console = stdout_console()
    for name in found.members:
        state = "this node" if name == (found.identity or found.name) else "up" if up.get(name) else "down"
        console.print(f"{name}  {state}", markup=False, highlight=False, soft_wrap=True)


def _links(found: Status) -> Table:
    table = Table("link to", "state", "not acknowledged", "bytes", "why it was down last", title=None)
    for link in found.links:
        state = "up" if link.connected else "down"
        table.add_row(
            Text(link.peer), state, f"{link.unacknowledged:,}", f"{link.resend_bytes:,}", Text(link.reason or "")
        )
    return table
