"""This module splits a message that is longer than a frame into fragments, and joins them.

It has no input or output.
"""

from typing import Final

from causalcast.model import ProtocolViolationError
from causalcast.runtime.limits import LONG_MESSAGE_BYTES

FRAGMENT: Final = b"\xc1"
"""First byte of a fragment: no MessagePack begins with it. The next byte says whether the fragment is the last."""
MORE = b"\xc1\x01"
LAST = b"\xc1\x00"
MARK_BYTES: Final = len(MORE)


def split(body: bytes, frame_limit: int) -> list[bytes]:
    """Return the fragments of `body`, each of which fits into a frame of `frame_limit` bytes."""
    step = frame_limit - MARK_BYTES
    end = (len(body) - 1) // step * step
    return [*(MORE + body[start : start + step] for start in range(0, end, step)), LAST + body[end:]]


def is_piece(body: bytes) -> bool:
    """Return whether `body` is a fragment, and not a whole message."""
    return body[:1] == FRAGMENT


def join(fragments: list[bytes], body: bytes) -> bytes | None:
    """Return the whole message that ends with `body`, or `None` if more fragments are to come.

    `fragments` collects the earlier parts. Raises `ProtocolViolationError` beyond `LONG_MESSAGE_BYTES`.
    """
    if not is_piece(body):
        return body
    fragments.append(body[MARK_BYTES:])
    if body.startswith(LAST):
        whole = b"".join(fragments)
        fragments.clear()
        return whole
    if sum(map(len, fragments)) > LONG_MESSAGE_BYTES:
        raise ProtocolViolationError(f"a message of more than {LONG_MESSAGE_BYTES:,} bytes")
    return None
