"""NDJSON traces with vector clocks, as users of TLA+ write them to check an implementation against its specification.

Each line is an object with the process, its vector clock and what happened: `>` a send, `<` a reception, anything
else an event of the process alone. Lines stand in any order. A line without a clock sets parameters (`{"N": 5}`)
and is no event. This is the form of EWD998ChanTrace in tlaplus/Examples; `TlaFields` names other fields.
Where it cannot be told which events are receptions, any event may be one.

`--field clock=vc` says where a field is. This works for `event`, `process`, `clock`, `sender`, `receiver` and
`message`. `--field send=Ask` gives the word for a send, and `--field receive=...` that for a reception.

The k-th send of a content between two nodes is paired with its k-th reception. If there are more receptions than sends,
the finding is `unlogged-send`, and the messages with that content stay unpaired.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Any, Final

import msgspec

from causalcast.trace.importers.items import (
    MAX_TEXT,
    ClockedEvent,
    ImportUnusable,
    Item,
    Rejected,
    json_lines_of,
    process_name,
    rejected,
    whole_clock,
)
from causalcast.trace.importers.text import open_log

_SENDS: Final = frozenset({"send", "sent", "snd"})
_RECEPTIONS: Final = frozenset({"receive", "received", "recv", "rcv"})


@dataclass(frozen=True, slots=True)
class TlaFields:
    """Where a line has what: names of fields, with dots into nested objects."""

    event: str = "event"
    process: str = "node"
    clock: str = "pkt.vc"
    sender: str = "pkt.snd"
    receiver: str = "pkt.rcv"
    message: str = "pkt.msg"
    send: str = ">"
    """The value of `event` that is a send."""
    receive: str = "<"


def tla(*paths: str | os.PathLike[str], fields: TlaFields | None = None) -> Iterator[Item]:
    """Yield a `ClockedEvent` for each line that carries a clock.

    A message is named by sender, receiver and content. Several may have one name: the audit pairs the k-th send of
    a name with its k-th reception. Clocks may grow only by what is received. Line by line, in constant memory.

    Raises:
        ImportUnusable: no line has the process or the clock where `fields` says.
        OSError: the file cannot be read.
    """
    names = fields or TlaFields()
    found = False
    with contextlib.ExitStack() as stack:
        pipes = {path: stack.enter_context(open_log(path)) for path in map(Path, paths) if path.is_fifo()}

        def rows() -> Iterator[_TlaRow | Rejected]:
            for path in map(Path, paths):
                with contextlib.nullcontext(pipes[path]) if path in pipes else open_log(path) as file:
                    yield from _rows(path, file, names)

        told = _with_receptions((row.fields for row in rows() if isinstance(row, _TlaRow)), names)
        for row in rows():
            found = True
            yield row if isinstance(row, Rejected) else _item(row, told or names, exact=told is not None)
    if paths and not found:
        advice = "say where they are by --field process=PLACE --field clock=PLACE"
        raise ImportUnusable(Path(paths[0]), f"no line has {names.process} or {names.clock}; {advice}")


@dataclass(frozen=True, slots=True)
class _TlaRow:
    path: Path
    line: int
    text: bytes
    fields: dict[str, Any]


def _rows(path: Path, file: IO[bytes], names: TlaFields) -> Iterator[_TlaRow | Rejected]:
    """Yield the objects of a file that are events. A line may have an array of them."""
    file.seek(0)
    for line in json_lines_of(path, file):
        if isinstance(line, Rejected):
            yield line
            continue
        number, text = line
        try:
            value = msgspec.json.decode(text)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            yield rejected(path, number, _told(error), text)
            continue
        for row in value if isinstance(value, list) and value else [value]:
            if not isinstance(row, dict):
                yield rejected(path, number, "not a JSON object", text)
            elif _at(row, names.clock) is not None or _at(row, names.process) is not None:
                yield _TlaRow(path, number, text, row)


def _with_receptions(rows: Iterable[dict[str, Any]], names: TlaFields) -> TlaFields | None:
    """Return `names` with the trace's words for a send and a reception, `None` where these cannot be told.

    Words like `send` and `receive` count if exactly their events have a sender and a receiver.
    """
    addressed = set[str]()
    others = set[str]()
    for row in rows:
        kind = _kind(row, names)
        if kind == names.receive:
            return names
        if None in (_at(row, names.sender), _at(row, names.receiver)):
            others.update({kind} if kind.lower() in _SENDS | _RECEPTIONS else ())
        elif len(addressed) <= 2:
            addressed.add(kind)
    if len(addressed) == 2 and not others:
        receive, send = sorted(addressed, key=lambda kind: kind.lower() in _SENDS)
        if send.lower() in _SENDS and receive.lower() in _RECEPTIONS:
            return replace(names, send=send, receive=receive)
    # A trace that calls its sends as expected would call a reception so too.
    return names if addressed == {names.send} else None


def _item(row: _TlaRow, names: TlaFields, *, exact: bool) -> Item:
    """Return a line as a clocked event, or as a rejected row. `exact` says that all receptions are recognised."""
    kind = _kind(row.fields, names)
    try:
        process = _name(row.fields, names, "process")
        if (given := _at(row.fields, names.clock)) is None:
            raise ValueError(f"no clock at {names.clock}; say where it is by --field clock=PLACE")
        clock = whole_clock(given)
        message = _message(row.fields, names, process) if kind in (names.send, names.receive) else None
    except (ValueError, RecursionError) as error:
        return rejected(row.path, row.line, _told(error), row.text)
    receives = (message,) if message is not None and kind == names.receive else ()
    return ClockedEvent(
        process,
        str(row.path),
        row.line,
        clock,
        sends=message if kind == names.send else None,
        receives=receives if exact else None,
        exact=exact,
        text=f"{kind} {message or ''}".strip()[:MAX_TEXT],
    )


def _message(row: dict[str, Any], names: TlaFields, process: str) -> str:
    sender = _name(row, names, "sender")
    receiver = _name(row, names, "receiver")
    field_path, end = (names.sender, sender) if _kind(row, names) == names.send else (names.receiver, receiver)
    if end != process:
        raise ValueError(f"{names.process} is {process!r}, and {field_path} is {end!r}")
    return f"{sender}>{receiver} {msgspec.json.encode(_at(row, names.message), order='sorted').decode()}"


def _kind(row: dict[str, Any], names: TlaFields) -> str:
    return (process_name(_at(row, names.event)) or "").strip()


def _at(row: dict[str, Any], field_path: str) -> Any:
    value: Any = row
    for name in field_path.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _name(row: dict[str, Any], names: TlaFields, field: str) -> str:
    field_path = getattr(names, field)
    name = process_name(_at(row, field_path))
    if name is None:
        raise ValueError(f"{field_path} names no process; say where the {field} is by --field {field}=PLACE")
    return name


def _told(error: Exception) -> str:
    if isinstance(error, RecursionError):
        return "nested too deeply"
    if isinstance(error, UnicodeDecodeError):
        return "not UTF-8"
    return f"not JSON: {error}" if isinstance(error, msgspec.DecodeError) else str(error)
