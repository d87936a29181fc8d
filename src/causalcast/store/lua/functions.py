"""This module reads what a library of functions says of itself: its first line, and its calls of `register_function`.

A new library is held to Redis's rules, with Redis's errors. A stored one is read `leniently`, since an earlier release
has accepted more, and one library that cannot be read would stop all functions.
"""

import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from lupa.lua51 import lua_type

from causalcast.store.errors import ReplyError, shown
from causalcast.store.lua.conversion import text_of

FLAGS: Final = {b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"}
_NAME: Final = re.compile(rb"\w+").fullmatch
_BAD_NAME: Final = (
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
)
_REGISTER: Final = "redis.register_function"
_NAMED: Final = {
    b"function_name": "a string",
    b"callback": "a function",
    b"description": "a string",
    b"flags": "a table representing function flags",
}


class Script(NamedTuple):
    """A script or function. Without `flags` it is checked at its first write, with them before it runs."""

    name: bytes
    source: bytes
    body: Any
    flags: set[bytes] | None = None
    description: bytes | None = None


class Library(NamedTuple):
    """The functions that one source registers."""

    name: bytes
    source: bytes
    functions: dict[bytes, Script]


def header(source: bytes) -> tuple[bytes, bytes]:
    """Return the name of a library, and its source without the first line. Raises `ReplyError`."""
    line, newline, rest = source.partition(b"\n")
    if not line.startswith(b"#!"):
        raise ReplyError("ERR Missing library metadata")
    language, *options = line.split()
    for each in options:
        if not each.startswith(b"name="):
            raise ReplyError(f"ERR Invalid metadata value given: {shown(each)}")
    if len(options) > 1:
        raise ReplyError("ERR Invalid metadata value, name argument was given multiple times")
    if not options:
        raise ReplyError("ERR Library name was not given")
    if language.lower() != b"#!lua":
        raise ReplyError(f"ERR Engine '{shown(language[2:])}' not found")
    name = options[0].removeprefix(b"name=")
    if name[:1] == name[-1:] and name[:1] in b"'\"":
        name = name[1:-1]
    if not _NAME(name):
        raise ReplyError(f"ERR {_BAD_NAME}")
    return name, newline + rest


def registered(values: tuple[Any, ...], taken: Iterable[bytes], *, leniently: bool) -> Script:
    """Return the function that `register_function` was called for. Raises `ValueError`."""
    has_named_arguments = values and lua_type(values[0]) == "table"
    if has_named_arguments and (leniently or len(values) == 1):
        given = dict(values[0].items())
        if not leniently:
            _check_named(given)
    elif len(values) == 1:
        raise ValueError(f"calling {_REGISTER} with a single argument is only applicable to Lua table")
    elif len(values) != 2:
        raise ValueError(f"wrong number of arguments to {_REGISTER}")
    elif not isinstance(values[0], bytes):
        raise ValueError(f"first argument to {_REGISTER} must be a string")
    elif lua_type(values[1]) != "function":
        raise ValueError(f"second argument to {_REGISTER} must be a function")
    else:
        given = {b"function_name": values[0], b"callback": values[1]}
    name = given[b"function_name"]
    listed = given.get(b"flags")
    if not _NAME(name):
        raise ValueError(_BAD_NAME)
    if not leniently and name.lower() in map(bytes.lower, taken):
        raise ValueError("Function already exists in the library")
    if (flags := set(listed.values()) if listed and lua_type(listed) == "table" else set()) - FLAGS:
        raise ValueError("unknown flag given")
    description = text_of(given[b"description"]) if b"description" in given else None
    return Script(name, b"", given[b"callback"], flags, description)


def _check_named(given: dict[Any, Any]) -> None:
    for key, value in given.items():
        if key not in _NAMED:
            raise ValueError(f"unknown argument given to {_REGISTER}")
        if not _NAMED[key].startswith(f"a {'string' if isinstance(value, bytes) else lua_type(value)}"):
            given_to = "to" if key == b"flags" else "given to"
            raise ValueError(f"{key.decode()} argument {given_to} {_REGISTER} must be {_NAMED[key]}")
    for key in (b"function_name", b"callback"):
        if key not in given:
            raise ValueError(f"{_REGISTER} must get a {key.decode().replace('_', ' ')} argument")
