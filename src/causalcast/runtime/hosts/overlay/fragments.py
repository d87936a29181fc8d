"""A message that exceeds the frame limit travels in fragments. This module has no input or output.

Only lists of per-origin message counts can exceed the limit, if many members have sent lately and the limit is small.
"""

from causalcast.protocols import WireMessage
from causalcast.runtime.limits import SESSION_BYTES
from causalcast.runtime.transport.frames import LinkError


class MessageFragment(WireMessage, frozen=True, array_like=True, gc=False, tag=213):
    """A part of an encoded message. No other message comes between the parts."""

    data: bytes
    is_last: bool


def fragments_of(body: bytes, frame_limit: int) -> list[MessageFragment]:
    """Return the fragments of the encoded message `body`."""
    size = frame_limit // 2
    return [MessageFragment(body[at : at + size], at + size >= len(body)) for at in range(0, len(body), size)]


def reassemble(earlier: bytearray, fragment: MessageFragment) -> bytes | None:
    """Add `fragment` to the `earlier` ones, and return the encoded message once it is whole. Raises `LinkError`."""
    earlier += fragment.data
    if len(earlier) > SESSION_BYTES:
        raise LinkError(f"the fragments of one message have more than {SESSION_BYTES:,} bytes")
    if not fragment.is_last:
        return None
    body = bytes(earlier)
    earlier.clear()
    return body
