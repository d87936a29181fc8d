"""The contract of a replicated data type.

Each type's docstring gives its value as a function of the delivered operations and happens-before. An operation
*has seen* those that happened before it, earlier ones of its own batch included. The state holds only what that
function still needs: `apply` drops what has become redundant, `settle` drops timestamps (Younes 2023, section 9.2).
"""

import sys
from collections.abc import Sized
from typing import Any, ClassVar, Self

import msgspec

from causalcast.datatypes.core.timeline import Context

VERSION = 2
"""The format in which batches and states are written. Format 1, which is read too, lacks dates, UUIDs and decimals,
seeds, moves, values within sequences, and maps in pieces."""
PACKED_ENTRIES = 16
"""A value of up to so many entries is kept as bytes while it is not in use."""

encode = msgspec.msgpack.Encoder().encode


def is_sparse(table: Sized) -> bool:
    """Return whether a dict or set has lost so many entries that a copy would free memory; they never shrink by
    themselves.
    """
    return sys.getsizeof(table) > 1024 + 160 * len(table)


class DataType(msgspec.Struct, array_like=True):
    """The state of one replicated value. Operations are plain MessagePack data, checked by their author."""

    code: ClassVar[str]
    """The letter that stands for the type in batches and stored states."""
    title: ClassVar[str]
    """The type's name in messages."""
    positional: ClassVar[bool] = False
    """Whether concurrent operations may refer to settled content, so that a reset cannot simply drop it."""
    saved_whole: ClassVar[bool] = False
    """Whether undoing the first operation of a batch undoes its later ones too."""

    def apply(self, operation: Any, context: Context) -> None:
        """Apply an operation, in causal order. Never fails for what a correct member sent."""
        raise NotImplementedError

    @staticmethod
    def is_ordered_by_clock(operation: Any) -> bool:
        """Return whether an operation merges rightly only if its timestamp is later than all that it has seen."""
        return False

    def observed(self) -> Any:
        """Return the data that a reset must carry beside its tag to remove exactly what is here now."""
        return None

    def reset(self, observed: Any, context: Context) -> None:
        """Remove the operations that `context` has seen."""
        raise NotImplementedError

    def skip(self, operation: Any, context: Context) -> None:
        """Leave an operation out of a clone, keeping only what later ones may refer to."""

    def saving(self, operation: Any) -> Any:
        """Return what `undo` needs of the state before an operation of this member, at about the cost of that
        operation.
        """
        raise NotImplementedError

    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        """Take back this member's latest operation. The state may have been dumped and loaded since."""
        raise NotImplementedError

    def settle(self, horizon: int) -> bool:
        """Drop the timestamps up to the epoch `horizon`, and return whether none is left.

        No value that is read changes.
        """
        raise NotImplementedError

    def read(self) -> Any:
        """Return the plain Python value; the caller may change it."""
        raise NotImplementedError

    def exists(self) -> bool:
        """Return whether there is anything to read. A map shows no empty values."""
        raise NotImplementedError

    def compact(self) -> bool:
        """Pack inner values, and return whether this one is small enough to be unpacked at each use."""
        raise NotImplementedError

    def dump(self) -> bytes:
        """Return the state as bytes."""
        return encode(self)

    @classmethod
    def load(cls, data: bytes) -> Self:
        """Return the state that `dump` has encoded. Raises `msgspec.DecodeError`."""
        return msgspec.msgpack.decode(data, type=cls)
