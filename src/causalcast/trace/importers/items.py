"""What importers yield, the limits they keep, and the lines of a file read within these limits."""

import reprlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Annotated, Final, TypeAlias

import msgspec

from causalcast.model import CausalcastError
from causalcast.trace.schema import TraceEvent

CLOCKS_FILE: Final = "clocks.import"
"""Where an import leaves its clocked events, as JSON lines. The name keeps it out of the traces of its folder."""
REJECTED_FILE: Final = "rejected.import"
MAX_LINE_BYTES: Final = 1 << 20
"""A longer line is set aside unread."""
MAX_LOG_BYTES: Final = 1 << 30
"""A larger file is refused where a format has to be read as a whole."""
MAX_TEXT: Final = 200
"""Characters of an event's own text that are kept to show it."""
MAX_COUNT: Final = 2**63 - 1
_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=MAX_COUNT)]


def unfinished(path: Path) -> Path:
    """Return the name that a file of an import has until it is whole."""
    return path.with_name(f".{path.name}.tmp")


class ImportUnusable(CausalcastError, ValueError):  # noqa: N818
    """A file has nothing that can be imported. The message says what was looked for, and what to do."""

    def __init__(self, path: Path, reason: str, line: int | None = None) -> None:
        where = f"{path}" if line is None else f"{path}:{line}"
        super().__init__(f"{where}: {reason}")
        self.path = path
        self.line = line
        self.reason = reason


class ClockedEvent(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """An event of a log that carries vector clocks, or that names its causes; see `docs/addons/audit/broadcasts.md`."""

    process: str
    file: str
    line: int
    clock: dict[str, int] | None = None
    """Process to number of its events known here, this event included. `None`: the log carries no clocks."""
    sends: str | None = None
    """The message that starts here."""
    receives: tuple[str, ...] | None = None
    """The messages that arrive here; `None` where the log does not say."""
    exact: bool = False
    """Whether the clock may have grown by nothing but `receives` and the event itself."""
    execution: str | None = None
    """The execution of the event, if one file has several. Executions are judged apart."""
    text: str | None = None
    gaps: bool = False
    """Whether the log is known to have only some of the events."""


class Rejected(msgspec.Struct, frozen=True, gc=False):
    """A row that was set aside."""

    file: str
    line: int
    reason: str
    text: str


Item: TypeAlias = TraceEvent | ClockedEvent | Rejected


def lines_of(path: Path, file: IO[bytes], most: int = MAX_LINE_BYTES) -> Iterator[tuple[int, bytes] | Rejected]:
    """Yield the lines of a file with their numbers, empty ones left out; one of over `most` bytes is `Rejected`."""
    number = 0
    while line := file.readline(most + 1):
        number += 1
        if len(line) > most and not line.endswith(b"\n"):
            start = line[:MAX_TEXT]
            while (rest := file.readline(most)) and not rest.endswith(b"\n"):
                pass
            yield rejected(path, number, f"longer than {most:,} bytes", start)
        elif line.strip():
            yield number, line


def json_lines_of(path: Path, file: IO[bytes]) -> Iterator[tuple[int, bytes] | Rejected]:
    """Yield the lines of a file as `lines_of` does, or raise `ImportUnusable` for an array that spans lines."""
    for line in lines_of(path, file):
        if line == (1, b"[\n"):
            raise ImportUnusable(path, "a JSON array of many lines; write one object a line, as jq -c '.[]' does")
        yield line


def rejected(path: Path, line: int, reason: str, text: bytes | str) -> Rejected:
    """Return a row that is set aside, with its text truncated to `MAX_TEXT` characters."""
    shown = text[: 4 * MAX_TEXT].decode("utf-8", "replace") if isinstance(text, bytes) else text
    return Rejected(str(path), line, reason, shown.rstrip("\r\n")[:MAX_TEXT])


def whole_clock(value: object) -> dict[str, int]:
    """Return a vector clock read from JSON without its zero entries, which say nothing (ShiViz drops them too).

    It may be an object or a list of pairs, as TLA+ writes a function whose domain is not text.

    Raises:
        ValueError: it is not processes, each once, with whole numbers from 0 to 2^63 - 1.
    """
    pairs = list(value.items()) if isinstance(value, dict) else value
    if not (isinstance(pairs, list) and pairs and all(map(_is_pair, pairs))):
        raise ValueError(f"""the clock is {reprlib.repr(value)}, expected one like {{"a": 1}} or [["a", 1]]""")
    clock: dict[str, int] = {}
    for key, given in pairs:
        name = process_name(key)
        if name is None or name in clock:
            raise ValueError(f"the clock has {f'two entries of {name!r}' if name else 'an entry without a name'}")
        try:
            plain = type(given) is int and 0 <= given <= MAX_COUNT
            clock[name] = given if plain else msgspec.convert(given, _Count, strict=False)
        except msgspec.ValidationError:
            entry = f"the clock's entry of {name[:MAX_TEXT]!r} is {reprlib.repr(given)}"
            raise ValueError(f"{entry}, expected a whole number from 0 to 2^63 - 1") from None
    return {name: count for name, count in clock.items() if count}


def _is_pair(value: object) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2


def process_name(value: object) -> str | None:
    """Return the process that text or a whole number names, `None` for any other value."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return str(value) or None if type(value) in (str, int) else None
