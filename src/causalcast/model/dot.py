"""Dots: the broadcaster of a message, and its number there (Younes 2023, section 4.4.3)."""

from typing import Final, NamedTuple, TypeAlias, override

ProcessId: TypeAlias = str
"""The name of a process, unique in its group for as long as the group exists."""

RawDot: TypeAlias = tuple[str, int]
"""A dot as plain data: what the wire carries and tables are keyed by. Equal, and hashes equal, to a `Dot`."""

_ESCAPES: Final = str.maketrans({"%": "%25", ":": "%3A", "\0": "%00"})


class Dot(NamedTuple):
    """`(origin, counter)`: counters start at 1 and have no gaps per origin.

    Except on `tcb-dynamic` and the overlays, each topic is counted separately. So use `Message.id` as a key, and not
    the dot.
    """

    origin: ProcessId
    counter: int

    @override
    def __str__(self) -> str:
        return f"{self.origin}:{self.counter}"


def message_id(origin: ProcessId, counter: int, topic: str) -> str:
    """Return the text of `Message.id`. Users store it as a key, so its form must never change."""
    dot = f"{origin.translate(_ESCAPES)}:{counter}"
    return f"{dot}:{topic.translate(_ESCAPES)}" if topic else dot
