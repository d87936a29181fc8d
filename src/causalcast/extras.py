"""The optional parts of the package, and the error for one that is not installed. Every layer may import it."""

from __future__ import annotations

import importlib.util

from causalcast.model import CausalcastError


class MissingExtraError(CausalcastError, ModuleNotFoundError):
    """A feature needs libraries that only an extra installs. The command exits with status 3."""


def require(feature: str, extra: str, *modules: str) -> None:
    """Raise `MissingExtraError`, naming `feature` and `extra`, unless all `modules` are installed. Imports nothing."""
    if missing := [name for name in modules if importlib.util.find_spec(name) is None]:
        raise MissingExtraError(f"{feature} needs {', '.join(missing)}: run pip install 'causalcast[{extra}]'")
