"""The line of three that the papers' figures draw, and what to read off a run on it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.protocols.overlay.path import PathMessage
from causalcast.protocols.overlay.safelinks import Along
from tests.protocols.overlay.drawn import Edges

if TYPE_CHECKING:
    from causalcast.simulation.world.world import World

LINE: Edges = (("A", "B"), ("B", "D"))
OVER_B = {("A", "D"): ("A", "B", "D"), ("D", "A"): ("D", "B", "A")}


def delivered(world: World, name: str) -> list[str]:
    return [str(entry.message) for entry in world.logs[name] if entry.kind in ("deliver", "broadcast")]


def kinds(world: World, sender: str, receiver: str) -> list[str]:
    """What is in flight on a link: message numbers, and names of what is not a message."""
    return [
        f"{item.origin}:{item.counter}" if isinstance(item, PathMessage)
        else item.kind if isinstance(item, Along)
        else type(item).__name__
        for item in world.in_flight[sender, receiver]
    ]  # fmt: skip
