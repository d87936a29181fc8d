"""This module has the handles of a text, with positions, versions and UTF-16 for editors."""

import operator
from collections.abc import Iterable
from typing import Any, Protocol, Self, override

from causalcast.datatypes.core.errors import BatchError
from causalcast.datatypes.core.shared import DocumentPort, Path
from causalcast.datatypes.core.values import checked_integer, checked_text, refusal
from causalcast.datatypes.crdts.outline import Outline
from causalcast.datatypes.crdts.sequence import Edit, Identifier, Sequence, SharedElements, element_at, position_of

_START = ":0"
_END = ":1"
"""The positions of the two ends; no member has an empty name."""
_AFTER = ">"
"""The first character of a position that lies just after its character."""


class VersionsPort(Protocol):
    """What the handle of a text needs of `Versions`, which describes each method in full."""

    def take(self, path: Path, text: Sequence) -> str:
        """Return the present version of a text."""

    def find(self, path: Path, version: str) -> Outline:
        """Return the outline of a version."""

    def extend(self, version: str, outline: Outline, *, sending: bool) -> str:
        """Return the version after the splices of its outline."""

    def locate_deleted(self, path: Path, text: Sequence, element: Identifier) -> int | None:
        """Return the index at which a deleted character was, if the history still has the deletion."""


class TextDocumentPort(DocumentPort, Protocol):
    """What the handle of a text needs of its `Document`, beyond what all handles need."""

    @property
    def versions(self) -> VersionsPort:
        """Return the versions of the document's texts."""

    @property
    def in_writing_batch(self) -> bool:
        """Return whether the caller is inside a batch that has written."""


class SharedText(SharedElements):
    """A string that members edit together. Indices count code points; slices and `del` work as on a list."""

    __slots__ = ()
    _document: TextDocumentPort
    _utf16 = False

    @property
    @override
    def value(self) -> str:
        """The text as a plain string."""
        text: str = self._state().read()
        return text

    def __setitem__(self, index: int | slice, text: str) -> None:
        """Delete and insert in one batch. Concurrent replacements of one range are all kept."""
        self._replace(index, checked_text(text, "text"))

    @override
    def __str__(self) -> str:
        return self.value

    def __iadd__(self, text: str) -> Self:
        self.append(text)
        return self

    def insert(self, index: int, text: str) -> None:
        """Insert before `index`."""
        self._insert(index, text if type(text) is str and text.isascii() else checked_text(text, "text"))

    def append(self, text: str) -> None:
        """Insert at the end."""
        self.insert(len(self), text)

    def seed(self, text: str) -> bool:
        """Insert if the text is empty, and return whether it did. Of concurrent seeds the earliest stays."""
        return self._seed(checked_text(text, "text"))

    def position(self, index: int, *, after: bool = False, version: str | None = None) -> str:
        """Return a short text that stands for `index` at every member, whatever is edited around it.

        It stays just before the character at `index`. With `after` it stays just after the character before `index`, as
        a cursor does. With `version`, `index` counts in that version. Raises `IndexError`, and what `edit` raises.
        """
        outline = self._outline(version) if version is not None or self._utf16 else None
        size = self._state().chunks.size if outline is None else outline.size
        index = _within(index, size) if outline is None else outline.index(index, utf16=self._utf16)
        if index == (0 if after else size):
            return _START if after else _END
        if outline is None:
            chunk, offset = self._state().chunks.at(index - after)
            element = chunk.author, chunk.start + offset
        else:
            element = outline.element(index - after)
        return _AFTER * after + position_of(element)

    def locate(self, position: str) -> int | None:
        """Return the present index of a position. If its character is deleted, that is where the character was.

        It is None if the character has not arrived, or if its deletion is stable and older than `history`.
        """
        state = self._state()
        if position in (_START, _END):
            return 0 if position == _START else state.chunks.size
        after = isinstance(position, str) and position.startswith(_AFTER)
        element = element_at(position[1:] if after else position)
        if (chunk := state.chunk_of(element)) is not None:
            return state.chunks.index(chunk) + (element[1] - chunk.start + after if chunk.size else 0)
        return self._document.versions.locate_deleted(self._path, state, element)

    def version(self) -> str:
        """Return a URL-safe text that stands for the text as it is now.

        `Replica.wait_for` takes it as a token. O(chunks).
        """
        if self._document.in_writing_batch:
            raise BatchError("version() cannot follow a write in a batch, which is not sent yet; call it afterwards")
        return self._document.versions.take(self._path, self._state())

    def edit(self, edits: Iterable[tuple[int, int, str]], *, version: str) -> str:
        """Apply, in one batch, edits that a client has made to an earlier version. What others wrote since stays.

        Each edit is `(position, deleted, inserted)`, and counts in that version after the edits before it. The result
        is the version that the client has now, for its further edits. O(chunks) for each edit.

        Raises:
            HistoryError: If this replica cannot rebuild the version, or lacks batches of it; see `Replica.wait_for`.
                Also if the version would have more than 4,096 edits of its client.
            TokenError: If the version is damaged, or belongs to another text or group.
            IndexError: If an edit reaches beyond the text.
        """
        document = self._document
        with document.batch():
            outline = document.versions.find(self._path, version)
            for edit in edits:
                if not isinstance(edit, tuple | list) or len(edit) != 3 or checked_integer(edit[1], "a length") < 0:
                    raise refusal(edit, "an edit", "(position, deleted, inserted), with 0 or more deleted")
                start = outline.index(edit[0], utf16=self._utf16)
                stop = outline.index(edit[0] + edit[1], utf16=self._utf16)
                self._splice(outline, start, stop, checked_text(edit[2], "text"))
            return document.versions.extend(version, outline, sending=document.in_writing_batch)

    def _outline(self, version: str | None) -> Outline:
        state = self._state()
        return Outline.of(state) if version is None else self._document.versions.find(self._path, version)

    def _splice(self, outline: Outline, start: int, stop: int, text: str) -> None:
        first: Identifier = self._document.origin, self._document.storage.serial
        state = self._state()
        self._insert(outline.gap(start, state), text)
        deleted = outline.splice(start, stop, first, text)
        if spans := [part for span in deleted for part in self._state().visible(span)]:
            self._document.write(self._path, (spans,))


class SharedUtf16Text(SharedText):
    """A handle of a text whose indices and length count UTF-16 code units. Each call reads the whole text."""

    __slots__ = ()
    _utf16 = True

    @override
    def __len__(self) -> int:
        return units(self.value)

    @override
    def __getitem__(self, index: int | slice) -> Any:
        return self._plain()[self._points(index)]

    @override
    def __setitem__(self, index: int | slice, text: str) -> None:
        self._plain()[self._points(index)] = text

    @override
    def __delitem__(self, index: int | slice) -> None:
        del self._plain()[self._points(index)]

    @override
    def insert(self, index: int, text: str) -> None:
        self._plain().insert(self._points(slice(checked_integer(index, "an index"), None)).start, text)

    @override
    def locate(self, position: str) -> int | None:
        index = super().locate(position)
        return None if index is None else units(self.value[:index])

    def _plain(self) -> SharedText:
        return SharedText(self._document, self._path)

    def _points(self, index: int | slice) -> slice:
        data = self.value.encode("utf-16-le")
        size = len(data) // 2
        if isinstance(index, slice):
            start, stop, step = index.indices(size)
            if step != 1:
                raise refusal(index, "counted in UTF-16", "a slice without a step")
        elif -size <= operator.index(index) < size:
            start = index % size
            stop = index % size + 1
        else:
            raise IndexError(f"index {index} is outside a text of {size} code units")
        try:
            return slice(*(len(data[: 2 * offset].decode("utf-16-le")) for offset in (start, stop)))
        except UnicodeDecodeError:
            raise refusal(index, "an index in UTF-16", "one that does not split a surrogate pair") from None


def units(text: str) -> int:
    """Return the length of a text in UTF-16."""
    return len(text) if text.isascii() else len(text.encode("utf-16-le")) // 2


def in_utf16(edits: list[Edit], text: str) -> list[Edit]:
    """Return the edits that have led to `text`, counted in UTF-16."""
    if all(units(part) == len(part) for part in (text, *(edit.removed for edit in edits))):
        return edits
    counted = []
    for edit in reversed(edits):
        before = text[: edit.position]
        counted.append(Edit(units(before), units(edit.removed), edit.inserted, edit.removed))
        text = before + edit.removed + text[edit.position + len(edit.inserted) :]
    return counted[::-1]


def _within(index: int, size: int) -> int:
    if not 0 <= checked_integer(index, "an index") <= size:
        raise IndexError(f"index {index} is outside a text of length {size}")
    return index
