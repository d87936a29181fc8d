"""An *outline* lists the identifiers of the characters that a text had in one version, in their order.

A client that is no replica edits the version that it has loaded. The outline translates that client's indices into
identifiers, which mean the same characters in the text as it is now.
`documents.versions` finds the outline of a version.
"""

import re
from typing import Annotated, Literal, Self, TypeAlias

import msgspec

from causalcast.datatypes.core.errors import HistoryError
from causalcast.datatypes.core.values import checked_integer, refusal
from causalcast.datatypes.crdts.sequence import Identifier, Sequence, Span

MAX_VERSION_CHARACTERS = 1 << 20
"""The greatest length of the text that stands for a version."""
MAX_SPLICES = 4096
"""The most edits of its client that a version may contain."""

_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]
Piece: TypeAlias = tuple[str, _Count, _Count, Literal[1, 2]]
"""A span of characters, and the code units that each of them has in UTF-16."""
Splice: TypeAlias = tuple[_Count, _Count, list[Piece]]

_WIDE = re.compile("([\U00010000-\U0010ffff]+)")


class Outline:
    """The characters of a text in one version."""

    def __init__(self, pieces: list[Piece]) -> None:
        self.pieces = pieces
        self.splices: list[Splice] = []
        """The calls of `splice`."""

    @classmethod
    def of(cls, text: Sequence) -> Self:
        """Return the outline of a text as it is now."""
        return cls(
            [
                piece
                for chunk in text.chunks
                if chunk.size
                for piece in _pieces(chunk.author, chunk.start, chunk.content)
            ]
        )

    @property
    def size(self) -> int:
        """The number of characters."""
        return sum(end - start for _, start, end, _ in self.pieces)

    def index(self, offset: int, *, utf16: bool) -> int:
        """Return the number of characters before an offset. Raises `IndexError` and `InvalidValueError`."""
        left = checked_integer(offset, "an index")
        index = 0
        for _, start, end, width in self.pieces:
            unit = width if utf16 else 1
            if 0 <= left <= (end - start) * unit:
                if left % unit:
                    raise refusal(offset, "an index in UTF-16", "one that does not split a surrogate pair")
                return index + left // unit
            left = left - (end - start) * unit
            index = index + end - start
        if offset:
            raise IndexError(f"index {offset} is outside a text of length {offset - left}")
        return 0

    def element(self, index: int) -> Identifier:
        """Return the identifier of a character."""
        author, start, _, _ = self.pieces[self._split_at(index)]
        return author, start

    def gap(self, index: int, text: Sequence) -> int:
        """Where an insert at `index` belongs in `text`: after its left neighbour, or else before what followed it."""
        if not index:
            return 0
        if (left := text.index_of(self.element(index - 1))) is not None:
            return left + 1
        following = self._split_at(index)
        for piece in self.pieces[following:]:
            if spans := text.visible(piece[:3]):
                return text.index_of(spans[0][:2]) or 0
        return text.chunks.size

    def splice(self, start: int, stop: int, first: Identifier, inserted: str) -> list[Span]:
        """Replace characters by new ones that begin with the identifier `first`, and return those that were there."""
        if len(self.splices) >= MAX_SPLICES:
            raise too_far_ahead()
        splice = start, stop, _pieces(*first, inserted)
        self.splices.append(splice)
        return [piece[:3] for piece in self.replace(*splice)]

    def replace(self, start: int, stop: int, pieces: list[Piece]) -> list[Piece]:
        """Replace characters, and return those that were there."""
        low = self._split_at(start)
        high = self._split_at(stop)
        replaced = self.pieces[low:high]
        self.pieces[low:high] = pieces
        return replaced

    def _split_at(self, index: int) -> int:
        """Let a piece begin at `index`, and return its number."""
        for number, (author, start, end, width) in enumerate(self.pieces):
            if index < end - start:
                if index:
                    middle = start + index
                    self.pieces[number : number + 1] = (author, start, middle, width), (author, middle, end, width)
                return number + bool(index)
            index -= end - start
        return len(self.pieces)


def too_far_ahead() -> HistoryError:
    """Return the error for a version with too many edits of its client."""
    return HistoryError(
        f"a version holds at most {MAX_SPLICES:,} edits of its client, in {MAX_VERSION_CHARACTERS:,} characters; "
        "let the client load the text again, and join edits that are adjacent"
    )


def _pieces(author: str, start: int, content: str) -> list[Piece]:
    if content.isascii():
        return [(author, start, start + len(content), 1)] if content else []
    pieces: list[Piece] = []
    for number, part in enumerate(_WIDE.split(content)):
        if part:
            pieces.append((author, start, start + len(part), 2 if number % 2 else 1))
            start += len(part)
    return pieces
