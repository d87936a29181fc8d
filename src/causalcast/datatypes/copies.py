"""This module refuses a write to a copy that nobody keeps, as in `replica["cart"]["tea"] = 5`.

Reads give plain dicts, lists and sets, which programs may keep and change. So the copy cannot object; the read does,
when its caller's next instructions do nothing with the copy but change it. Instructions that are not known here mean
an ordinary read. Each place in a program is examined once.
"""

from __future__ import annotations

import dis
import sys
import warnings
from functools import lru_cache
from typing import TYPE_CHECKING, Literal

from causalcast.datatypes.errors import CopyError

if TYPE_CHECKING:
    from types import CodeType

REMEMBERED_PLACES = 4096

_CHANGING = frozenset(
    {"add", "append", "clear", "discard", "extend", "insert", "remove", "reverse", "sort", "update"}
    | {"difference_update", "intersection_update", "symmetric_difference_update"}
)
_CHANGING_AND_READING = frozenset({"pop", "popitem", "setdefault"})
_KEY_PARTS = {"STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
"""Instructions that change a container, and how many entries lie above it on the stack."""


def check_use(value: object, advice: str, *, subscript: bool = False) -> None:
    """Raise `CopyError` if the caller's caller is about to change `value` and drop it.

    A method such as `pop`, whose result may be what the program wants, gets a warning instead.
    """
    if type(value) in (dict, list, set):
        frame = sys._getframe(2)
        if use := _next_use(frame.f_code, frame.f_lasti, subscript):
            message = f"this changes a copy, not the replicated value; {advice}"
            if use == "write":
                raise CopyError(message)
            warnings.warn(message, RuntimeWarning, stacklevel=3)


@lru_cache(REMEMBERED_PLACES)
def _next_use(code: CodeType, offset: int, subscript: bool) -> Literal["write", "both"] | None:
    """Follow the result of the instruction at `offset` on the stack, through further subscripts, to its use."""
    above = 0
    called = False
    for each in dis.get_instructions(code):
        name = each.opname
        if each.offset <= offset:
            called = "CALL" in name
        elif subscript and called:  # by a built-in such as `dict`, whose result is what follows
            return None
        elif name in ("LOAD_METHOD", "LOAD_ATTR") and not above:
            return "write" if each.argval in _CHANGING else "both" if each.argval in _CHANGING_AND_READING else None
        elif above == _KEY_PARTS.get(name) or (name == "COPY" and above and each.arg == above + 1):  # the latter: +=
            return "write"
        elif above == 1 and (name == "BINARY_SUBSCR" or (name == "BINARY_OP" and each.argrepr == "[]")):
            above = 0
        elif name != "EXTENDED_ARG":
            above += dis.stack_effect(each.opcode, each.arg)
            if above <= 0 or not _may_make_a_key(name):
                return None
    return None


def _may_make_a_key(name: str) -> bool:
    return name.startswith(("LOAD_", "BUILD_", "BINARY_", "UNARY_", "FORMAT_", "CONVERT_", "CALL")) or name in (
        "KW_NAMES",
        "PRECALL",
        "PUSH_NULL",
    )
