"""Reads a block of regular lines as columns, several times quicker than record by record.

- Under a mapping with patterns, a block of text is regular unless a line is JSON, or has a mapped field in a pair or a
  payload that no pattern captures.
- Under a mapping without patterns, a block of JSON objects is regular unless a mapped field has a list, an object, a
  truth value, or both numbers and text.
- No block is regular that has an envelope, a collector's notice, colour codes or invalid UTF-8.

For any other block `columns_in` raises `NotPlain`, and the caller reads it as records. Both ways give the same events
and the same tally. So each rule here is the condition under which a step of the other way changes nothing.
"""

import functools
import operator
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping.columnar import NotPlain
from causalcast.audit.mapping.enrichment import ANY_DAY
from causalcast.audit.mapping.envelopes.notices import NOTICE, WORD_OF_NOTICES
from causalcast.audit.mapping.envelopes.prefixes import MAY_HAVE_A_PREFIX, entry_on
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.patterns import EVENT, SEARCHED, TIME, columns_of
from causalcast.audit.mapping.records import record_of
from causalcast.audit.mapping.unwrapping import ENVELOPE_KEYS, is_wrapped
from causalcast.audit.reading.values import any_true

_ODD_CHARACTERS: Final = ("\N{NO-BREAK SPACE}".encode(), "\ufeff".encode())
_MAY_BE_JSON: Final = r"^[^0-9A-Za-z]*\{"
_BLANK: Final = r"^[\t-\r ]*$"
_VALUE: Final = str | int | float | None
_IS_PRESENT: Final = functools.partial(operator.is_not, None)
MOST_KEYS: Final = 32
"""The most keys of a span that are learnt. Each costs a little time in every line, also where it is absent."""
_UNKNOWN_KEY: Final = re.compile(r"Object contains unknown field `([^`]*)`")


class BlockColumns(NamedTuple):
    """The lines of a block that are not blank: their texts, their numbers from 1, and a column for each path."""

    texts: pa.Array
    numbers: pa.Array
    table: pa.Table


def columns_in(data: bytes, mapping: LogMapping, keys: list[str]) -> BlockColumns:
    """Return the columns of a block of whole lines. Raises `NotPlain` unless the block is regular.

    `keys` has the keys of the JSON objects in earlier blocks, and gets those of this one. It changes only the speed.
    """
    if mapping.preset or b"\x1b" in data:
        raise NotPlain
    texts = _lines_of(data)
    if WORD_OF_NOTICES.encode() in data and NOTICE.search(data.decode()):
        raise NotPlain
    numbers = pa.array(np.arange(1, len(texts) + 1))
    if not mapping.patterns:
        return BlockColumns(texts, numbers, _of_json(data, texts, mapping, keys))
    is_blank = pc.match_substring_regex(texts, _BLANK)
    if any_true(is_blank):
        texts = texts.filter(pc.invert(is_blank))
        numbers = numbers.filter(pc.invert(is_blank))
    return BlockColumns(texts, numbers, _of_text(data, texts, mapping))


def _lines_of(data: bytes) -> pa.Array:
    """Return the lines of a block without their ends."""
    ends = np.flatnonzero(np.frombuffer(data if data.endswith(b"\n") else data + b"\n", np.uint8) == ord("\n"))
    offsets = np.concatenate([[0], ends - np.arange(len(ends))]).astype(np.int32)
    lines = pa.StringArray.from_buffers(len(ends), pa.py_buffer(offsets), pa.py_buffer(data.replace(b"\n", b"")))
    if not data.isascii():
        if any(each in data for each in _ODD_CHARACTERS):
            raise NotPlain
        try:
            lines.validate(full=True)
        except pa.ArrowInvalid:
            raise NotPlain from None
    return lines


def _matching(lines: pa.Array, expression: str) -> list[str]:
    found: list[str] = lines.filter(pc.match_substring_regex(lines, expression)).to_pylist()
    return found


# ---------------------------------------------------------------------------------------------------------- text


def _of_text(data: bytes, lines: pa.Array, mapping: LogMapping) -> pa.Table:
    if any(map(entry_on, _matching(lines, MAY_HAVE_A_PREFIX))):
        raise NotPlain
    has_objects = b"{" in data
    if has_objects and any_true(pc.match_substring_regex(lines, _MAY_BE_JSON)):
        raise NotPlain
    has_records = has_objects or b"=" in data
    if has_records and any(is_wrapped(record_of(line)) for line in _matching(lines, _with_key(ENVELOPE_KEYS))):
        raise NotPlain
    is_long = (pc.max(pc.binary_length(lines)).as_py() or 0) > SEARCHED
    columns = columns_of(pc.utf8_slice_codeunits(lines, 0, SEARCHED) if is_long else lines, mapping.patterns)
    if EVENT not in columns:
        raise NotPlain
    if has_records:
        _refuse_fields_of_records(lines, columns, mapping)
    for name in columns.keys() & {TIME, "time"} if mapping.promise is not None else ():
        is_time_of_day = pc.equal(pc.utf8_slice_codeunits(columns[name], 2, 3), ":")
        if any_true(is_time_of_day):
            dated = pc.binary_join_element_wise(ANY_DAY, columns[name], " ")
            columns[name] = pc.if_else(is_time_of_day, dated, columns[name])
    return pa.table(columns)


def _with_key(keys: Iterable[str]) -> str:
    """Return an expression for every line whose pairs or JSON may have one of some keys, or a path that begins so."""
    return rf"""(?:^|\W)(?:{"|".join(map(re.escape, sorted(keys)))})[.="]|\\u00"""


def _refuse_fields_of_records(lines: pa.Array, columns: dict[str, pa.Array], mapping: LogMapping) -> None:
    """Raise `NotPlain` if a mapped field that no pattern has filled may be among a line's pairs, or in its JSON."""
    is_event = columns[EVENT].is_valid()
    of_event = set(mapping.paths("event"))
    heads = {path.partition(".")[0] for path in mapping.paths() if path not in columns}
    needs = [(lines, heads)] if heads else []
    for path in columns.keys() & mapping.paths():
        lacks = columns[path].is_null()
        matters = lacks if of_event != {EVENT} or path == EVENT else pc.and_(lacks, is_event)
        needs.append((lines.filter(matters), {path}))
    if any(len(some) and any_true(pc.match_substring_regex(some, _with_key(keys))) for some, keys in needs):
        raise NotPlain


# ---------------------------------------------------------------------------------------------------------- JSON


def _of_json(data: bytes, lines: pa.Array, mapping: LogMapping, keys: list[str]) -> pa.Table:
    paths = tuple(dict.fromkeys(mapping.paths()))
    if TIME in paths:
        raise NotPlain
    # With these ends, no object can go on in the next line. So as many objects as lines are one in each.
    if not (pc.all(pc.starts_with(lines, "{")).as_py() and pc.all(pc.ends_with(lines, "}")).as_py()):
        raise NotPlain
    objects = _decoded_by_keys(data, paths, keys) or _decoded(data, paths, ENVELOPE_KEYS)
    if objects is None:
        objects = _decoded(data, paths, frozenset())
        # Many an application has a field `data` or `line`, as envelopes do.
        if objects is None or any(is_wrapped(record_of(line)) for line in lines.to_pylist()):
            raise NotPlain
    if len(objects) != len(lines):
        raise NotPlain
    columns = {"$row": pa.nulls(len(lines))}
    by_keys: dict[tuple[str, ...], list[Any]] = {(): objects}
    for path in paths:
        if path.startswith("$") and b"$" not in data and b"\\" not in data:
            continue
        if found := list(_columns_at(by_keys, path)):
            columns[path] = found[0]
        if found[1:]:  # a dot is part of a key in one line, and leads into an object in another
            raise NotPlain
    return pa.table(columns)


def _decoded_by_keys(data: bytes, paths: tuple[str, ...], keys: list[str]) -> list[Any] | None:
    """Do what `_decoded` does with the keys of envelopes, in about half the time, if the objects have few keys.

    The decoder takes only `keys`, so it needs no field for each key of an envelope. It learns a key by failing at it.
    """
    while len(keys) <= MOST_KEYS:
        try:
            return _decoder_of_keys(paths, tuple(keys)).decode_lines(data)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            unknown = _UNKNOWN_KEY.match(str(error))
            if unknown is None or unknown[1] in ENVELOPE_KEYS:
                return None
            keys.append(unknown[1])
    return None


def _decoded(data: bytes, paths: tuple[str, ...], forbidden: frozenset[str]) -> list[Any] | None:
    """Return a block's objects with some paths, or `None` if one is no such object or has a `forbidden` key."""
    if not forbidden.isdisjoint(_keys_of(paths)):
        return None
    try:
        return _decoder(paths, forbidden).decode_lines(data)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def _keys_of(paths: Iterable[str]) -> dict[str, list[str]]:
    """Return each key that some paths may begin with, and the paths within it. A dot may be part of a key."""
    keys: dict[str, list[str]] = {}
    for path in paths:
        keys.setdefault(path, [])
        for dot in (at for at, character in enumerate(path) if character == "."):
            keys.setdefault(path[:dot], []).append(path[dot + 1 :])
    return keys


def _attribute(key: str) -> str:
    return f"key_{key.encode().hex()}"


@functools.lru_cache(maxsize=16)
def _decoder(paths: tuple[str, ...], forbidden: frozenset[str]) -> msgspec.json.Decoder[Any]:
    refused = dict.fromkeys(forbidden, (Literal["no log has this value"], None))
    return msgspec.json.Decoder(_struct(refused | _fields_of(paths)))


@functools.lru_cache(maxsize=4 * MOST_KEYS)
def _decoder_of_keys(paths: tuple[str, ...], keys: tuple[str, ...]) -> msgspec.json.Decoder[Any]:
    mapped = _fields_of(paths)
    fields = {key: mapped.get(key, (msgspec.Raw, None)) for key in keys}
    return msgspec.json.Decoder(_struct(fields, has_all_keys=True))


def _fields_of(paths: Sequence[str]) -> dict[str, tuple[Any, Any]]:
    """Return the type and the default for each key of some paths. It recurses once for each dot of a path."""
    fields: dict[str, tuple[Any, Any]] = {}
    for key, inner in _keys_of(paths).items():
        if inner and key in paths:
            raise NotPlain
        kind = _struct(_fields_of(inner)) if inner else None
        fields[key] = (_VALUE, None) if kind is None else (kind | None, kind())
    return fields


def _struct(fields: Mapping[str, tuple[Any, Any]], *, has_all_keys: bool = False) -> Any:
    names = {_attribute(key): key for key in fields}
    typed = [(name, *fields[key]) for name, key in names.items()]
    return msgspec.defstruct("Line", typed, rename=names, frozen=True, gc=False, forbid_unknown_fields=has_all_keys)


def _columns_at(found: dict[tuple[str, ...], list[Any]], path: str) -> Iterator[pa.Array]:
    """Yield a column for each way to read the dots of a path that finds any value.

    `found` has the objects of a block under the empty tuple. It gets inner objects under the keys that lead to them.
    """
    waiting: list[tuple[tuple[str, ...], str]] = [((), path)]
    while waiting:
        outer, rest = waiting.pop()
        for key, inner in _keys_of([rest]).items():
            if inner:
                if (*outer, key) not in found:
                    found[*outer, key] = _values_at(found[outer], key)
                waiting.append(((*outer, key), inner[0]))
        values = _values_at(found[outer], rest)
        try:
            if (first := next(filter(_IS_PRESENT, values), None)) is not None:
                yield pa.array(values, pa.string() if isinstance(first, str) else None)
        except pa.ArrowException, OverflowError, UnicodeError:  # numbers beside text, or beyond 64 bits
            raise NotPlain from None


def _values_at(objects: Sequence[Any], key: str) -> list[Any]:
    """Return the value of a key in each of some structs of one type, or no values if none of them can have it."""
    name = _attribute(key)
    if not hasattr(next(filter(_IS_PRESENT, objects), None), name):
        return []
    try:
        return list(map(operator.attrgetter(name), objects))
    except AttributeError:  # an object is null
        return [getattr(each, name, None) for each in objects]
