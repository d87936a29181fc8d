"""Each type's value as a function of all operations and happens-before, as its docstring states it.

Nothing here knows of epochs, running sums, runs or stability, and resets are judged by their tags alone.
"""

from collections import defaultdict
from typing import Any, NamedTuple

from msgspec.msgpack import decode

PRECEDENCE = "mtszawgvrcned"


class Operation(NamedTuple):
    arbitration: tuple[Any, ...]
    origin: str
    message: int
    """One bit."""
    past: int
    """The bits of the messages before."""
    path: tuple[str, ...]
    data: Any
    """None: a reset of what is at the path."""
    left_out: bool = False

    def saw(self, other: Operation) -> bool:
        return bool(self.past & other.message) or (self.message == other.message and other[0] < self[0])


def unseen(operations: list[Operation], by: list[Operation]) -> list[Operation]:
    return [one for one in operations if not any(other.saw(one) for other in by)]


def add_wins(operations: list[Operation]) -> set[Any]:
    adds = [one for one in operations if one.data[0]]
    removals = [one for one in operations if not one.data[0]]
    return {add.data[1] for add in adds if not any(r.data[1] == add.data[1] and r.saw(add) for r in removals)}


def remove_wins(operations: list[Operation]) -> set[Any]:
    adds = [one for one in operations if one.data[0]]
    removals = [one for one in operations if not one.data[0]]
    standing = {r.data[1] for r in removals if not any(add.data[1] == r.data[1] and add.saw(r) for add in adds)}
    return {add.data[1] for add in adds} - standing


def edited(value: Any, edit: Any) -> Any:
    if not isinstance(edit, list):
        return value if isinstance(value, str) else (value or 0) + edit
    if not isinstance(value, str | None):
        return value
    characters = list(value or "")
    offset = len(characters) if edit[0] is None else edit[0]
    characters += "\0" * (offset - len(characters))
    characters[offset : offset + len(edit[1])] = edit[1]
    return "".join(characters)


def cell(operations: list[Operation]) -> Any:
    assignments = [one for one in operations if isinstance(one.data, list) and one.data[0] == 0]
    live = unseen(operations, assignments)
    value = next((one.data[1] for one in reversed(live) if one in assignments), None)
    additions = [one for one in live if isinstance(one.data, int)]
    for patch in (one for one in live if isinstance(one.data, list) and one.data[0] == 1):
        for addition in [one for one in additions if not one.saw(patch)]:
            value = edited(value, addition.data)
            additions.remove(addition)
        value = edited(value, patch.data[1])
    for addition in additions:
        value = edited(value, addition.data)
    return value


def sorted_set(operations: list[Operation]) -> list[tuple[str, Any]]:
    scores = []
    for member in {one.data[0] for one in operations}:
        own = [one for one in operations if one.data[0] == member]
        writes = [one._replace(data=one.data[2]) for one in own if not one.data[1]]
        if (score := cell(unseen(writes, [one for one in own if one.data[1]]))) is not None:
            scores.append((score, member))
    return [(member, score) for score, member in sorted(scores)]


def sequence(operations: list[Operation], live: list[Operation]) -> list[Any]:
    places: dict[tuple[str, int], tuple[int, ...]] = {("", 0): ()}
    items: dict[tuple[str, int], tuple[str, int]] = {}  # of each element
    visible, standing = {}, {}  # by item: its content, and the element at which it is
    seeds = [one for one in operations if one.data[2:] == [False, "", 0] and not one.left_out]
    for one in operations:
        if len(one.data) > 1:
            first, content, is_right, *parent = one.data[:5]
            beaten = one in seeds and any(other < one and not one.saw(other) for other in seeds)
            for number, item in enumerate(content, first):
                element = one.origin, number
                distance = 10**9 - len(places)  # later siblings are nearer to their parent, which is at 0
                offset = distance if is_right else -distance if parent[0] else 10**10 - distance  # seeds come last
                places[element] = (*places[tuple(parent)], offset)
                is_right, parent = True, list(element)
                items[element] = tuple(one.data[5]) if one.data[5:] else element
                if not one.left_out:
                    standing[items[element]] = element
                if one in live and not (beaten or one.data[5:]):
                    visible[element] = item
        elif not one.left_out:
            for author, start, end in one.data[0]:
                for number in range(start, end):
                    visible.pop(items[author, number], None)
    return [visible[item] for item in sorted(visible, key=lambda item: (*places[standing[item]], 0))]


def items_of(operations: list[Operation], live: list[Operation], depth: int) -> list[Any]:
    """The value of a sequence whose key is at `depth`. A reset above it takes whole items or nothing."""
    inner = value_of([one for one in operations if len(one.path) > depth + 1], depth + 1)
    return [
        inner.get(item[3:].decode(), {} if item[2:3] == b"m" else "") if item.startswith(b"\xc1\xc1") else decode(item)
        for item in sequence([one for one in operations if len(one.path) == depth + 1], live)
    ]


def counter(operations: list[Operation]) -> int:
    seeds = [one for one in operations if isinstance(one.data, list)]
    live = unseen(operations, seeds)
    start = next((one.data[1] for one in reversed(live) if one in seeds), 0)
    return start + sum(one.data for one in live if one not in seeds)


def leaf(code: str, operations: list[Operation], live: list[Operation]) -> Any:
    """None: the value is empty."""
    return {
        "a": lambda: add_wins(live) or None,
        "w": lambda: remove_wins(live) or None,
        "g": lambda: {one.data[1] for one in live} or None,
        "e": lambda: bool(add_wins(live)) or None,
        "d": lambda: bool(remove_wins(live)) or None,
        "n": lambda: counter(live) if live else None,
        "r": lambda: decode(unseen(live, live)[-1].data) if live else None,
        "v": lambda: [decode(one.data) for one in unseen(live, live)] or None,
        "c": lambda: cell(live),
        "z": lambda: sorted_set(live) or None,
        "t": lambda: "".join(sequence(operations, live)) or None,
    }[code]()


def value_of(operations: list[Operation], depth: int = 0, resets: tuple[Operation, ...] = ()) -> dict[str, Any]:
    """The value of a map."""
    by_key = defaultdict(list)
    for one in sorted(operations):
        by_key[one.path[depth]].append(one)
    shown: dict[str, Any] = {}
    for key in sorted(by_key, key=lambda key: PRECEDENCE.index(key[0])):
        removals = [one for one in by_key[key] if one.data is None and len(one.path) == depth + 1]
        inner = [one for one in by_key[key] if one not in removals]
        above = [*resets, *(one for one in removals if not one.left_out)]
        if key[0] == "m":
            value = value_of(inner, depth + 1, tuple(above)) or None
        else:
            live = unseen([one for one in inner if not one.left_out], above)
            value = (items_of(inner, live, depth) or None) if key[0] == "s" else leaf(key[0], inner, live)
        if value is not None:
            shown.setdefault(key[1:], value)
    return shown
