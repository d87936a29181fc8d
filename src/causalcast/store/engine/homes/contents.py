"""What an entry of a home's log carries."""

from typing import Final

import msgspec


class EntryContent(msgspec.Struct, array_like=True):
    """The timestamp of an entry's batch, its author's time of day, and the operations."""

    origin: str
    counter: int
    clock: int
    epoch: int
    wall_ms: int
    operations: msgspec.Raw
    patterns: list[bytes] = []
    """The patterns whose deadlines the entry moves to its author's clock. A site may have a newer table already."""


decode_content: Final = msgspec.msgpack.Decoder(EntryContent).decode
