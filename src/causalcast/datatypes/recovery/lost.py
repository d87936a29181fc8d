"""This module tells an application what a lost batch had written."""

import os
import zlib
from functools import partial
from typing import Any, NamedTuple

import msgspec

from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.batch import Batch, parse
from causalcast.datatypes.core.errors import FormatError
from causalcast.datatypes.core.shared import Path, names
from causalcast.datatypes.core.timeline import seconds_of
from causalcast.datatypes.core.values import plain_element, unpack
from causalcast.datatypes.crdts.cell import ASSIGN, Cell
from causalcast.datatypes.crdts.counter import Counter
from causalcast.datatypes.crdts.flag import DisableWinsFlag, EnableWinsFlag
from causalcast.datatypes.crdts.items import MOVE_LENGTH, NESTED, ItemSequence
from causalcast.datatypes.crdts.map import TYPES, Map
from causalcast.datatypes.crdts.register import MultiValueRegister, Register
from causalcast.datatypes.crdts.sequence import Sequence, position_of
from causalcast.datatypes.crdts.sorted_set import ScoredSet
from causalcast.datatypes.recovery.export import as_json
from causalcast.model import Dot, Lost
from causalcast.support.whole_files import PRIVATE


class LostWrite(NamedTuple):
    """One write of a lost batch, as the call that made it."""

    path: tuple[str, ...]
    """The names from the top down to the value."""
    type: str
    """The type of the value, such as `counter` or `add-wins set`."""
    method: str
    """The method of the value's handle. Any removal of the whole value is `clear`. Edits of a text or sequence are
    `insert` with the content and `delete` with the number of elements; their indices cannot be told. `move`,
    `insert_map` and `insert_text` have the item's position, which is its name in the paths of writes within it.
    """
    arguments: tuple[Any, ...]


class LostBatch(msgspec.Struct, frozen=True):
    """A batch that this replica had, and that its group does not have or may not have."""

    dot: Dot
    """The member that wrote the batch, which may be another member, and the batch's number there."""
    id: str
    """A text that is the same at every member that lists this batch, and differs forevery other batch."""
    certain: bool
    """If false, the group may have the batch: nobody could prove either."""
    time: float
    """When the batch was written by the hybrid clock, in seconds since 1970."""
    writes: tuple[LostWrite, ...]


def lost_batch(event: Lost) -> LostBatch | None:
    """Return what a message had written, or `None` if it is no batch or an empty one."""
    try:
        batch = parse(event.payload)
        writes = tuple(write for _, _, write in lost_steps(batch))
    except FormatError, LookupError, TypeError, ValueError, msgspec.DecodeError:
        return None  # every replica has ignored it
    origin, counter = event.dot
    name = f"{origin}:{counter}:{zlib.crc32(event.payload):08x}"
    return LostBatch(event.dot, name, event.certain, seconds_of(batch.clock), writes) if writes else None


def append_to_file(path: str, batch: LostBatch) -> None:
    """Add a batch to a private file of JSON lines, whose values are written as in an export. Raises `OSError`."""
    writes = [
        write._asdict() | {"path": list(write.path), "arguments": list(write.arguments)} for write in batch.writes
    ]
    line = as_json({"id": batch.id, "certain": batch.certain, "time": batch.time, "writes": writes})
    with open(path, "a", encoding="ascii", opener=partial(os.open, mode=PRIVATE)) as file:
        file.write(f"{line}\n")


def lost_steps(batch: Batch) -> list[tuple[Path, Any, LostWrite]]:
    """Return each operation of a batch with its path, and as the call that made it."""
    defaults = set(batch.defaults)
    steps = []
    for path, operations in batch.steps:
        for operation in operations:
            write = _lost_write(path, operation)
            steps.append((path, operation, write._replace(method="setdefault") if path in defaults else write))
    return steps


def _lost_write(path: Path, operation: Any) -> LostWrite:
    """Return an operation as the call that made it."""
    if not path or path[-1][0] == Map.code:
        return LostWrite(names((*path, operation[0])), TYPES[operation[0][0]].title, "clear", ())
    kind = TYPES[path[-1][0]]
    method, *arguments = _call(kind, operation)
    return LostWrite(names(path), kind.title, method, tuple(arguments))


def _call(kind: type[DataType], operation: Any) -> tuple[Any, ...]:
    if kind in (Register, MultiValueRegister):
        return "set", unpack(operation)
    if kind is Counter and not isinstance(operation, int):
        return "seed", operation[1]
    if issubclass(kind, Cell):
        return _on_a_cell(operation)
    if issubclass(kind, Sequence):
        return _on_a_sequence(kind, operation)
    if kind is ScoredSet:
        member, is_removal, argument = operation
        method, *score = ("discard",) if is_removal else _on_a_cell(argument)
        return "add" if method == "set" else method, member, *score
    is_add, element = operation
    if kind in (EnableWinsFlag, DisableWinsFlag):
        return ("enable" if is_add else "disable",)
    return "add" if is_add else "discard", plain_element(tuple(element)) if isinstance(element, list) else element


def _on_a_sequence(kind: type[Sequence], operation: Any) -> tuple[Any, ...]:
    if len(operation) == 1:
        return "delete", sum(end - first for _, first, end in operation[0])
    if len(operation) == MOVE_LENGTH:
        return "move", position_of(operation[5])
    _, content, is_right, parent_author, _ = operation
    if kind is ItemSequence and content[0].startswith(NESTED):
        key = content[0].removeprefix(NESTED).decode()
        return f"insert_{TYPES[key[0]].title}", key[1:]
    return "insert" if is_right or parent_author else "seed", kind().joined([content])


def _on_a_cell(operation: Any) -> tuple[Any, ...]:
    if isinstance(operation, int):
        return "increment", operation
    if operation[0] == ASSIGN:
        return "set", operation[1]
    if isinstance(operation[1], int | float):
        return "increment", operation[1]
    offset, part = operation[1]
    return ("append", part) if offset is None else ("set_range", offset, part)
