"""A span frame is one data frame that carries a batch of messages, and uses one sequence number for each.

Its body is `SPAN_MARK`, the count of the frames in two bytes, and content that only the host understands. Its header
has the first of the numbers. So the numbers on a link do not depend on which messages have travelled together, and the
replay of a journal, which makes single frames, assigns identical numbers.
"""

from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Final

from causalcast.runtime.transport.frames import HEADER, data_frame

SPAN_MARK: Final = b"\xc1\x02"
"""The prefix that marks a frame's body as a batch. No MessagePack value and no fragment begins with these bytes."""

CONTENT_START: Final = len(SPAN_MARK) + 2


def span_body(count: int, content: bytes) -> bytes:
    """Return the body of a span frame, which is a batch that replaces `count` single frames."""
    return SPAN_MARK + count.to_bytes(2) + content


def frames_in(body: bytes) -> int:
    """Return how many sequence numbers a data frame with `body` uses: one, or the size of its batch."""
    return max(int.from_bytes(body[len(SPAN_MARK) : CONTENT_START]), 1) if body.startswith(SPAN_MARK) else 1


class SpanFrame(bytes):
    """A batch of messages as one frame in a link's resend buffer.

    Links with equal sequence numbers share the object.
    """

    single_bodies: Callable[[bytes], Iterable[bytes]]
    """Splits the body of this batch frame into the bodies of the equivalent single frames."""

    @cached_property
    def singles(self) -> list[bytes]:
        """The single data frames that are equivalent to this batch frame."""
        _, _, first = HEADER.unpack_from(self)
        bodies = self.single_bodies(self[HEADER.size :])
        return [data_frame(number, body) for number, body in enumerate(bodies, first)]
