"""Today's simulators and test programs also run on earlier releases, in which some private modules had other paths."""

from __future__ import annotations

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
    "runtime.hosts.locamu.flow": "runtime.hosts.locamu.host",
    "support.waiting": "waiting",
}
"""The modules that such programs import, each with its path up to 0.10.0."""


def alias_moved_modules(package: str = "") -> None:
    """If `causalcast` is an earlier release, make its modules importable by today's paths: all, or a `package`'s."""
    if importlib.util.find_spec("causalcast.support") is None:
        for today, former in FORMER_PATHS.items():
            if today.startswith(package):
                sys.modules[f"causalcast.{today}"] = importlib.import_module(f"causalcast.{former}")
