"""The mapping file: its tables, and the message for each mistake in it. `mapping.md` has the format."""

import difflib
import os
import re
import tomllib
import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import cached_property
from pathlib import Path
from typing import Any, Final, cast, get_args, get_type_hints

import msgspec

from causalcast.audit.errors import InputUnusable
from causalcast.audit.events import EVENT_CODES, LAST_MESSAGE_EVENT
from causalcast.audit.mapping.patterns import EVENT, EVERY_LINE, TIME, LinePattern, compile_pattern
from causalcast.audit.mapping.presets import PRESETS
from causalcast.audit.mapping.promise import QUEUE_EVENTS, QUEUE_FIELDS, Promise, TopicRoute
from causalcast.audit.mapping.ranges import RANGE_FIELDS
from causalcast.audit.reading.storage import named_errors, open_file
from causalcast.audit.reading.values import shown
from causalcast.audit.rules import DEFAULT_RULES, MAX_GRACE, AuditRules, Wildcards
from causalcast.support.decoding import UndecodableError, decode

type MappingSource = str | Path | Mapping[str, Any] | LogMapping
"""The path of a mapping file, the name of a preset, or the tables of a mapping as dictionaries."""

VERSION: Final = 1
MAX_BYTES: Final = 2**20
FIELDS: Final = ("process", "event", "id", "topic", "time", "peer", "size")
NANOSECONDS: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
"""A field within a text that is made of several: `{service}/{pod}`."""
FILE = "$file"
FOLDER = "$folder"
PARENT = "$parent"
CONTAINER = "$container"
"""Fields that no line has: the names of its file, its folder and the one above, and the process in its envelope."""
SERVICE = "$service"
"""The field with the name of the line's process, without what tells replicas apart."""
_TABLES: Final = ("fields", "events", "patterns", "promise", "options")
_QUEUE_OPTIONS: Final = ("order", "time_unit", "grace", "tolerance")


class MappingOptions(msgspec.Struct, frozen=True):
    """The table `[options]`. Where `run_audit` has an argument of the same name, the argument wins."""

    order: str = "lines"
    """How the events of a process are ordered: `"lines"` or `"time"`."""
    time_unit: str | None = None
    """`"s"`, `"ms"`, `"us"` or `"ns"`, for numeric times that do not count from 1970."""
    processes: int | tuple[str, ...] | None = None
    """The number or the names of the processes that must have a log."""
    crashed: tuple[str, ...] = ()
    """The processes that crashed, although no log says so."""
    properties: tuple[str, ...] | None = None
    """The properties to judge, such as `["P1", "P3"]`. By default all are judged."""
    members_throughout: bool = False
    """Whether every process was a member for the whole run, so that it must deliver every message of its topics."""
    grace: float | None = None
    """The seconds within which a join or a leave takes effect, or within which a queue must handle a message."""
    across_topics: bool = False
    """Whether causal order is also judged across topics."""
    wildcards: str = "auto"
    """The syntax of subscriptions: `"auto"`, `"nats"`, `"mqtt"`, `"amqp"`, `"glob"` or `"none"`."""
    window: bool = False
    """Whether the logs of a broadcast are truncated at both ends. Those of a queue are always taken to be."""
    tolerance: float | None = None
    """For a queue: the seconds by which the clocks of two processes may differ."""

    def rules(self, given: AuditRules = DEFAULT_RULES) -> AuditRules:
        """Return the rules of the mapping where the `given` ones say nothing. Raises as `AuditRules` does."""
        members = given if given.members_throughout or given.grace is not None else self
        return AuditRules(
            members.members_throughout,
            members.grace,
            self.across_topics if given.across_topics is None else given.across_topics,
            cast("Wildcards", self.wildcards) if given.wildcards == "auto" else given.wildcards,
        )


@dataclass(frozen=True)
class LogMapping:
    """A mapping that was read and checked. Error messages call it `name`."""

    name: str
    fields: dict[str, tuple[str, ...]]
    """The *selectors* of each mapped field: paths or templates. The first one that has a value in a line counts."""
    events: dict[str, str]
    """From a word of the logs, in lower case and maybe with `*`, to the event that it means."""
    options: MappingOptions
    patterns: tuple[LinePattern, ...] = ()
    """The text of each pattern of an event is a key of `events` too."""
    promise: Promise | None = None
    """What a queue promises. `None` means that the mapping is that of a broadcast."""
    preset: str | None = None
    guessed_text: str | None = None
    """The mapping as a file, if it was guessed."""
    doubts: tuple[str, ...] = ()
    """Why a guessed mapping earns no verdict."""
    doubts_of_a_pass: tuple[str, ...] = ()
    """Why the guessed mapping of a queue may hide a fault. Its findings stand."""

    @cached_property
    def codes(self) -> dict[str, int]:
        """The code of each event that a mapping of this kind may name."""
        return EVENT_CODES if self.promise is None else {event: code for code, event in enumerate(QUEUE_EVENTS)}

    @property
    def last_message_code(self) -> int:
        """Events with a code up to this one are about a message, and need its id."""
        return LAST_MESSAGE_EVENT if self.promise is None else self.codes["dead_lettered"]

    def with_grace(self, grace: float | None) -> LogMapping:
        """Return a copy with the audit's grace, which tells the edges of logs that are a window.

        Raises:
            InputUnusable: `grace` is `None`.
        """
        if grace is None:
            raise InputUnusable(
                f"{self.name}: window = true needs a grace: the seconds that a message may be under way"
            )
        return replace(self, options=msgspec.structs.replace(self.options, grace=grace))

    def with_names(self, crashed: Collection[str], processes: int | Collection[str] | None) -> LogMapping:
        """Return a copy with the audit's processes. A file of such a name stays one process in any envelope."""
        named = processes if processes is None or isinstance(processes, int) else tuple(processes)
        return replace(self, options=msgspec.structs.replace(self.options, crashed=tuple(crashed), processes=named))

    def word_for(self, value: str) -> str | None:
        """Return the key of `events` that a value of the field `event` matches."""
        word = _folded(value)
        if word in self.events:
            return word
        return next((key for key in self.events if "*" in key and fnmatchcase(word, _only_stars(key))), None)

    def paths(self, *names: str) -> list[str]:
        """Return the paths that some fields are made of, by default those of all."""
        selectors = [selector for name in names or self.fields for selector in self.fields.get(name, ())]
        return [path for selector in selectors for path in PLACEHOLDER.findall(selector) or [selector]]

    def paths_in(self, columns: Sequence[str]) -> Sequence[str]:
        """Return the paths that are read from a table with some columns. Patterns and presets look at all of them."""
        return columns if self.patterns or self.preset else self.paths()

    def spelled(self, name: str) -> str:
        """Return a field as the logs call it, for a message."""
        return " or ".join(self.fields[name])

    def words(self, event: str) -> str:
        """Return the words that mean an event, for a message."""
        return " or ".join(self.quoted(word) for word, meant in self.events.items() if meant == event)

    def quoted(self, word: str) -> str:
        """Return a key of `events` for a message. A pattern is given as its author wrote it."""
        return repr(next((each.text for each in self.patterns if _folded(each.text) == word), word))

    @cached_property
    def mentioned(self) -> list[str]:
        """Of each word of a mapped event, the longest part without a star."""
        return [max(word.split("*"), key=len).strip() for word in self.events]

    @cached_property
    def mention(self) -> re.Pattern[str]:
        """An expression that finds the word of a mapped event in text of any syntax."""
        return re.compile(rf"(?<![^\W_])(?:{'|'.join(map(re.escape, self.mentioned))})(?![^\W_])", re.IGNORECASE)

    @cached_property
    def assignment(self) -> re.Pattern[str]:
        """An expression that finds the word of a mapped event as the value of the field `event`, in any syntax."""
        keys = "|".join(re.escape(path.rpartition(".")[2]) for path in self.paths("event"))
        return re.compile(rf"""\b(?:{keys})[\\"' ]{{0,4}}[:=][\\"' ]{{0,4}}{self.mention.pattern}""", re.IGNORECASE)


def load_broadcast_mapping(source: MappingSource) -> LogMapping:
    """Read and check a mapping for `watch`. Raises as `load_mapping` does, and for the mapping of a queue."""
    mapping = load_mapping(source)
    if mapping.promise is not None:
        raise InputUnusable(
            f"{mapping.name} is that of a queue, and this function follows broadcasts: "
            "run the command causalcast watch, or give a stream to causalcast.audit.monitor_queue"
        )
    return mapping


def load_mapping(source: MappingSource) -> LogMapping:
    """Read and check a mapping.

    Raises:
        InputUnusable: it cannot be read or has a mistake; the message names the line or the key.
    """
    if isinstance(source, LogMapping):
        return source
    name = "the mapping" if isinstance(source, Mapping) else str(source)
    try:
        if isinstance(source, Mapping):
            return _checked(name, dict(source))
        if name in PRESETS and not os.path.isfile(name):
            return _checked(f"the preset {name}", {"preset": name})
        return _checked(name, _parsed(name))
    except ValueError as error:
        raise InputUnusable(f"{name}: {error}") from None


def mapping_in(text: str, name: str) -> LogMapping:
    """Return the mapping with a text, which messages call `name`. Raises as `load_mapping` does."""
    try:
        return _checked(name, tomllib.loads(text))
    except ValueError as error:
        raise InputUnusable(f"{name}: {error}") from None


def _checked(name: str, tables: dict[str, Any]) -> LogMapping:
    """Return the mapping that some tables describe. Raise `ValueError` for a mistake."""
    if (version := tables.pop("version", VERSION)) != VERSION:
        raise ValueError(f"version {shown(version)}, and what is read here is {VERSION}: upgrade causalcast")
    tables = _known("the file", tables, (*_TABLES, "preset"))
    preset = tables.pop("preset", None)
    if preset is not None:
        tables = _over_preset(preset, tables)
    is_queue = "promise" in tables or _names_a_queue_event(tables)
    known_events = QUEUE_EVENTS if is_queue else tuple(EVENT_CODES)
    words = _known("[events]", tables.get("events", {}), known_events)
    patterns = _patterns(_known("[patterns]", tables.get("patterns", {}), (*known_events, EVERY_LINE)))
    fields = _fields(_known("[fields]", tables.get("fields", {}), FIELDS + QUEUE_FIELDS), patterns, is_queue=is_queue)
    events = _events(words, patterns, is_queue=is_queue)
    options = _options(
        _known("[options]", tables.get("options", {}), MappingOptions.__struct_fields__), is_queue=is_queue
    )
    if words and fields["event"] == (EVENT,):
        raise ValueError('[events] needs the field event in [fields]: add event = "FIELD", or use [patterns] alone')
    if options.order == "time" and "time" not in fields:
        raise ValueError('order = "time" needs the field time in [fields]')
    if options.window and "time" not in fields:
        raise ValueError("window = true needs the field time in [fields]")
    if "evict" in events.values() and "peer" not in fields:
        raise ValueError("the event evict needs the field peer in [fields]")
    promise = _promise(tables.get("promise", {}), fields, events) if is_queue else None
    return LogMapping(name, fields, events, options, patterns, promise, preset)


def _over_preset(preset: object, tables: dict[str, Any]) -> dict[str, Any]:
    """Return the tables of a preset, with each key replaced that `tables` has too."""
    if not isinstance(preset, str) or preset not in PRESETS:
        raise ValueError(f"there is no preset {shown(preset)}: choose among {', '.join(PRESETS)}")
    merged = {}
    for name in _TABLES:
        given = tables.get(name, {})
        if isinstance(given, Mapping):
            given = PRESETS[preset].get(name, {}) | {_key(key): value for key, value in given.items()}
        merged[name] = given
    return merged


def _names_a_queue_event(tables: dict[str, Any]) -> bool:
    """Return whether `[events]` or `[patterns]` names the events of a queue, and not those of a broadcast."""
    given = (tables.get(name) for name in ("events", "patterns"))
    keys = {_key(key) for table in given if isinstance(table, Mapping) for key in table}
    # With a broadcast's events beside it, a word like "subscribed" is a misspelt "subscribe".
    return not keys.isdisjoint(QUEUE_EVENTS) and keys.isdisjoint(("broadcast", "deliver"))


def _key(given: object) -> str:
    return str(given).strip().lower().replace("-", "_")


def _folded(word: str) -> str:
    return unicodedata.normalize("NFKC", word).strip().casefold().removesuffix(".")


def _only_stars(pattern: str) -> str:
    return re.sub(r"([\[?])", r"[\1]", pattern)


def _parsed(path: str) -> dict[str, Any]:
    """Return the tables of a TOML file. Raise `ValueError` with advice if it is no TOML."""
    with named_errors(path), open_file(path) as file:
        raw = file.read(MAX_BYTES + 1)
    if len(raw) > MAX_BYTES:
        raise ValueError(f"more than {MAX_BYTES:,} bytes: is this a log? Name the mapping file here")
    try:
        text = decode(raw, path)
    except UndecodableError as error:
        raise InputUnusable(str(error)) from None
    lines = re.split(r"\r\n|\r|\n", text.rstrip("\x1a"))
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
        key = _key(given)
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


def _patterns(table: dict[str, Any]) -> tuple[LinePattern, ...]:
    return tuple(compile_pattern(text, event) for event, value in table.items() for text in _texts(event, value))


def _fields(table: dict[str, Any], patterns: Sequence[LinePattern], *, is_queue: bool) -> dict[str, tuple[str, ...]]:
    """Return the selectors of each field: those given, those that patterns capture, and the defaults."""
    fields = {name: _texts(name, value) for name, value in table.items()}
    if not is_queue and (odd := [name for name in QUEUE_FIELDS if name in fields]):
        raise ValueError(f"only a queue has the field {odd[0]}: name the events published and acknowledged, or drop it")
    if patterns:
        captured = {name for pattern in patterns for name in pattern.names}
        last_resorts = {"process": (CONTAINER, FILE), "time": (TIME,)}
        for name in FIELDS + QUEUE_FIELDS if is_queue else FIELDS:
            selectors = (*captured.intersection([name]), *last_resorts.get(name, ()))
            if selectors:
                fields.setdefault(name, selectors)
        fields["event"] = (EVENT, *fields.get("event", ()))
    if "offset" not in fields and (ends := [name for name in RANGE_FIELDS if name in fields]):
        raise ValueError(f"the field {ends[0]} ends a range, and needs the field offset for its start")
    if "id" not in fields and "offset" in fields:
        partitions = [f"{_as_template(selector)}/" for selector in fields.get("partition", ())] or [""]
        fields["id"] = tuple(
            partition + _as_template(selector) for partition in partitions for selector in fields["offset"]
        )
    if missing := [name for name in FIELDS[:3] if name not in fields]:
        hint = f', or process = "{FILE}" where each has a file of its own' if missing[0] == "process" else ""
        hint += ", or write {id} in the patterns" if patterns else ""
        raise ValueError(f'[fields] lacks {missing[0]}: add {missing[0]} = "FIELD"{hint}')
    return fields


def _as_template(selector: str) -> str:
    return selector if PLACEHOLDER.search(selector) else f"{{{selector}}}"


def _events(table: dict[str, Any], patterns: Sequence[LinePattern], *, is_queue: bool) -> dict[str, str]:
    """Return the event that each word and pattern means. Raise `ValueError` if a required event is missing."""
    meanings = [(word, event) for event, value in table.items() for word in _texts(event, value)]
    meanings += [(pattern.text, pattern.event) for pattern in patterns if pattern.event != EVERY_LINE]
    needed = {"acknowledged": "has handled a message"} if is_queue else {"broadcast": "publishes", "deliver": "handles"}
    for event, doing in needed.items():
        if all(meant != event for _, meant in meanings):
            where = "[patterns]" if patterns and not table else "[events]"
            raise ValueError(f'{where} lacks {event}: add {event} = "WORD", as a service logs it when it {doing}')
    events: dict[str, str] = {}
    for word, event in meanings:
        if (other := events.setdefault(_folded(word), event)) != event:
            raise ValueError(f"{word!r} means both {other} and {event}: keep one")
    return events


def _promise(given: object, fields: Collection[str], events: dict[str, str]) -> Promise:
    """Return the table `[promise]`. Raise `ValueError` if it is wrong, or needs a field that the mapping lacks."""
    table = _known("[promise]", given, Promise.__struct_fields__)
    for key in ("delivery", "order", "one_at_a_time", "offsets"):
        choices = get_args(get_type_hints(Promise)[key])
        if key in table and table[key] not in choices:
            raise ValueError(f"[promise]: {key} is {shown(table[key])}, expected one of {', '.join(choices)}")
    if isinstance(groups := table.get("groups"), Mapping):
        table["groups"] = {str(topic): _texts(f"groups.{topic}", names) for topic, names in groups.items()}
    elif groups is not None:
        table["groups"] = _texts("groups", groups)
    table["routes"] = tuple(_routes(table.get("routes", {})))
    promise = Promise(**table)
    for key, lane in (("order", promise.order), ("one_at_a_time", promise.one_at_a_time)):
        if lane in ("key", "partition") and lane not in fields:
            raise ValueError(f'[promise]: {key} = "{lane}" needs the field {lane} in [fields]')
    tells_attempts = "received" in events.values() and "time" in fields
    if promise.one_at_a_time != "none" and not tells_attempts:
        raise ValueError("[promise]: one_at_a_time needs the event received and the field time, to tell what overlaps")
    if promise.routes and "topic" not in fields:
        raise ValueError("[promise]: routes need the field topic in [fields]")
    if any(route.group for route in promise.routes) and "group" not in fields:
        raise ValueError("[promise]: a route that names a group needs the field group in [fields]")
    tells_order_of_sending = "offset" in fields or "published" in events.values()
    if promise.order != "none" and not tells_order_of_sending:
        raise ValueError("[promise]: an order needs the event published or the field offset, to tell which came first")
    if len(promise.named_groups) > 1 and "group" not in fields:
        raise ValueError("[promise]: several groups need the field group in [fields]")
    return promise


def _routes(given: object) -> Iterator[TopicRoute]:
    """Yield the hops of `routes` in `[promise]`. Raise `ValueError` for another form."""
    if not isinstance(given, Mapping):
        raise ValueError(f'[promise]: routes is {shown(given)}, expected a table such as {{ TOPIC = "NEXT_TOPIC" }}')
    for source, onward in given.items():
        for group, targets in onward.items() if isinstance(onward, Mapping) else [(None, onward)]:
            for target in _texts(f"routes.{source}", targets):
                if target == source:
                    raise ValueError(f"[promise]: routes leads from {shown(source)} to itself: name the next topic")
                yield TopicRoute(str(source), group and str(group), target)


def _options(table: dict[str, Any], *, is_queue: bool) -> MappingOptions:
    """Return the table `[options]`. Raise `ValueError` if an option is wrong, or is not for this kind of mapping."""
    if is_queue and (odd := [key for key in table if key not in _QUEUE_OPTIONS]):
        raise ValueError(f"[options]: {odd[0]} does not apply to a queue, which takes {', '.join(_QUEUE_OPTIONS)}")
    if not is_queue and "tolerance" in table:
        raise ValueError("[options]: only a queue has a tolerance: the order of a broadcast needs no clocks")
    for key in table.keys() & {"processes", "crashed", "properties"}:
        if isinstance(table[key], str):  # as on the command line
            table[key] = [word.strip() for word in table[key].split(",")]
    try:
        options = msgspec.convert(table, MappingOptions)
        options.rules()
    except (msgspec.ValidationError, InputUnusable) as error:
        raise ValueError(f"[options]: {str(error).replace('$.', '')}") from None
    for key, choices in (("order", ("lines", "time")), ("time_unit", tuple(NANOSECONDS))):
        if key in table and table[key] not in choices:
            raise ValueError(f"{key} is {shown(table[key])}, expected one of {', '.join(choices)}")
    if options.tolerance is not None and not 0 <= options.tolerance <= MAX_GRACE:
        raise ValueError(f"tolerance is {options.tolerance}, expected a number of seconds from 0 to {MAX_GRACE:,}")
    return options
