"""This module gives an overlay a long past, for which real starts would take hours. It works from release 0.6 on."""

from typing import Any, Final

MESSAGES: Final = 2_880
"""How many messages each past writer has sent."""


def plant_past_writers(group: Any, count: int, service: str = "checkout") -> None:
    """Give a running member with a state the message counts of `count` former pods of `service`."""
    counts = [(f"{service}-7d9c6b5f48-{number:05x}+{number:08x}", MESSAGES) for number in range(count)]
    group._running.process.dissemination._ledger.take_over((), counts)
