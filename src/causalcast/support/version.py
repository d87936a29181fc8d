"""The version of the installed package, which journals, traces and results record."""

from importlib import metadata
from typing import Final


def _installed() -> str:
    try:
        return metadata.version("causalcast")
    except metadata.PackageNotFoundError:  # sources on the path, as Spark ships them to its workers
        return "0+unknown"


__version__: Final = _installed()
