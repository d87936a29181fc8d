"""The optional parts of the package, and the error for one that is not installed.

A feature calls `require` before it imports an optional library, so that the user gets the command that installs it.
"""

import importlib.util
import re
import shlex
import sys
from importlib import metadata

from causalcast.model import CausalcastError


class MissingExtraError(CausalcastError, ModuleNotFoundError):
    """A feature needs libraries that only an extra installs. The command exits with status 3."""


def require(feature: str, extra: str, *modules: str) -> None:
    """Raise `MissingExtraError`, naming `feature` and `extra`, unless all `modules` are installed. Imports nothing."""
    if missing := [name for name in modules if importlib.util.find_spec(name) is None]:
        raise MissingExtraError(
            f"{feature} needs {', '.join(missing)}, of the extra {extra}: run {install_command(extra)}"
        )


def install_command(extra: str) -> str:
    """Return a shell command that installs the libraries of `extra` for this Python.

    It names the libraries and not `causalcast[extra]`: the package is on no index, and its clone may be gone.
    """
    try:
        declared = metadata.requires("causalcast") or []
    except metadata.PackageNotFoundError:
        declared = []
    marker = re.compile(rf";\s*extra == ['\"]{re.escape(extra)}['\"]$")
    libraries = [marker.sub("", each) for each in declared if marker.search(each)]
    pip = [sys.executable, "-m", "pip", "install"]
    if importlib.util.find_spec("pip") is None:  # as in an environment that uv has made
        pip = ["uv", "pip", "install", "--python", sys.executable]
    return shlex.join([*pip, *(libraries or [f"/path/to/causalcast[{extra}]"])])
