"""This module refuses a write to a copy that nobody keeps, as in `replica["cart"]["tea"] = 5`.

Reads give plain dicts, lists and sets, which programs may keep and change. So the copy cannot object; the read does,
when its caller's next instructions do nothing with the copy but change it. Instructions that are not known here mean
an ordinary read. Each place in a program is examined once.

Any version of Python may give an instruction another meaning, so the check first tries itself on `_SAMPLES`.

On a Python whose instructions it does not understand, the check is off, and one `RuntimeWarning` says so. `pop`,
`popitem` and `setdefault` on such a copy only warn, since the caller may want just their result.
"""

import contextlib
import dis
import sys
import warnings
from functools import cache, lru_cache, reduce
from itertools import takewhile
from types import CodeType
from typing import Any, Literal

from causalcast.datatypes.core.errors import CopyError

REMEMBERED_PLACES = 4096

_SAMPLES: dict[str, str | None] = {
    "probe[key][key] = 1": "write",
    "probe[key][key] += 1": "write",
    "del probe[key][key]": "write",
    "probe.value.clear()": "write",
    "probe.get(key).update(a=1)": "write",
    "probe[key].pop(key)": "both",
    "kept = probe[key]": None,
    "kept = probe[key][key]": None,
    "other[probe[key][key]] = 1": None,
    "other[key] = probe.value": None,
    "other.update(probe.get(key))": None,
}
"""Statements that read a copy, each with what the statement does to the copy."""
_ATTRIBUTE = ("LOAD_METHOD", "LOAD_ATTR")
_CHANGING = frozenset(
    {"add", "append", "clear", "discard", "extend", "insert", "remove", "reverse", "sort", "update"}
    | {"difference_update", "intersection_update", "symmetric_difference_update"}
)
_CHANGING_AND_READING = frozenset({"pop", "popitem", "setdefault"})
_KEY_PARTS = {"STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
"""Instructions that change a container, and how many entries lie above it on the stack."""


def check_use(value: object, advice: str, reader: str = "value") -> None:
    """Raise `CopyError` if the caller's caller is about to change `value` and drop it.

    `reader` is the name of the property or method that calls this. A method such as `pop`, whose result may be what the
    program wants, gets a warning instead.
    """
    if type(value) in (dict, list, set) and _understands_this_python():
        try:
            frame = sys._getframe(2)
            use = _next_use(frame.f_code, frame.f_lasti, reader)
        except Exception:  # there is no caller, or a tool has rewritten its code
            return
        if use:
            message = f"this changes a copy, not the replicated value; {advice}"
            if use == "write":
                raise CopyError(message)
            warnings.warn(message, RuntimeWarning, stacklevel=3)


def check_use_of_record(record: object, reader: str) -> None:
    """Raise `CopyError` if the caller's caller is about to change a field of `record`, and drop it."""
    if not _understands_this_python():
        return
    try:
        frame = sys._getframe(2)
        attributes, is_assignment = _next_attributes(frame.f_code, frame.f_lasti, reader)
        calls_changing = len(attributes) > 1 and attributes[-1] in _CHANGING
        is_write = is_assignment or (
            calls_changing and type(reduce(getattr, attributes[:-1], record)) in (dict, list, set)
        )
    except Exception:  # there is no caller, or a tool has rewritten its code
        return
    if is_write:
        raise CopyError("this changes a copy, not the replicated record; use `with records.edit(key) as record:`")


@lru_cache(REMEMBERED_PLACES)
def _next_attributes(code: CodeType, offset: int, reader: str) -> tuple[tuple[str, ...], bool]:
    """Return the attributes that are read from the result of an instruction, and whether one is then assigned."""
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    done = [each for each in instructions if each.offset <= offset]
    if not _reads(done, reader):
        return (), False
    rest = instructions[len(done) :]
    loads = list(takewhile(lambda each: each.opname in _ATTRIBUTE, rest))
    first, second = rest[len(loads) : len(loads) + 2] if len(rest) > len(loads) + 1 else (rest[-1], rest[-1])
    is_augmented_assignment = first.opname == "COPY" and first.arg == 1 and second.opname == "LOAD_ATTR"
    return tuple(each.argval for each in loads), first.opname == "STORE_ATTR" or is_augmented_assignment


class _Probe:
    """Stands for a replicated value in `_SAMPLES`, and records what the check makes of each read."""

    def __init__(self) -> None:
        self.uses: list[str | None] = []

    def _read(self, reader: str) -> dict[str, int]:
        frame = sys._getframe(2)
        self.uses.append(_next_use(frame.f_code, frame.f_lasti, reader))
        return {"key": 0}

    def __getitem__(self, _key: str) -> dict[str, int]:
        return self._read("__getitem__")

    def get(self, _key: str) -> dict[str, int]:
        return self._read("get")

    @property
    def value(self) -> dict[str, int]:
        return self._read("value")


@cache
def _understands_this_python() -> bool:
    """Return whether the check judges all `_SAMPLES` rightly. If it does not, warn once that it is off."""
    probe = _Probe()
    source = "def samples(probe, key, other):" + "".join(f"\n    {statement}" for statement in _SAMPLES)
    names: dict[str, Any] = {}
    with contextlib.suppress(Exception):  # this Python has no frames or instructions of the known kind
        exec(source, names)
        names["samples"](probe, "key", {})
    if probe.uses == list(_SAMPLES.values()):
        return True
    message = "on this Python, causalcast cannot notice a write to a copy, as in replica[name][key] = value"
    warnings.warn(f"{message}; write through a handle, and upgrade causalcast", RuntimeWarning, stacklevel=4)
    return False


@lru_cache(REMEMBERED_PLACES)
def _next_use(code: CodeType, offset: int, reader: str) -> Literal["write", "both"] | None:
    """Follow the result of the instruction at `offset` on the stack, through further subscripts, to its use."""
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    done = [each for each in instructions if each.offset <= offset]
    if not _reads(done, reader):
        return None
    above = 0
    for each in instructions[len(done) :]:
        name = each.opname
        if name in _ATTRIBUTE and not above:
            return "write" if each.argval in _CHANGING else "both" if each.argval in _CHANGING_AND_READING else None
        is_augmented_assignment = name == "COPY" and above and each.arg == above + 1
        if above == _KEY_PARTS.get(name) or is_augmented_assignment:
            return "write"
        if above == 1 and _is_subscript(each):
            above = 0
        else:
            above += dis.stack_effect(each.opcode, each.arg)
            if above <= 0 or not _may_make_a_key(name):
                return None
    return None


def _reads(done: list[dis.Instruction], reader: str) -> bool:
    """Return whether the last of `done` calls `reader` itself.

    What a built-in such as `max` returns is not the copy.
    """
    last = done[-1]
    if reader == "__getitem__":
        return _is_subscript(last) or last.opname == "BINARY_SLICE"
    if reader == "value":
        return last.opname == "LOAD_ATTR" and last.argval == reader
    if last.opname not in ("CALL", "CALL_KW"):
        return False
    earlier = reversed(done)
    effect = 0
    for each in earlier:  # back to the first argument; a call leaves one entry for the two that name its function
        effect += dis.stack_effect(each.opcode, each.arg)
        if not _may_make_a_key(each.opname):
            return False
        if effect >= -1 and each is not last:
            break
    function = next(each for each in earlier if each.opname != "PUSH_NULL")
    return function.opname in _ATTRIBUTE and function.argval == reader


def _is_subscript(each: dis.Instruction) -> bool:
    return each.opname == "BINARY_SUBSCR" or (each.opname == "BINARY_OP" and each.argrepr == "[]")


def _may_make_a_key(name: str) -> bool:
    return name.startswith(("LOAD_", "BUILD_", "BINARY_", "UNARY_", "FORMAT_", "CONVERT_", "CALL")) or name in (
        "KW_NAMES",
        "PRECALL",
        "PUSH_NULL",
    )
