"""This module hides data from Python's garbage collector, whose passes over it would stop the site.

The data is in no cycle, so its reference counts free it. `gc.freeze` would also hide connections and tasks, which are
in cycles and would then never be freed.
"""

import ctypes
import gc
from collections import deque
from typing import Any, Final

_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def hide(*roots: object) -> None:
    """Hide containers, and the lists and objects in them, in O(containers). Dicts, sets and tuples are not entered.

    The elements of a list must be alike, since only the first is looked at.
    """
    left: list[Any] = list(roots)
    while left:
        each = left.pop()
        if gc.is_tracked(each):
            _untrack(each)
        if isinstance(each, list):
            if each and not isinstance(each[0], bytes | str | int | tuple):
                left += filter(gc.is_tracked, each)
        elif hasattr(each, "__dict__"):
            left += vars(each), *vars(each).values()
        elif not isinstance(each, dict | set | deque | tuple):
            left += (part for part in gc.get_referents(each) if not isinstance(part, type))
