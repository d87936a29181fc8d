"""Replies to Lua values and back, by Redis's rules."""

import itertools
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from lupa.lua51 import lua_type

from causalcast.store.errors import AbortError, ReplyError
from causalcast.store.numbers import INT_MAX, INT_MIN, double_text
from causalcast.store.resp import BigNumber, Members, NullArray, Pairs, Reply, flat

MAX_DEPTH: Final = 100
MAX_BYTES: Final = 128 * 2**20
"""The most bytes of a script's result. Tables may share parts, so a small one can stand for a huge one."""
_ELEMENT_BYTES: Final = 128


class Budget:
    """The bound on the size of one conversion."""

    def __init__(self) -> None:
        self._left = MAX_BYTES

    def spend(self, value: Any) -> Any:
        """Count one element, and return it. Raises `AbortError`."""
        self._left -= _ELEMENT_BYTES + (len(value) if isinstance(value, bytes) else 0)
        if self._left < 0:
            raise AbortError(f"ERR a value of the script takes more than {MAX_BYTES} bytes; nothing was written")
        return value


def text_of(value: Any) -> bytes:
    """Return a Lua string or number as a string."""
    return value if isinstance(value, bytes) else b"%.14g" % value


def to_lua(reply: Reply, table: Callable[[Any], Any], resp3: bool) -> Any:
    """Return a command's reply as a script sees it; `table` makes a Lua table."""
    if type(reply) is bytes or isinstance(reply, int):
        return reply
    if reply is None:
        return None if resp3 else False
    inner = partial(to_lua, table=table, resp3=resp3)
    match reply:
        case NullArray():
            return None if resp3 else False
        case str() | ReplyError():
            return table({b"ok" if isinstance(reply, str) else b"err": str(reply).encode("latin-1", "replace")})
        case float():
            return table({b"double": reply}) if resp3 else double_text(reply)
        case bytes():
            return bytes(reply)
        case dict() if resp3:
            return table({b"map": table({key: inner(value) for key, value in reply.items()})})
        case Members() if resp3:
            return table({b"set": table(dict.fromkeys(map(inner, reply), True))})
        case dict():
            reply = flat(reply.items())
        case Pairs() if not resp3:
            reply = flat(reply)
    return table([each if type(each) is bytes else inner(each) for each in reply])


def from_lua(value: Any, resp3: bool, budget: Budget | None = None, depth: int = 0) -> Reply:
    """Return a script's result as a reply. Tables are read raw, so no code of the script runs."""
    if type(value) is int and budget is None:
        return value if INT_MIN <= value <= INT_MAX else INT_MIN
    budget = budget or Budget()
    if isinstance(value, bytes):
        return value
    if isinstance(value, bool):
        return value if resp3 else 1 if value else None
    if isinstance(value, int | float):
        return int(value) if INT_MIN <= value <= INT_MAX else INT_MIN
    if lua_type(value) != "table":
        return None
    if depth > MAX_DEPTH:
        return ReplyError("ERR reached lua stack limit")
    inner = partial(from_lua, resp3=resp3, budget=budget, depth=depth + 1)
    # Each entry is counted before the next is copied, since many may name one long string.
    table = {key: budget.spend(each) for key, each in value.items()}
    match table:
        case {b"err": bytes(text)}:
            return ReplyError(text.decode("latin-1").rstrip())
        case {b"ok": bytes(text)}:
            return text.decode("latin-1")
        case {b"double": int(number) | float(number)}:
            return float(number)
        case {b"big_number": bytes(text)}:
            return BigNumber(re.sub(rb"[\r\n]", b" ", text))
        case {b"map": content} if lua_type(content) == "table":
            pairs = ((key, each) for key, each in content.items() if lua_type(key) is None)
            return {inner(budget.spend(key)): inner(budget.spend(each)) for key, each in pairs}
        case {b"set": content} if lua_type(content) == "table":
            return Members(map(inner, map(budget.spend, content.keys())))
    return [inner(table[index]) for index in itertools.takewhile(table.__contains__, itertools.count(1))]
