"""This module says where the sandbox finds the shortcuts of the libraries `cjson` and `cmsgpack`.

The files of Lua beside it define these libraries. A *shortcut* is a function of C that takes the place of one of their
functions. It gives the same result for ordinary arguments, and passes any others to that function. So all errors and
all settings are in Lua.

`shortcuts.pyx` has the shortcuts, and takes this module's place in a compiled build.
"""

from __future__ import annotations


def library() -> bytes | None:
    """Return the file that exports `causalcast_shortcut` for `package.loadlib`, or `None` if there are no shortcuts.

    A compiled build has none either if lupa does not export the functions of its interpreter.
    """
    return None
