"""Every error that causalcast raises on purpose; each carries the offending value and says what to do."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from causalcast.model.events import Lost


class CausalcastError(Exception):
    """Base of all errors raised by causalcast."""


class InvalidNameError(CausalcastError, ValueError):
    """A process or group name that cannot be used."""


class NotAMemberError(CausalcastError, ValueError):
    """A name that is not in the group's roster."""


class EvictedError(NotAMemberError):
    """The group goes on without this member. Close it and open it again to join with the group's state."""

    def __init__(self, reason: str, unconfirmed: tuple[Lost, ...] = ()) -> None:
        super().__init__(reason)
        self.unconfirmed = unconfirmed
        """Own messages that were not stable: the group may lack them."""


class NoRoomError(CausalcastError, RuntimeError):
    """A bound is reached, and nothing was done; the text says which member or call would make room."""


class CallError(CausalcastError, ConnectionError):
    """A call has no reply. Unless `delivered` is false, the handler may have run."""

    def __init__(self, text: str, *, delivered: bool = True) -> None:
        super().__init__(text)
        self.delivered = delivered


class ApplyError(CausalcastError, RuntimeError):
    """A callback of the application raised the `__cause__` of this. The member has stopped as if it was killed."""


class PayloadTooLargeError(CausalcastError, ValueError):
    """A payload that no frame of this group can carry; nothing was sent."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"a payload of {size:,} bytes exceeds the limit of {limit:,} bytes; "
            "split it, or raise frame_limit at every member"
        )
        self.size = size
        self.limit = limit


class GroupClosedError(CausalcastError, RuntimeError):
    """The group was closed here; open it again to broadcast."""


class ProtocolViolationError(CausalcastError):
    """A peer sent what no correct peer sends. The host closes that link with this reason; nothing else changes."""


class IncomparableTagsError(CausalcastError, TypeError):
    """Two tags of groups with different members have no common happens-before to compare by."""


class UnknownStackError(CausalcastError, KeyError):
    """No stack of that name is registered."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        super().__init__(name)
        self.name = name
        self.known = known

    def __str__(self) -> str:
        return f"no stack is called {self.name!r}; choose one of {', '.join(self.known)}"


class UnsupportedByStackError(CausalcastError, RuntimeError):
    """The stack cannot do what was asked of it; `causalcast stacks` says which can."""


class StateTransferError(CausalcastError, RuntimeError):
    """The application's state could not be given to a new member."""


class TopicError(CausalcastError, ValueError):
    """A topic that cannot be: its name, or one too many."""


class LastHolderError(CausalcastError, RuntimeError):
    """This member cannot drop a topic or leave, because no other member is known to have that data."""


class SnapshotError(CausalcastError, ValueError):
    """Bytes that no process of the stack wrote down; nothing can be recovered from them."""
