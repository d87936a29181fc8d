"""The identity of a message in an overlay, whichever ordering it belongs to: a stream, and a number within it.

The dissemination layers use it to detect duplicates, and to name a message in announcements and acknowledgements.
"""

from typing import TypeAlias

from causalcast.model import ProtocolViolationError
from causalcast.protocols.port import WireMessage

MessageId: TypeAlias = tuple[str, int]
"""A message's stream and its number. The stream is the origin, or `origin/type` for a message without a dot."""


def identity(message: WireMessage) -> MessageId:
    """Return the id of `message`: its origin and sequence number.

    A control message, such as a phantom (a payload-free acknowledgement), has its stream and its number among its type.

    Raises `ProtocolViolationError` if it is no message of an ordering.
    """
    origin = getattr(message, "origin", None)
    number = getattr(message, "number", None)
    if number is None:
        number = getattr(message, "counter", None)
    else:
        origin = f"{origin}/{type(message).__name__}"
    if origin is None or not isinstance(number, int) or number < 1:
        raise ProtocolViolationError(f"{message} is no message that can be disseminated")
    return origin, number
