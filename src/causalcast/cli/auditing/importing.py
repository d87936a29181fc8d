"""`causalcast import`: bring traces of other systems into the form that the audit judges."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer

from causalcast.cli.auditing.privacy import as_private_as
from causalcast.cli.common.console import stderr_console, stdout_console
from causalcast.cli.common.errors import CommandError

if TYPE_CHECKING:
    from causalcast.trace.importers import Imported, Item

EXIT_UNUSABLE: Final = 2


class Format(StrEnum):
    """The formats that can be imported."""

    shiviz = "shiviz"
    tla = "tla"
    opentelemetry = "opentelemetry"
    jaeger = "jaeger"
    zipkin = "zipkin"
    schema1 = "schema1"


@as_private_as("files")
def import_(  # noqa: PLR0913, PLR0917 - one argument an option
    source: Annotated[Format, typer.Argument(metavar="FORMAT", help="What wrote the logs.")],
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", help="The logs of one run.")],
    out: Annotated[Path, typer.Option(metavar="DIR", help="A new or empty directory for the import.")],
    regex: Annotated[
        str | None, typer.Option(metavar="REGEX", help="shiviz: matches an event; needs `(?<host>)` and `(?<clock>)`.")
    ] = None,
    delimiter: Annotated[
        str | None, typer.Option(metavar="REGEX", help="shiviz: separates executions; `(?<trace>)` names them.")
    ] = None,
    broadcast: Annotated[
        str | None, typer.Option(metavar="REGEX", help="shiviz: events that broadcast the `(?<message>)`.")
    ] = None,
    deliver: Annotated[
        str | None, typer.Option(metavar="REGEX", help="shiviz: events that deliver the `(?<message>)`.")
    ] = None,
    crash: Annotated[
        str | None, typer.Option(metavar="REGEX", help="shiviz: events that say the host crashed.")
    ] = None,
    field: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=PLACE", help="tla: where a line has its clock, as clock=pkt.vc. Repeatable."),
    ] = None,
    gaps: Annotated[
        bool, typer.Option("--gaps", help="The logs are incomplete: check the order of the logged events.")
    ] = False,
) -> None:
    """Turn logs of other systems into a directory that `causalcast audit` can read.

    Unusable rows are skipped and reported. An audit of the directory then fails, because their events are
    unknown. Exit status: 0 imported, 2 nothing could be imported.

    Examples:

    - `causalcast import shiviz chord.log --out build/chord`

    - `causalcast import shiviz app.log --regex '(?<event>.*)\\n(?<host>\\S*) (?<clock>{.*})' --out build/app`

    - `causalcast import tla trace.ndjson --out build/trace && causalcast audit build/trace`
    """
    given = {"regex": regex, "delimiter": delimiter, "broadcast": broadcast, "deliver": deliver, "crash": crash}
    _refuse_foreign(source, Format.shiviz, [name for name, value in given.items() if value is not None])
    _refuse_foreign(source, Format.tla, ["field"] if field else [])
    if gaps and source is Format.schema1:
        raise CommandError("--gaps: only for logs with clocks or spans, not for schema1", EXIT_UNUSABLE)
    from causalcast.trace.importers import ClockedEvent, write_import  # noqa: PLC0415 - for a quick start

    skipped = Counter[str]()
    items = _importer(source, given, field or [], skipped)(*dict.fromkeys(files))
    if gaps:
        items = (msgspec.structs.replace(item, gaps=True) if isinstance(item, ClockedEvent) else item for item in items)
    _print(write_import(items, out), out)
    for what, number in skipped.items():
        stdout_console().print(f"Skipped {what}: {number}", markup=False, highlight=False)


def _importer(
    source: Format, given: dict[str, str | None], field: list[str], skipped: Counter[str]
) -> Callable[..., Iterator[Item]]:
    from causalcast.trace import importers  # noqa: PLC0415

    if source is Format.shiviz:
        named = {"event" if name == "regex" else name: value for name, value in given.items() if value is not None}
        patterns = importers.ShivizPatterns(**named)
        return partial(importers.shiviz, patterns=patterns)
    if source is Format.tla:
        fields = importers.TlaFields(**dict(_place(text) for text in field))
        return partial(importers.tla, fields=fields)
    if source is Format.schema1:
        return importers.schema1
    spans = {Format.jaeger: importers.jaeger, Format.zipkin: importers.zipkin}.get(source, importers.opentelemetry)
    return partial(spans, skipped=skipped)


def _place(text: str) -> tuple[str, str]:
    from causalcast.trace.importers import TlaFields  # noqa: PLC0415

    known = tuple(TlaFields.__dataclass_fields__)
    name, _, place = text.partition("=")
    if name not in known or not place:
        raise CommandError(f"--field: {text!r} is not NAME=PLACE; names are {', '.join(known)}", EXIT_UNUSABLE)
    return name, place


def _refuse_foreign(source: Format, owner: Format, options: list[str]) -> None:
    if options and source is not owner:
        named = ", ".join(f"--{option}" for option in options)
        raise CommandError(f"{named}: only for {owner}, not for {source}", EXIT_UNUSABLE)


def _print(imported: Imported, out: Path) -> None:
    console = stdout_console()
    complaints = stderr_console()
    kinds = ", ".join(f"{number} {kind}" for kind, number in sorted(imported.kinds.items()))
    parts = [f"{imported.events} rows of schema 1 ({kinds})"] if imported.events else []
    if imported.clocked:
        parts.append(f"{imported.clocked} events with clocks or causes")
    text = f"{out}: {' and '.join(parts)} of {len(imported.processes)} processes"
    console.print(text, markup=False, highlight=False, soft_wrap=True)
    for row in imported.first_rejected:
        complaints.print(
            f"Set aside: {row.file}:{row.line}: {row.reason}", markup=False, highlight=False, soft_wrap=True
        )
    if imported.rejected > len(imported.first_rejected):
        complaints.print(f"... and {imported.rejected - len(imported.first_rejected)} more", markup=False)
