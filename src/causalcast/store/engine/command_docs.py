"""This module makes the replies to COMMAND DOCS, from which `redis-cli` takes its hints and its help.

`command_docs.txt` has a line `name arguments: summary` for each command, below `# group`. Among the arguments, `[a]` is
optional, `<a b>` is a group, `a|b` is a choice, `a...` repeats, and a word without small letters stands for itself. A
command without a line is left out, and `redis-cli` gives no hint for it.
"""

import functools
import re
from importlib import resources
from typing import Any, Final, TypeAlias

from causalcast.store.resp import Members

_Map: TypeAlias = dict[bytes, Any]
_WORDS: Final = re.compile(rb"\.\.\.|[][<>|]|[^][<>|. ]+").findall
_KEY: Final = re.compile(rb"(new)?key\d?|source|destination").fullmatch


def _flagged(argument: _Map, flag: str) -> _Map:
    return argument | {b"flags": Members([*argument.get(b"flags", ()), flag])}


def _as_one(sequence: list[_Map]) -> _Map:
    """Return a sequence of arguments as one argument: a block, or an argument with a token before it."""
    first = sequence[0]
    if len(sequence) == 1:
        return first
    is_plain_token = first[b"type"] == b"pure-token" and b"flags" not in first
    if is_plain_token and b"token" not in sequence[1]:
        rest = _as_one(sequence[1:])
        if "optional" not in rest.get(b"flags", ()):
            return rest | {b"token": first[b"token"]}
    return {b"name": first[b"name"], b"type": b"block", b"arguments": sequence}


def _arguments(text: bytes) -> list[_Map]:
    """Return the arguments of a line as Redis describes them."""
    brackets: list[list[list[_Map]]] = [[[]]]  # for each open one, its choices so far
    for word in _WORDS(text):
        sequence = brackets[-1][-1]
        if word in b"[<":
            brackets.append([[]])
        elif word == b"|":
            brackets[-1].append([])
        elif word in b"]>":
            first, *others = map(_as_one, brackets.pop())
            whole = {b"name": first[b"name"], b"type": b"oneof", b"arguments": [first, *others]} if others else first
            brackets[-1][-1].append(_flagged(whole, "optional") if word == b"]" else whole)
        elif word == b"...":
            sequence[-1] = _flagged(sequence[-1], "multiple")
            if b"token" in sequence[-1]:
                sequence[-1] = _flagged(sequence[-1], "multiple_token")
        elif word == word.upper():
            sequence.append({b"name": word.lower(), b"type": b"pure-token", b"token": word})
        else:
            sequence.append({b"name": word, b"type": b"key" if _KEY(word) else b"string"})
    return brackets[0][0]


@functools.cache
def documented() -> dict[bytes, _Map]:
    """Return the description of each command and subcommand that has a line."""
    found: dict[bytes, _Map] = {}
    group = b""
    for line in resources.files(__package__).joinpath("command_docs.txt").read_bytes().splitlines():
        if line.startswith(b"# "):
            group = line[2:]
            continue
        syntax, _, summary = line.partition(b": ")
        name, _, arguments = syntax.partition(b" ")
        found[name] = {b"summary": summary, b"group": group}
        if arguments:
            found[name][b"arguments"] = _arguments(arguments)
        if b"|" in name:
            found[name.partition(b"|")[0]].setdefault(b"subcommands", {})[name] = found[name]
    return found
