"""A mutant calls `emptied` around one argument, whose type is known only when the code runs."""

import os
from typing import Final

NO_EMPTY_VALUE: Final = 77
"""The exit status of a process whose mutant turns out to be none, because the argument's type has no empty value."""
_TYPES: Final = bool, int, float, str, bytes, tuple, list, set, frozenset, dict


def emptied(value: object) -> object:
    """Return the empty value of a built-in type. For any other type, end the process with `NO_EMPTY_VALUE`."""
    if value is not None and type(value) not in _TYPES:
        os._exit(NO_EMPTY_VALUE)  # an exception might be caught, and would then count as the mutant's harm
    return type(value)()
