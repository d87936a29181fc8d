"""These commands ask a running node through its control socket: `status`, `members`, `evict` and others."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.table import Table
from rich.text import Text

from causalcast.cli.common.console import stdout_console
from causalcast.cli.common.errors import CommandError
from causalcast.daemon.control import ask_status, ask_to_evict, ask_to_found, ask_to_leave, ask_to_resync, confirm_move
from causalcast.daemon.health import why_not_ready
from causalcast.printable import printable
from causalcast.runtime import Status
from causalcast.runtime.journal.database import forget_address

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
    state = msgspec.convert(answer, Status)
    fault = why_not_ready(state)
    if json:
        print(msgspec.json.encode(answer).decode())
    elif check:
        print(f"not ready: {fault}" if fault else "ready")
    else:
        _show(state)
    if check and fault:
        raise typer.Exit(1)


def _show(state: Status) -> None:
    console = stdout_console()

    def say(label: str, value: object) -> None:
        console.print(printable(f"{label:<11} {value}"), markup=False, highlight=False, soft_wrap=True)

    say("member", f"{state.identity or state.name} of {state.group}, {state.stack}, at {state.address}")
    say("version", state.version or "unknown")
    say("phase", f"{state.phase}: {state.waiting}" if state.waiting else state.phase)
    say("members", f"{len(state.members)}, {state.connected} of {len(state.links)} links up")
    for field in _FIELDS:
        say(field, f"{getattr(state, field):,}")
    if state.obstacle:
        say("waits for", state.obstacle)
    if state.conflict:
        say("conflict", state.conflict)
    if state.isolation:
        say("isolated", f"{state.isolation}; see `causalcast moved --help`")
    if state.exposure:
        say("exposed", state.exposure)
    if state.difference:
        say("difference", state.difference)
    for gap in state.given_up:
        say("given up", f"{gap.origin}:{gap.first} to {gap.last}")
    if state.alone:
        say("alone", "it has no neighbour, and looks for others")
    if state.lagging:
        say("lagging", ", ".join(state.lagging))
    for name, seconds in state.silent.items():
        say("silent", f"{name} for {seconds:,.0f} s")
    for table, size in state.tables.items():
        say("table", f"{table} {size:,}")
    console.print(_links(state))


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
    state = msgspec.convert(answer, Status)
    up = {link.peer: link.connected for link in state.links}
    console = stdout_console()
    for name in state.members:
        shown = "this node" if name == (state.identity or state.name) else "up" if up.get(name) else "down"
        console.print(f"{printable(name)}  {shown}", markup=False, highlight=False, soft_wrap=True)


def _links(state: Status) -> Table:
    table = Table("link to", "state", "not acknowledged", "bytes", "why it was down last", title=None)
    for link in state.links:
        shown = "up" if link.connected else "down"
        table.add_row(
            Text(printable(link.peer)),
            shown,
            f"{link.unacknowledged:,}",
            f"{link.resend_bytes:,}",
            Text(printable(link.reason or "")),
        )
    return table


def found(
    control: Annotated[Path, typer.Option(metavar="PATH", help="The control socket of a node that waits.")],
) -> None:
    """Found a group although some addresses of the `--join` list do not answer.

    Run it for one node only, and only if the missing ones are in no group: two groups are never merged.

    Exits with 2 if no node answers there, or it is a member already.

    Examples:

    - `causalcast found --control /run/paris.sock`
    """
    state = ask_to_found(control)
    print(f"{state['name']} {'is a member of' if state['phase'] == 'member' else 'is founding'} {state['group']}")


def evict(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The member that has crashed.")],
    control: Annotated[
        Path, typer.Option(metavar="PATH", help="The control socket of a node that is well; see `causalcast node`.")
    ],
) -> None:
    """Have a group go on without a member that has crashed, on the stack `tcb-dynamic`.

    The other members agree on what it has sent: what any of them has, all get. Then nobody waits for it any more, and
    messages become stable again. One that is alive after all is told, and ends with status 4.

    Exits with 2 if no node answers there, or it knows no such member.

    Examples:

    - `causalcast evict london --control /run/paris.sock`
    """
    if ask_to_evict(control, name):
        print(f"{name} is evicted")
    else:
        print(f"{name} is being evicted: the other members have not all agreed yet")


def moved(
    control: Annotated[Path | None, typer.Option(metavar="PATH", help="The control socket of the node.")] = None,
    journal: Annotated[Path | None, typer.Option(metavar="FILE", help="Instead: a journal that is not in use.")] = None,
) -> None:
    """Confirm that a member with `--pin-address` has moved to a new address, so that it goes back to its group.

    Never run it for a copy: that would take the member's place, and its writes would reach the group.

    Exits with 2 if no node answers there, or the journal cannot be opened.

    Examples:

    - `causalcast moved --control /run/paris.sock`

    - `causalcast moved --journal paris.journal`
    """
    if control is not None and journal is None:
        print("it goes back to its group" if confirm_move(control) else "it was not isolated: nothing has changed")
    elif journal is not None and control is None:
        forget_address(journal)
        print(f"{journal} will take the address of its next start")
    else:
        raise CommandError("give either --control of a running node, or --journal of a stopped one", 2)


def resync(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The member whose history is to count.")],
    control: Annotated[Path, typer.Option(metavar="PATH", help="The control socket of the node that gives way.")],
) -> None:
    """Have a node give way to another member, on the stack `tcb-dynamic`. This settles a conflict that `status` shows.

    The node ends with status 4, as an evicted one does. Started again, it joins through that member, and prints the
    messages that it has given up as `lost`.

    Exits with 2 if no node answers there, or it cannot reach that member.

    Examples:

    - `causalcast resync paris --control /run/london.sock`
    """
    ask_to_resync(control, name)
    print(f"it gives way to {name}")


def leave(
    control: Annotated[
        Path, typer.Option(metavar="PATH", help="The control socket of the node; see `causalcast node`.")
    ],
) -> None:
    """Have a node leave its group for good and end, where members come and go.

    Without a journal any end is that. A node with a journal that is ended by a signal is expected back; this is how it
    leaves. Its journal is of no use after that.

    Exits with 2 if no node answers there, or its members are fixed.

    Examples:

    - `causalcast leave --control /run/paris.sock`
    """
    if ask_to_leave(control):
        print("it has left")
    else:
        print("it is leaving: not all other members have let go of it yet")
