"""This module takes passwords that were given as arguments out of error messages and out of the process's title."""

import contextlib
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

HIDDEN: Final = "***"
_PLACES: Final = re.compile(
    r"""
      ^(?:[\w-]+=)? (?:[\w+]+:/+)? [^:@/]*:(?!//) (.+) @   # a URL, escaped or not, or USER:PASSWORD@HOST
    | (?:redis|valkey)s?:// ([^:]+) @
    | [?&]password= ([^&]+)
    | (?:requirepass|masterauth|primaryauth|-file-pass) [=\s] (.+)
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
_ARGUMENTS_IN_STAT: Final = slice(45, 47)
"""`arg_start` and `arg_end` of proc_pid_stat(5), among the fields behind the name."""


def _passwords(argument: str) -> list[str]:
    return [found[found.lastindex or 0] for found in _PLACES.finditer(argument)]


def without_passwords(text: str, arguments: Iterable[str]) -> str:
    """Return `text` without the passwords in `arguments`, and without the parts at which a URL's parser cuts them."""
    for password in sorted((each for argument in arguments for each in _passwords(argument)), key=len, reverse=True):
        for part in (password, repr(password)[1:-1], *re.split(r"[/?#@:\[\]]", password)):
            # Only whole words, so that a short password leaves the sentence readable.
            text = re.sub(rf"(?<![^\W_]){re.escape(part)}(?![^\W_])", HIDDEN, text) if part else text
    return text


def hide_from_ps(arguments: Iterable[str]) -> None:
    """Overwrite those passwords in the command line that Linux shows to all users. Elsewhere this does nothing."""
    if not (passwords := {argument: found for argument in arguments if (found := _passwords(argument))}):
        return
    with contextlib.suppress(OSError, ValueError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        start, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_ARGUMENTS_IN_STAT])
        memory.seek(start)
        words = memory.read(end - start).split(b"\0")
        for number, word in enumerate(words):
            for password in map(os.fsencode, passwords.get(os.fsdecode(word), ())):
                words[number] = words[number].replace(password, b"*" * len(password))
        memory.seek(start)
        memory.write(b"\0".join(words))
