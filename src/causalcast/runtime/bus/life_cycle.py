"""The life cycle of a bus, with all its transitions."""

import asyncio
from enum import Enum, auto
from typing import Final


class Stage(Enum):
    """Where a bus is in its life cycle."""

    NEW = auto()
    """The bus has not joined its group yet."""
    JOINED = auto()
    EVICTED = auto()
    """A publisher has learned that the bus's member was evicted, but subscribers still get its remaining events."""
    REJOINING = auto()
    """The member was evicted, and the bus has not yet rejoined and announced which messages may be lost."""
    ENDED = auto()
    """The bus is closing, is closed or has failed. Its group member may still run, to await acknowledgements."""
    ENDED_WHILE_REJOINING = auto()


class Change(Enum):
    """An event that moves a bus to another stage of its life cycle."""

    JOIN = auto()
    PUBLISH_REFUSED = auto()
    EVICTION = auto()
    END = auto()


_TRANSITIONS: Final = {
    (Stage.NEW, Change.JOIN): Stage.JOINED,
    (Stage.NEW, Change.END): Stage.ENDED,
    (Stage.JOINED, Change.PUBLISH_REFUSED): Stage.EVICTED,
    (Stage.JOINED, Change.EVICTION): Stage.REJOINING,
    (Stage.JOINED, Change.END): Stage.ENDED,
    (Stage.EVICTED, Change.JOIN): Stage.JOINED,
    (Stage.EVICTED, Change.EVICTION): Stage.REJOINING,
    (Stage.EVICTED, Change.END): Stage.ENDED,
    (Stage.REJOINING, Change.JOIN): Stage.JOINED,
    (Stage.REJOINING, Change.END): Stage.ENDED_WHILE_REJOINING,
    (Stage.ENDED, Change.EVICTION): Stage.ENDED_WHILE_REJOINING,
    (Stage.ENDED_WHILE_REJOINING, Change.JOIN): Stage.ENDED,
}
"""The next stage of a bus, for each stage and event. Any other combination leaves the stage unchanged."""


class LifeCycle:
    """The state machine of a bus: new, joined, evicted, rejoining or ended."""

    def __init__(self) -> None:
        self.stage = Stage.NEW
        self.rejoins = 0
        self._is_settled = asyncio.Event()

    def advance(self, change: Change) -> None:
        """Move to the stage that follows from `change`."""
        self.stage = _TRANSITIONS.get((self.stage, change), self.stage)
        if self.is_joined or self.has_ended:
            self._is_settled.set()
        else:
            self._is_settled.clear()

    async def wait_until_settled(self) -> None:
        """Wait until the bus has joined its group, or has ended."""
        while not self._is_settled.is_set():
            await self._is_settled.wait()

    @property
    def is_joined(self) -> bool:
        """Whether the bus is in its group, and so accepts messages to publish."""
        return self.stage is Stage.JOINED

    @property
    def is_rejoining(self) -> bool:
        """Whether the bus has no member in the group, because of an eviction."""
        return self.stage in (Stage.REJOINING, Stage.ENDED_WHILE_REJOINING)

    @property
    def has_ended(self) -> bool:
        """Whether the bus is closing, is closed or has failed."""
        return self.stage in (Stage.ENDED, Stage.ENDED_WHILE_REJOINING)
