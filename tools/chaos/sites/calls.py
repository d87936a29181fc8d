"""This module draws calls of every method of the library's data types.

A test compares `CALLS` with the classes, so a new method fails until it stands here. In a call, a capital word stands
for a value that `make_call` draws.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from causalcast.datatypes import Replica

_SETS: Final = """add ELEMENT; update ELEMENTS; copy; union ELEMENTS; intersection ELEMENTS; difference ELEMENTS
    symmetric_difference ELEMENTS; issubset ELEMENTS; issuperset ELEMENTS"""
CALLS: Final = {
    "counter": "increment AMOUNT; decrement AMOUNT; seed AMOUNT; reset",
    "register": "set VALUE; setdefault VALUE; clear",
    "multi_value_register": "set VALUE; clear",
    "flag": "enable; disable",
    "cell": "set AMOUNT; set TEXT; increment AMOUNT; increment FRACTION; append TEXT; set_range INDEX TEXT; clear",
    "grow_only_set": _SETS,
    "set": f"""{_SETS}; discard ELEMENT; remove ELEMENT; pop; clear; difference_update ELEMENTS
        intersection_update ELEMENTS; symmetric_difference_update ELEMENTS""",
    "sorted_set": """add NAME AMOUNT; increment NAME AMOUNT; increment NAME FRACTION; discard NAME; clear; score NAME
        rank NAME; range; range_by_score""",
    "sequence": """insert INDEX VALUE; append VALUE; extend ELEMENTS; seed ELEMENTS; pop; remove ELEMENT; reverse; sort
        move INDEX INDEX; clear; copy; index ELEMENT; count ELEMENT; position INDEX; locate POSITION; __delitem__ INDEX
        insert_map INDEX FIELDS; append_map FIELDS; insert_text INDEX TEXT; append_text TEXT; map INDEX; text INDEX""",
    "text": """insert INDEX TEXT; append TEXT; seed TEXT; clear; position INDEX; locate POSITION; version; edit EDITS
        __delitem__ INDEX""",
    "map": """update FIELDS; setdefault NAME VALUE; __setitem__ NAME VALUE; pop NAME; popitem; discard NAME; clear
        get NAME; keys; items; values; copy""",
    "expiring": "set NAME VALUE; increment NAME AMOUNT; touch NAME; discard NAME; clear; get NAME; deadline NAME",
}
"""By the method that gives a handle, the calls of that handle."""
_VARIANTS: Final = {"flag": "disable_wins", "set": "remove_wins", "text": "utf16"}
CHURN: Final = "churn"
"""The name of the map in which calls collide."""
EXPIRING: Final = "expiring"


def calls_of(kind: str) -> list[list[str]]:
    """Return the calls of a kind of handle, each as its method and the words for its arguments."""
    return [call.split() for call in CALLS[kind].replace("\n", ";").split(";")]


def _handle(replica: Replica, kind: str, chance: random.Random) -> Any:
    """Draw a handle. Now and then all kinds share a name, or the handle lies within another value."""
    if kind == EXPIRING:
        return replica.expiring(EXPIRING)
    holder = replica.map(CHURN)
    if (depth := chance.random()) < 0.3:
        holder = holder.map("map") if depth < 0.2 else holder.sequence("sequence").map(0)
    is_variant = kind in _VARIANTS and chance.random() < 0.3
    name = "any" if chance.random() < 0.1 else kind + "!" * is_variant
    return getattr(holder, kind)(name, **({_VARIANTS[kind]: True} if is_variant else {}))


def make_call(replica: Replica, kind: str, chance: random.Random) -> str:
    """Draw a call of a handle of that kind and make it. Returns the method's name, and raises what the call raises."""
    handle = _handle(replica, kind, chance)
    method, *words = chance.choice(calls_of(kind))
    values: dict[str, Callable[[], object]] = {
        "AMOUNT": lambda: chance.randint(-2, 5),
        "FRACTION": lambda: 0.25,
        "INDEX": lambda: chance.randrange(3),
        "ELEMENT": lambda: chance.randrange(4),
        "ELEMENTS": lambda: range(chance.randrange(2), chance.choice((2, 4, 40))),
        "NAME": lambda: chance.choice("abc"),
        "TEXT": lambda: chance.choice(("x", "yz", "\N{SPARKLING HEART}")),
        "VALUE": lambda: chance.choice((None, 3, "v", [1], {"a": 2})),
        "FIELDS": lambda: {chance.choice("abc"): chance.randrange(4)},
        "POSITION": lambda: handle.position(0),
        "EDITS": lambda: [(0, 1, "e")],
    }
    options: dict[str, object] = {}
    if kind == EXPIRING and method in ("set", "increment", "touch"):
        options["seconds"] = chance.choice((0.1, 1, 86_400))
    elif method == "edit":
        options["version"] = handle.version()
    elif method == "sort":
        options["key"] = repr
    getattr(handle, method)(*(values[word]() for word in words), **options)
    return method
