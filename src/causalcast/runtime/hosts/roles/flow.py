"""The flow control role decides whether the application may send now, and explains why it may not.

`Group` asks `has_room` before every send, so that method must be cheap. A sender that finds the send window full waits
in `BaseHost.change`, and asks again after each input. Backpressure on received messages is the task of the inbox.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from causalcast.runtime.hosts.status import ObstacleKind

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost


class FlowControl(ABC):
    """The interface of flow control."""

    paces_topics = False
    """Whether each topic has its own send window, see `has_room_in`."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host

    @abstractmethod
    def has_room(self) -> bool:
        """Return whether a broadcast may be sent now."""

    def shows_room(self) -> bool:
        """Return whether a broadcast may be sent now, without asking a peer to widen the send window."""
        return self.has_room()

    def has_room_in(self, topic: str) -> bool:
        """Return whether a message may be sent to `topic` now. `has_room` says that for all topics at once."""
        return self.has_room()

    @property
    @abstractmethod
    def obstacle(self) -> str:
        """A description of what blocks broadcasts, phrased to follow the words "it waits for"."""

    @property
    def obstacle_kind(self) -> ObstacleKind:
        """The category of the cause that blocks broadcasts, if they are blocked."""
        return "disk" if self._host.storage.unwritable else "other"

    def raise_if_stuck(self) -> None:
        """Raise `NoRoomError` if a broadcast would wait for a cause that only an operator can remove."""
        return
