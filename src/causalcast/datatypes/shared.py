"""The handle through which an application reads and changes one named value."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeAlias, TypeVar

from causalcast.datatypes.base import DataType

if TYPE_CHECKING:
    from causalcast.datatypes.document import Document

Path: TypeAlias = tuple[str, ...]
"""The keys from the root map down to a value. A key is the type's code followed by the name."""

State = TypeVar("State", bound=DataType)


def names(path: Path) -> tuple[str, ...]:
    """A path as users see it."""
    return tuple(key[1:] for key in path)


class Shared(Generic[State]):
    """A named value of a replica. It holds no data, so it stays valid when the value is removed and written again."""

    __slots__ = ("_document", "_path")

    def __init__(self, document: Document, path: Path) -> None:
        self._document = document
        self._path = path

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'/'.join(names(self._path))!r}>"

    def _state(self) -> State:
        state: State = self._document.read(self._path)
        return state

    def _reset(self) -> None:
        self._document.reset(self._path)
