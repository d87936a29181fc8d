"""The version of the installed package. Every layer may import it."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final


def _of_usual_install() -> str | None:
    """Return the version in the first `.dist-info` folder on Python's path, or `None` if the install is another kind.

    `importlib.metadata` finds the same, but imports dozens of modules that a member does not need.
    """
    try:
        for folder in filter(Path.exists, map(Path, sys.path)):
            for name in os.listdir(folder):
                stem, _, kind = name.lower().rpartition(".")
                if kind in {"dist-info", "egg-info"} and stem.partition("-")[0] == "causalcast":
                    with (folder / name / "METADATA").open(encoding="utf-8") as lines:
                        return next((line.split()[1] for line in lines if line.startswith("Version: ")), None)
    except OSError:  # an archive on the path, or an egg
        return None
    return None


def _installed() -> str:
    from importlib import metadata  # noqa: PLC0415 - see `_of_usual_install`

    try:
        return metadata.version("causalcast")
    except metadata.PackageNotFoundError:  # sources on the path, as Spark ships them to its workers
        return "0+unknown"


__version__: Final = _of_usual_install() or _installed()
