"""The days must find the faults of release 0.6.0, in which some private modules had other paths."""

import importlib
import importlib.util
import sys
from typing import Final

FORMER_PATHS: Final = {
    "protocols.locamu": "protocols.tree",
    "protocols.locamu.locamu": "protocols.tree.locamu",
    "protocols.locamu.shape": "protocols.tree.shape",
    "protocols.overlay.history.retention": "protocols.dissemination.retention",
    "protocols.vcube.messages": "protocols.pubsub.messages",
}
"""The modules that the days import, each with its path up to 0.10.0."""


def alias_moved_modules() -> None:
    """If `causalcast` is an earlier release, make its modules importable by today's paths."""
    if importlib.util.find_spec("causalcast.support") is None:
        for today, former in FORMER_PATHS.items():
            sys.modules[f"causalcast.{today}"] = importlib.import_module(f"causalcast.{former}")
