"""The handle through which an application reads and changes one named value, and what a handle needs of its document.

Handles know the document only as a `DocumentPort`. So the types depend on nothing that stores or sends them.
"""

import reprlib
from collections.abc import Callable, Sized
from contextlib import AbstractContextManager, suppress
from typing import Any, Protocol, TypeAlias, override

from causalcast.datatypes.core.base import DataType
from causalcast.model import CausalcastError, ProcessId

Path: TypeAlias = tuple[str, ...]
"""The keys from the root map down to a value. A key is the type's code followed by the name."""

SHOWN_ENTRIES = 1000
"""The `repr` of a handle copies no value with more entries."""
_SHORT = reprlib.Repr()
_SHORT.maxdict = _SHORT.maxlist = _SHORT.maxset = 20
_SHORT.maxstring = _SHORT.maxother = 200


def names(path: Path) -> tuple[str, ...]:
    """Return a path as users see it."""
    return tuple(key[1:] for key in path)


def described(handle: Any, size: Callable[[], int], name: str) -> str:
    """Return the `repr` of a handle: with its value, with the `size` of a large one, or bare if it cannot be read."""
    kind = type(handle).__name__
    try:
        entries = size()
        shown = f"{entries:,} entries" if entries > SHOWN_ENTRIES else _SHORT.repr(handle.value)
    except CausalcastError, RuntimeError:  # a message about an eviction or a wrong thread may name the handle
        return f"<{kind} {name!r}>"
    return f"<{kind} {name!r}: {shown}>"


class ElementNumbers(Protocol):
    """The source of the numbers by which a member names the elements that it inserts into sequences."""

    serial: int
    """The next unused number. A handle that takes numbers raises it."""


class DocumentPort(Protocol):
    """What handles need of the `Document` that contains their values. `Document` describes each method in full."""

    origin: ProcessId
    """The identity of this member."""
    removes_unseen: bool
    """Whether a removal also takes what this copy has not seen, as that of a follower does."""

    @property
    def storage(self) -> ElementNumbers:
        """Return the source of numbers for new elements."""

    def read(self, path: Path) -> Any:
        """Return the state at a path, for reading only."""

    def surely_admits(self, path: Path) -> bool:
        """Return whether a handle for a path can be made without an error. Any thread may ask."""

    def warn_of_large_copy(self, path: Path, entries: int, handle: str) -> None:
        """Warn, once for each path, that a read has copied so many entries."""

    def write(self, path: Path, operation: Any) -> None:
        """Apply an operation, and send it in the caller's batch or in one of its own."""

    def write_default(self, path: Path, packed: bytes) -> None:
        """Assign a register so that the value loses to every concurrent assignment."""

    def reset(self, path: Path) -> None:
        """Remove what is at a path."""

    def batch(self) -> AbstractContextManager[None]:
        """Send the operations of the block as one message, or undo them."""

    def mark_expired(self, path: Path) -> None:
        """Say that the caller's batch removes the value at a path because its deadline has passed."""

    def repairing(self, path: Path) -> AbstractContextManager[None]:
        """Say that the block stores the winner of the concurrent assignments of the record at a path."""

    def close_steps(self) -> None:
        """Say that an operation may have removed values that the caller's batch has opened."""


class Shared[State: DataType]:
    """A named value of a replica. It holds no data, so it stays valid when the value is removed and written again.

    `==`, `bool`, `str` and `format` are those of its `value`. Only two replicas are compared by identity.
    """

    __slots__ = ("_document", "_path")

    def __init__(self, document: DocumentPort, path: Path) -> None:
        self._document = document
        self._path = path

    @property
    def value(self) -> Any:
        """A copy of the value as plain Python data."""
        raise NotImplementedError

    @property
    def path(self) -> tuple[str, ...]:
        """The names from the top down to this value, as `Change` has them and `subscribe` takes them."""
        return names(self._path)

    @override
    def __repr__(self) -> str:
        return described(self, self._state_size, "/".join(self.path))

    def _state_size(self) -> int:
        """Return the number of entries, or 1 for a value without entries."""
        return len(self) if isinstance(self, Sized) else 1

    @override
    def __str__(self) -> str:
        with suppress(CausalcastError, RuntimeError):  # a message about an eviction or a wrong thread may name it
            if self._path:
                return str(self.value)
        return repr(self)

    @override
    def __format__(self, specification: str) -> str:
        return format(self.value, specification) if specification else str(self)

    def __bool__(self) -> bool:
        return bool(self.value)

    @override
    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Shared):
            return bool(self.value == other) if self._path or isinstance(other, dict) else NotImplemented
        return bool(self.value == other.value) if self._path or other._path else self is other

    @override
    def __hash__(self) -> int:
        return id(self)  # so a dict of handles finds each by its identity, whatever is written

    @property
    def _is_item(self) -> bool:
        """Whether it lies directly in a sequence, which has no operation that resets one item."""
        return len(self._path) > 1 and self._path[-2][0] == "s"

    def _state(self) -> State:
        state: State = self._document.read(self._path)
        return state

    def _reset(self) -> None:
        self._document.reset(self._path)
