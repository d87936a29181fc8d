"""The errors that causalcast raises deliberately. Each names the offending value and says what to do."""

from typing import override

from causalcast import model  # for annotations, which a direct import would make cyclic


class CausalcastError(Exception):
    """Base of all errors raised by causalcast."""


class InvalidNameError(CausalcastError, ValueError):
    """The name of a process or a group is invalid."""


class NotAMemberError(CausalcastError, ValueError):
    """A name or an identity is not among the group's members."""


class EvictedError(NotAMemberError):
    """This member was evicted, or must resynchronize.

    Close the member and open it again. The member then rejoins with a copy of the group's state.
    """

    def __init__(self, reason: str, unconfirmed: tuple[model.Lost, ...] = ()) -> None:
        super().__init__(reason)
        self.unconfirmed = unconfirmed
        """Own messages that were not stable: the group may lack them."""


class NoRoomError(CausalcastError, RuntimeError):
    """Backpressure: a buffer or another limit is full, so the call has done nothing.

    The message says which member or which call would end the backpressure.
    """


class CallError(CausalcastError, ConnectionError):
    """A `Group.call` or a `Bus.request` got no reply. Unless `delivered` is false, the handler may have run.

    For a request, `delivered` is always false: no responder has read it, so it is safe to send it again.
    """

    def __init__(self, text: str, *, delivered: bool = True) -> None:
        super().__init__(text)
        self.delivered = delivered


class ServiceError(CausalcastError):
    """A responder has read the request, and has answered it with `Request.fail`."""

    def __init__(self, topic: str, reason: str) -> None:
        super().__init__(topic, reason)
        self.topic = topic
        """The topic of the service."""
        self.reason = reason
        """The text that the responder has given."""

    @override
    def __str__(self) -> str:
        return f"a request to {self.topic!r} has failed: {self.reason}"


class ApplyError(CausalcastError, RuntimeError):
    """A callback of the application raised an exception, or an exception interrupted a write.

    That exception is the `__cause__`. The member has stopped as if it had been killed.
    """


class PayloadTooLargeError(CausalcastError, ValueError):
    """A payload exceeds `Group.payload_limit`. Nothing was sent."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"a payload of {size:,} bytes exceeds the limit of {limit:,} bytes; "
            "split it, or raise frame_limit at every member"
        )
        self.size = size
        self.limit = limit


class GroupClosedError(CausalcastError, RuntimeError):
    """This member is closed. Open the group again to broadcast."""


class ProtocolViolationError(CausalcastError):
    """A peer sent what no correct peer sends. The host closes that link with this reason; nothing else changes."""


class IncomparableTagsError(CausalcastError, TypeError):
    """Two tags cannot be compared: their groups have different members, and so share no happens-before order."""


class UnknownStackError(CausalcastError, KeyError):
    """No stack of that name is registered."""

    def __init__(self, name: str, known: tuple[str, ...], advice: str = "") -> None:
        super().__init__(name)
        self.name = name
        self.known = known
        self._advice = advice or f"Choose one of {', '.join(known)}"

    @override
    def __str__(self) -> str:
        return f"no stack is called {self.name!r}. {self._advice}"


class UnsupportedByStackError(CausalcastError, RuntimeError):
    """The group's protocol stack lacks this feature. `causalcast stacks` shows which stacks have it."""


class StateTransferError(CausalcastError, RuntimeError):
    """The application's state could not be transferred to a joining member."""


class TopicError(CausalcastError, ValueError):
    """A topic has an invalid name, exceeds the limit on topics, or cannot be used this way. The message says why."""


class SubscriptionTimeoutError(CausalcastError, TimeoutError):
    """A subscription was not confirmed in time. The message names the members that have not answered.

    In a group, the subscription remains pending.
    """


class GapError(CausalcastError):
    """The subscriber has missed messages that it will never receive. Iterate again to get the following ones."""

    def __init__(self, gaps: tuple[model.Gap, ...], reason: str = "") -> None:
        count = sum(gap.last - gap.first + 1 for gap in gaps)
        self.reason = reason or f"{count:,} messages of the topic {gaps[0].topic!r} were not kept for this member"
        """Why the messages are missing."""
        super().__init__(f"{self.reason}; catch GapError, and iterate the topic again for the messages that follow")
        self.gaps = gaps
        """The missing messages, as far as they are known. On a bus there may be more, also if this is empty."""


class LastHolderError(CausalcastError, RuntimeError):
    """This member may have the last copy of some data: no other member has acknowledged its messages or its leave."""


class SnapshotError(CausalcastError, ValueError):
    """The bytes are not a valid snapshot of this stack."""
