"""`causalcast stacks`: the registry as a table."""

import textwrap
from typing import Annotated, Final, NamedTuple

import msgspec
import typer

from causalcast.protocols import PROPERTIES, STACKS, Stack
from causalcast.protocols import stack as stack_named
from causalcast.protocols.capabilities import CAPABILITIES
from causalcast.protocols.stacks import SOCKETS


class PublishedSystem(NamedTuple):
    """One of the five systems."""

    title: str
    work: str
    stack: str
    """The stack to deploy."""
    promise: str
    """What it gives beyond causal order, and at what price."""


SYSTEMS: Final = (
    PublishedSystem(
        "TCB",
        "Younes 2023",
        "tcb-dynamic",
        "One hop, tags that show what is concurrent, stability, journals. Each member connects to all others.",
    ),
    PublishedSystem(
        "PC-broadcast",
        "Nédelec 2018",
        "pc",
        "Hundreds of members with few links each, and constant metadata. Every payload crosses every link.",
    ),
    PublishedSystem(
        "CPTCast",
        "Dias 2020",
        "cptcast",
        "Hundreds of members, each of which gets about one copy of a payload. Paths are longer.",
    ),
    PublishedSystem(
        "VCube-PS",
        "de Araujo 2019",
        "vcube-ps",
        "Topics that reach only their subscribers, each in its own order. The names are listed in advance.",
    ),
    PublishedSystem(
        "LoCaMu",
        "Santos 2019",
        "locamu",
        "A tree of sites whose nodes know only their neighbourhood. It waits if too many consecutive nodes are down.",
    ),
)


class StackRow(msgspec.Struct, frozen=True):
    """What the registry says of one stack, as plain values."""

    name: str
    summary: str
    promises: tuple[str, ...]
    members: str
    links: str
    topics: bool
    recovers: bool
    """Whether a process survives a crash with what it had written down."""
    suspects: bool
    """Whether its members go on without those who are taken for crashed."""
    message_cost: str
    process_cost: str
    source: str
    survives_crashes: bool
    sockets: str
    """What the stack is fit for on sockets: service, fixed or experiment."""
    capabilities: tuple[str, ...]

    @property
    def promised(self) -> str:
        """The promises as the tables show them."""
        return " ".join(self.promises) + ("" if self.survives_crashes else " (P2 only without crashes)")

    @property
    def features(self) -> str:
        """The capabilities for which a narrow table has room."""
        return ", ".join(name for name in ("journal", "topics", "unsubscribe") if name in self.capabilities)


def stack_rows() -> list[StackRow]:
    """Return the registry, one row a stack, in its order."""
    return [_row(stack) for stack in STACKS.values()]


def _row(stack: Stack) -> StackRow:
    return StackRow(
        name=stack.name,
        summary=stack.summary,
        promises=tuple(sorted(stack.promises)),
        members="dynamic" if stack.dynamic else "static",
        links="sessions" if stack.session_links else "FIFO" if stack.fifo_links else "any order",
        topics=stack.topics,
        recovers=stack.recovers,
        suspects=stack.suspects,
        message_cost=stack.message_cost,
        process_cost=stack.process_cost,
        source=stack.source,
        survives_crashes=stack.survives_crashes,
        sockets=stack.sockets,
        capabilities=tuple(name for name in CAPABILITIES if name in stack.capabilities),
    )


def stacks(
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
    name: Annotated[str | None, typer.Argument(metavar="[NAME]", help="One stack, with its costs and source.")] = None,
) -> None:
    """List the five systems and the other protocol stacks, or show what one guarantees and costs.

    A stack is named with `--stack` in the other commands. The properties P1 to P8 are explained below the table.
    """
    rows = stack_rows() if name is None else [_row(stack_named(name))]
    if json:
        print(msgspec.json.encode({"stacks": rows, "properties": PROPERTIES, "capabilities": CAPABILITIES}).decode())
    elif name is None:
        _show_all(rows)
    else:
        _show_one(rows[0])


def _show_all(rows: list[StackRow]) -> None:
    print("The five systems. Each delivers a message at most once, and never before its causes.\n")
    for system in SYSTEMS:
        print(f"{system.title} ({system.work}): --stack {system.stack}")
        print(textwrap.fill(system.promise, 80, initial_indent="    ", subsequent_indent="    "))
    print("\nAll stacks, with the variants and the works' baselines:\n")
    lines = [("stack", "promises", "sockets", "has")]
    for row in rows:
        promises = " ".join(each + "*" * (each == "P2" and not row.survives_crashes) for each in row.promises)
        lines.append((row.name, promises, row.sockets, row.features))
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print("  ".join(map(str.ljust, line, widths)).rstrip())
    print()
    for name, meaning in PROPERTIES.items():
        print(f"{name}  {meaning}")
    print("*   only without crashes\n")
    for name, meaning in SOCKETS.items():
        print(f"{name:12}{meaning}")
    print("\nStart with tcb-dynamic. `causalcast stacks NAME` describes one stack, with all that it has.")


def _show_one(row: StackRow) -> None:
    print(f"{row.name}: {row.summary}\n")
    facts = {
        "promises": row.promised,
        "members": row.members,
        "sockets": f"{row.sockets}: {SOCKETS[row.sockets]}",
        "links": row.links,
        "has": "\n             ".join(
            f"{name}: {meaning}" for name, meaning in CAPABILITIES.items() if name in row.capabilities
        ),
        "per message": row.message_cost,
        "per process": row.process_cost,
        "source": row.source,
    }
    for heading, fact in facts.items():
        print(f"{heading:13}{fact}")
