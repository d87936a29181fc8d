"""What the product calls in place of a mutant's node during a survey, and what a mutant of an argument calls.

A probe notes that its node is reached, and whether the node's value is true. A test in which a condition is always true
cannot notice a mutant that makes it true, and so is not run for that mutant. Every process of a test imports this
module, so it imports little.
"""

import os
from os import O_APPEND, O_CREAT, O_WRONLY, close, write  # by name, since tests patch the module
from os import open as open_file
from typing import Final

FALSE, TRUE, OTHER = range(3)
"""The kinds of value. An argument is `OTHER` if its type has no empty value, and a statement always is."""
KINDS: Final = 3
"""A hit is the number of its probe times this, plus the kind of its value."""
_HAVE_EMPTY_VALUES: Final = frozenset({bool, int, float, str, bytes, tuple, list, set, frozenset, dict})

_log = ""
_hits: set[int] = set()
os.register_at_fork(after_in_child=_hits.clear)


def log_to(path: str) -> None:
    """Append each hit to a file when it first occurs, so that a process that is killed loses none."""
    global _log  # noqa: PLW0603 - a probe is a plain function, because it runs very often
    _log = path


def forget_hits() -> None:
    """Log all hits again, for the next test."""
    _hits.clear()


def _note(hit: int) -> None:
    _hits.add(hit)
    descriptor = open_file(_log, O_WRONLY | O_APPEND | O_CREAT)
    write(descriptor, b"%d\n" % hit)
    close(descriptor)


def statement(hit: int) -> None:
    """Note that a statement is about to run."""
    if hit + OTHER not in _hits:
        _note(hit + OTHER)


def condition[T](hit: int, value: T) -> T:
    """Note the value of a condition, and return it."""
    if (hit := hit + (TRUE if value else FALSE)) not in _hits:
        _note(hit)
    return value


def argument[T](hit: int, value: T) -> T:
    """Note the value of an argument, and return it."""
    if (hit := hit + (OTHER if type(value) not in _HAVE_EMPTY_VALUES else TRUE if value else FALSE)) not in _hits:
        _note(hit)
    return value


def emptied(value: object) -> object:
    """Return the empty value of a built-in type, and any other value as it is."""
    return type(value)() if type(value) in _HAVE_EMPTY_VALUES else value
