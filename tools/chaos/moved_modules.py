"""The plans and the days of a fleet also run on earlier releases, in which some private modules had other paths."""

import importlib
import importlib.util
import sys
from pathlib import Path
from typing import Final

PATHS_UP_TO_0_10: Final = {
    "protocols.locamu": "protocols.tree",
    "protocols.locamu.locamu": "protocols.tree.locamu",
    "protocols.locamu.shape": "protocols.tree.shape",
    "protocols.overlay.history.retention": "protocols.dissemination.retention",
    "protocols.vcube.messages": "protocols.pubsub.messages",
}
"""The modules that the days import, each with its former path."""
PATHS_UP_TO_0_11: Final = {
    f"virtual.{name}": f"testing.{name}" for name in ("bottleneck", "disk", "loop", "network", "process")
}
"""The modules that the plans and the days import, each with its former path."""


def alias_moved_modules(former_paths: dict[str, str], *, unless: str) -> None:
    """Make the modules of an earlier release importable by today's paths, unless it has the package `unless`.

    Today's release is not imported, since a caller may want to instrument it first.
    """
    spec = importlib.util.find_spec("causalcast")
    if spec is None or spec.origin is None or Path(spec.origin).with_name(unless).is_dir():
        return
    for today, former in former_paths.items():
        sys.modules[f"causalcast.{today}"] = importlib.import_module(f"causalcast.{former}")
