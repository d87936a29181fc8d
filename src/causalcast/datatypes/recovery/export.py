"""An export is a replica's values with their types, as lines of JSON. Loading makes them again through the handles.

    {"causalcast":"values","version":1}
    {"path":["cart","tea"],"type":"counter","value":2}
    {"end":true}

A map in a map has no line of its own. A sequence that holds maps or texts has a line for each item, with the index in
its path. What JSON cannot hold is an object with one key, such as `{"$date":"2026-01-31"}`. The last line tells a whole
file from one that was truncated.
"""

import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from itertools import pairwise
from typing import Annotated, Any, Final, TypeAlias
from uuid import UUID

import msgspec

from causalcast.datatypes.core.errors import FormatError, VersionError
from causalcast.datatypes.core.values import MAX_INTEGER, checked_text, pack, unpack
from causalcast.datatypes.crdts.cell import SharedCell
from causalcast.datatypes.crdts.counter import SharedCounter
from causalcast.datatypes.crdts.flag import SharedFlag
from causalcast.datatypes.crdts.items import NESTED, SharedSequence
from causalcast.datatypes.crdts.map import TYPES, SharedMap
from causalcast.datatypes.crdts.register import SharedMultiValueRegister, SharedRegister
from causalcast.datatypes.crdts.sets import SharedGrowOnlySet
from causalcast.datatypes.crdts.sorted_set import SharedSortedSet
from causalcast.datatypes.crdts.text import SharedText
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.recovery.handles import HANDLES
from causalcast.model import CausalcastError, PayloadTooLargeError

VERSION: Final = 1
BATCH_BYTES: Final = 128 * 1024
"""A batch of a load ends once its writes are about so large."""
WRITE_BYTES: Final = 256
"""What a write counts beside its value."""
MAX_COUNT: Final = 2**76
"""A counter is loaded in increments of 64 bits, so its size is bounded."""

_ITEM: Final = "item"
"""The type of a plain item in a sequence that has a line for each."""
_TAGS: Final[dict[str, tuple[type, Callable[[Any], str], Callable[[str], Any]]]] = {
    "$bytes": (bytes, lambda data: b64encode(data).decode(), partial(b64decode, validate=True)),
    "$float": (float, str, float),
    "$datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "$date": (date, date.isoformat, date.fromisoformat),
    "$time": (time, time.isoformat, time.fromisoformat),
    "$uuid": (UUID, str, UUID),
    "$decimal": (Decimal, str, Decimal),
    "$packed": (object, lambda value: b64encode(pack(value)).decode(), lambda text: unpack(b64decode(text))),
}
"""By its key in JSON, a type with the ways to and from text. The first that fits counts."""
_UNFIT: Final = (
    CausalcastError,
    ArithmeticError,
    AttributeError,
    LookupError,
    RecursionError,
    TypeError,
    ValueError,
    msgspec.DecodeError,
)
_END: Final = b'{"end":true}'

_Path: TypeAlias = tuple[str | int, ...]
_Part: TypeAlias = tuple[str | int, str, Any]
"""The name or index of a part of a map or sequence, its type, and its handle or plain value."""
type _Write = tuple[Callable[[], object], Any]
"""A call of a handle, and what it writes."""


class _ExportHeader(msgspec.Struct, omit_defaults=True):
    causalcast: str
    version: int
    held: list[str] = []
    """The names among the values that only their holders kept."""


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    path: Annotated[_Path, msgspec.Meta(min_length=1)]
    type: str
    value: Any


_decode: Final = msgspec.json.Decoder(_Line).decode


def exported(root: SharedMap, held: Iterable[str] = ()) -> list[bytes]:
    """Return the lines of an export of all values, sorted by path. O(values)."""
    lines = [msgspec.json.encode(_ExportHeader("values", VERSION, sorted(filter(root.__contains__, held))))]
    waiting: list[tuple[_Path, Iterator[_Part]]] = [((), _fields(root))]
    while waiting:
        above, parts = waiting[-1]
        if (part := next(parts, None)) is None:
            waiting.pop()
            continue
        step, title, handle = part
        path = (*above, step)
        if isinstance(handle, SharedMap):
            if isinstance(step, int):
                lines.append(msgspec.json.encode(_Line(path, title, None)))
            waiting.append((path, _fields(handle)))
        elif isinstance(handle, SharedSequence) and any(map(_nested_title, _contents(handle))):
            waiting.append((path, _items(handle)))
        else:
            value = handle if title == _ITEM else handle.value
            lines.append(msgspec.json.encode(_Line(path, title, _mapped(value, _for_json))))
    return [*lines, _END]


def as_json(value: Any) -> str:
    """Return a plain value as a line of an export would have it, but in ASCII, which is safe on any terminal."""
    return json.dumps(_mapped(value, _for_json), separators=(",", ":"))


def _fields(parent: SharedMap) -> Iterator[_Part]:
    for name in parent:
        title = TYPES[(parent._state().shown_key(name) or "")[0]].title
        yield name, title, HANDLES[title](parent, name)


def _items(sequence: SharedSequence) -> Iterator[_Part]:
    for index, title in enumerate(map(_nested_title, _contents(sequence))):
        yield index, title or _ITEM, getattr(sequence, title)(index) if title else sequence[index]


def _contents(sequence: SharedSequence) -> Iterator[bytes]:
    state = sequence._sequence()
    return (state.item_at(index)[1] for index in range(len(sequence)))


def _nested_title(content: bytes) -> str:
    return TYPES[chr(content[len(NESTED)])].title if content.startswith(NESTED) else ""


class ExportLoad:
    """A load writes the values of an export. They replace the top-level values of the same names.

    Raises `FormatError` if `content` is no whole export. `source` names it in errors.
    """

    def __init__(self, content: bytes, source: str) -> None:
        lines = content.rstrip().splitlines()
        self._lines = lines
        self._source = source
        self._number = 0
        try:
            header = msgspec.json.decode(lines[0], type=_ExportHeader)
        except LookupError, ValueError, RecursionError, msgspec.DecodeError:
            header = None
        if header is None or header.causalcast != "values":
            raise FormatError(f"{source} is no export of a replica; make one with Replica.export or node --export")
        if header.version != VERSION:
            raise VersionError(source, header.version, VERSION)
        if lines[-1].replace(b" ", b"") != _END:
            raise FormatError(f"{source} is truncated: its last line is not {_END.decode()}; nothing was loaded")
        self.values = len(lines) - 2
        self.held = header.held

    def trial(self, payload_limit: int) -> Iterator[None]:
        """Load into a document of no group, to raise `FormatError` for whatever the real load would fail at."""
        try:
            yield from self.batches(Document("trial", {}, _Nowhere(payload_limit)), payload_limit)
        except _UNFIT as error:
            raise FormatError(
                f"line {self._number} of {self._source} cannot be loaded ({error!s:.200}); nothing was changed"
            ) from None

    def batches(self, document: Document, payload_limit: int) -> Iterator[None]:
        """Write one batch after each `yield`. Raises what writes raise."""
        limit = min(BATCH_BYTES, payload_limit // 4)
        writes = self._writes(document, max(1, limit // 8))
        size = limit
        while size >= limit:
            yield
            size = 0
            with document.batch():
                for write, value in writes:
                    if write is None:
                        size = limit
                        break
                    write()
                    if (size := size + WRITE_BYTES + len(pack(value))) >= limit:
                        break

    def _writes(self, document: Document, part: int) -> Iterator[_Write | tuple[None, None]]:
        """Yield the writes with their values, and `None` where a batch must end."""
        root = SharedMap(document, ())
        held = document.holdings.held
        top = None
        replaced: set[str | int] = set()
        for index in range(1, len(self._lines) - 1):
            self._number = index + 1
            line = _decode(self._lines[index])
            if line.path[0] != top and (top in held or line.path[0] in held):
                yield None, None
            top = line.path[0]
            if line.path[0] not in replaced:
                replaced.add(line.path[0])
                yield partial(root.discard, line.path[0]), None  # type: ignore[arg-type]  # it refuses an index
            parent: Any = root
            for step, following in pairwise(line.path):
                parent = parent.sequence(step) if isinstance(following, int) else parent.map(step)
            step = line.path[-1]
            value = _mapped(line.value, _from_json)
            if isinstance(step, str) and line.type in HANDLES:
                yield from _filling(HANDLES[line.type](parent, step), value, part)
            elif isinstance(step, str) or line.type not in (_ITEM, "map", "text") or step != len(parent):
                raise ValueError(f"no {line.type!r:.40} can be at {step!r:.40}")
            elif line.type == _ITEM:
                yield partial(parent.append, value), value
            else:
                yield getattr(parent, f"append_{line.type}"), None
                yield from _filling(parent.text(step), value, part) if line.type == "text" else ()


class _Nowhere:
    """The host of a document whose batches go nowhere."""

    def __init__(self, payload_limit: int) -> None:
        self._payload_limit = payload_limit

    def now_us(self) -> int:
        return 0

    def check_read(self) -> None:
        pass

    check_write = check_read

    def crash(self, error: BaseException, /) -> None:
        pass

    def send(self, payload: bytes, _name: str, /) -> None:
        if len(payload) > self._payload_limit:
            raise PayloadTooLargeError(len(payload), self._payload_limit)

    send_sequel = send


def _filling(handle: Any, value: Any, part: int) -> Iterator[_Write]:
    """Yield the writes that give an empty handle its value."""
    match handle, value:
        case SharedCounter(), int() if abs(value) <= MAX_COUNT:
            yield from _increments(handle, value)
        case SharedFlag(), bool():
            yield handle.enable if value else handle.disable, None
        case SharedRegister(), _:
            yield partial(handle.set, value), value
        case SharedMultiValueRegister(), [*_, last]:  # one member cannot write concurrently with itself
            yield partial(handle.set, last), last
        case SharedCell(), int() if MAX_INTEGER < abs(value) <= MAX_COUNT:
            yield from _increments(handle, value)
        case SharedCell(), int() | float():
            yield partial(handle.set, value), None
        case (SharedCell(), str() | bytes()) | (SharedText(), str()):
            for start in range(0, len(value) or 1, part):
                piece = value[start : start + part]
                yield partial(handle.append if start or isinstance(handle, SharedText) else handle.set, piece), piece
        case SharedSequence(), list():
            yield from ((partial(handle.append, item), item) for item in value)
        case SharedSortedSet(), list():
            yield from ((partial(handle.add, member, score), member) for member, score in value)
        case SharedGrowOnlySet(), list():
            yield from ((partial(handle.add, tuple(each) if isinstance(each, list) else each), each) for each in value)
        case _:
            raise ValueError(f"{value!r:.60} is not a value of this type")


def _increments(handle: Any, total: int) -> Iterator[_Write]:
    while True:
        amount = max(-MAX_INTEGER, min(total, MAX_INTEGER))
        yield partial(handle.increment, amount), None
        if not (total := total - amount):
            return


def _mapped(value: Any, convert: Callable[[Any], tuple[Any, bool]]) -> Any:
    """Return `value` with every part converted. `convert` says of each result whether to go on with its parts."""
    top = [value]
    waiting: list[Any] = [top]
    while waiting:
        container = waiting.pop()
        for index in container if isinstance(container, dict) else range(len(container)):
            container[index], has_parts = convert(container[index])
            if has_parts:
                waiting.append(container[index])
    return top[0]


def _for_json(value: Any) -> tuple[Any, bool]:
    if isinstance(value, set):
        return sorted(value, key=repr), True
    if isinstance(value, list | tuple):
        return list(value), True
    if isinstance(value, dict) and all(isinstance(key, str) for key in value) and not _is_tagged(value):
        return dict(value), True
    is_finite_float = isinstance(value, float) and math.isfinite(value)
    if value is None or isinstance(value, str | int) or is_finite_float:
        return value, False
    tag = next(tag for tag, (kind, _, _) in _TAGS.items() if isinstance(value, kind))
    return {tag: _TAGS[tag][1](value)}, False


def _from_json(value: Any) -> tuple[Any, bool]:
    if isinstance(value, dict) and _is_tagged(value):
        ((tag, text),) = value.items()
        return _TAGS[tag][2](checked_text(text, f"the text of {tag}")), False
    return value, isinstance(value, list | dict)


def _is_tagged(value: dict[str, Any]) -> bool:
    return len(value) == 1 and next(iter(value)) in _TAGS
