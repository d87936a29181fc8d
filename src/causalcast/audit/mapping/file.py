"""The mapping file: its tables, and the message for each mistake in it. `docs/audit/mapping.md` has the format."""

from __future__ import annotations

import difflib
import re
import tomllib
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

import msgspec

from causalcast.audit.errors import InputUnusable
from causalcast.audit.events import EVENT_CODES
from causalcast.audit.reading.storage import named_errors, open_file
from causalcast.audit.reading.values import shown
from causalcast.audit.rules import DEFAULT_RULES, Rules, Wildcards
from causalcast.trace.encoding import encoding_of

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

MappingSource: TypeAlias = "str | Path | Mapping[str, Any] | LogMapping"
"""The path of a mapping file, or its tables as dictionaries."""

VERSION: Final = 1
MAX_BYTES: Final = 2**20
FIELDS: Final = ("process", "event", "id", "topic", "time", "peer", "size")
NANOSECONDS: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
"""A field within a text that is made of several: `{service}/{pod}`."""
FILE, FOLDER, CONTAINER = "$file", "$folder", "$container"
"""Fields that no line has: the names of its file and folder, and the prefix that `docker compose logs` gives it."""


class Options(msgspec.Struct, frozen=True):
    """The table `[options]`. All but the first two are arguments of `run_audit`, which win over them."""

    order: str = "lines"
    time_unit: str | None = None
    processes: int | tuple[str, ...] | None = None
    crashed: tuple[str, ...] = ()
    properties: tuple[str, ...] | None = None
    members_throughout: bool = False
    grace: float | None = None
    across_topics: bool = False
    wildcards: str = "auto"

    def rules(self, given: Rules = DEFAULT_RULES) -> Rules:
        """Return the rules of the mapping where the `given` ones say nothing. Raises as `Rules` does."""
        members = given if given.members_throughout or given.grace is not None else self
        return Rules(
            members.members_throughout,
            members.grace,
            self.across_topics if given.across_topics is None else given.across_topics,
            cast("Wildcards", self.wildcards) if given.wildcards == "auto" else given.wildcards,
        )


@dataclass(frozen=True)
class LogMapping:
    """A mapping that was checked; messages call it `name`."""

    name: str
    fields: dict[str, tuple[str, ...]]
    """For each of `FIELDS` that is given, the places where a line may have it; the first that it has counts."""
    events: dict[str, str]
    """From a word of the logs, in lower case and maybe with `*`, to the event that it means."""
    options: Options

    def word_for(self, value: str) -> str | None:
        """Return the key of `events` that a value of the field `event` matches."""
        word = _folded(value)
        if word in self.events:
            return word
        return next((key for key in self.events if "*" in key and fnmatchcase(word, _only_stars(key))), None)

    def paths(self, *names: str) -> list[str]:
        """Return the paths that some fields are made of, by default those of all."""
        places = [place for name in names or self.fields for place in self.fields.get(name, ())]
        return [path for place in places for path in PLACEHOLDER.findall(place) or [place]]

    def spelled(self, name: str) -> str:
        """Return a field as the logs call it, for a message."""
        return " or ".join(self.fields[name])

    def words(self, event: str) -> str:
        """Return the words that mean an event, for a message."""
        return " or ".join(repr(word) for word, meant in self.events.items() if meant == event)

    @cached_property
    def mention(self) -> re.Pattern[str]:
        """Finds the word of a mapped event in text of any syntax."""
        longest = (max(word.split("*"), key=len).strip() for word in self.events)
        return re.compile(rf"(?<![^\W_])(?:{'|'.join(map(re.escape, longest))})(?![^\W_])", re.IGNORECASE)

    @cached_property
    def assignment(self) -> re.Pattern[str]:
        """Finds such a word as the value of the field `event`, in text of any syntax."""
        keys = "|".join(re.escape(path.rpartition(".")[2]) for path in self.paths("event"))
        return re.compile(rf"""\b(?:{keys})[\\"' ]{{0,4}}[:=][\\"' ]{{0,4}}{self.mention.pattern}""", re.IGNORECASE)


def load_mapping(source: MappingSource) -> LogMapping:
    """Read and check a mapping.

    Raises:
        InputUnusable: it cannot be read or has a mistake; the message names the line or the key.
    """
    if isinstance(source, LogMapping):
        return source
    name = "the mapping" if isinstance(source, Mapping) else str(source)
    try:
        tables = dict(source) if isinstance(source, Mapping) else _parsed(name)
        if (version := tables.pop("version", VERSION)) != VERSION:
            raise ValueError(f"version {shown(version)}, and what is read here is {VERSION}: upgrade causalcast")
        tables = _known("the file", tables, ("fields", "events", "options"))
        fields = _fields(_known("[fields]", tables.get("fields", {}), FIELDS))
        events = _events(_known("[events]", tables.get("events", {}), EVENT_CODES))
        options = _options(_known("[options]", tables.get("options", {}), Options.__struct_fields__))
        if options.order == "time" and "time" not in fields:
            raise ValueError('order = "time" needs the field time in [fields]')
        if "evict" in events.values() and "peer" not in fields:
            raise ValueError("the event evict needs the field peer in [fields]")
    except ValueError as error:
        raise InputUnusable(f"{name}: {error}") from None
    return LogMapping(name, fields, events, options)


def _folded(word: str) -> str:
    return unicodedata.normalize("NFKC", word).strip().casefold().removesuffix(".")


def _only_stars(pattern: str) -> str:
    return re.sub(r"([\[?])", r"[\1]", pattern)


def _parsed(path: str) -> dict[str, Any]:
    with named_errors(path), open_file(path) as file:
        raw = file.read(MAX_BYTES + 1)
    if len(raw) > MAX_BYTES:
        raise ValueError(f"more than {MAX_BYTES:,} bytes: is this a log? Name the mapping file here")
    try:
        text = raw.decode(encoding_of(raw))
    except UnicodeError:
        text = raw.decode("cp1252", "replace")
    lines = re.split(r"\r\n|\r|\n", text.removeprefix("\ufeff").rstrip("\x1a"))
    try:
        return tomllib.loads("\n".join(lines))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        at = re.search(r"at line (\d+)", str(error))
        line = lines[int(at[1]) - 1] if at else lines[-1]
        advice = 'write key = "value"'
        if odd := re.search("[\u2018-\u201f\u00ab\u00bb\u00a0\u200b]", line):
            advice = f"replace the character {odd[0]!a} by a plain quote or space"
        raise ValueError(f"not TOML: {error}: {shown(line)}; {advice}") from None


def _known(where: str, table: object, keys: Collection[str]) -> dict[str, Any]:
    """Return a table with its keys spelled as in `keys`: `Time-Unit` is `time_unit`."""
    if not isinstance(table, Mapping):
        raise ValueError(f"{where} is {shown(table)}, expected a table with {', '.join(keys)}")
    found: dict[str, Any] = {}
    for given, value in table.items():
        key = str(given).strip().lower().replace("-", "_")
        if key not in keys:
            close = difflib.get_close_matches(key, keys, 1)
            advice = f"did you mean {close[0]}?" if close else f"it takes {', '.join(keys)}"
            raise ValueError(f"{where} has no key {shown(given)}: {advice}")
        if key in found:
            raise ValueError(f"{where} has {key} twice: give one, with a list of values")
        found[key] = value
    return found


def _texts(key: str, value: object) -> tuple[str, ...]:
    values = value if isinstance(value, list | tuple) else [value]
    if not values or not all(type(each) in (str, int) and str(each).strip(" *") for each in values):
        raise ValueError(f'{key} is {shown(value)}, expected a name in quotes, or a list of them: ["a", "b"]')
    return tuple(str(each).strip() for each in values)


def _fields(table: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    if missing := [name for name in FIELDS[:3] if name not in table]:
        hint = f', or process = "{FILE}" where each has a file of its own' if missing[0] == "process" else ""
        raise ValueError(f'[fields] lacks {missing[0]}: add {missing[0]} = "FIELD"{hint}')
    return {name: _texts(name, value) for name, value in table.items()}


def _events(table: dict[str, Any]) -> dict[str, str]:
    for event, doing in (("broadcast", "publishes"), ("deliver", "handles")):
        if event not in table:
            raise ValueError(f'[events] lacks {event}: add {event} = "WORD", as a service logs it when it {doing}')
    events: dict[str, str] = {}
    for event, value in table.items():
        for word in _texts(event, value):
            if (other := events.setdefault(_folded(word), event)) != event:
                raise ValueError(f"{word!r} means both {other} and {event}: keep one")
    return events


def _options(table: dict[str, Any]) -> Options:
    for key in table.keys() & {"processes", "crashed", "properties"}:
        if isinstance(table[key], str):  # as on the command line
            table[key] = [word.strip() for word in table[key].split(",")]
    try:
        options = msgspec.convert(table, Options)
        options.rules()
    except (msgspec.ValidationError, InputUnusable) as error:
        raise ValueError(f"[options]: {str(error).replace('$.', '')}") from None
    for key, choices in (("order", ("lines", "time")), ("time_unit", tuple(NANOSECONDS))):
        if key in table and table[key] not in choices:
            raise ValueError(f"{key} is {shown(table[key])}, expected one of {', '.join(choices)}")
    return options
