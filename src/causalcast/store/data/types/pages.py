"""A large string that is being edited is kept in pages, so that an edit copies only the pages that it changes.

A cell and the undo log keep earlier values, and these share all unchanged pages. Pages exist only in memory. The
journal has the whole string and a row for each edit, until these rows outweigh the string.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Any, Final, TypeAlias

PAGE_BYTES: Final = 8 * 1024
"""An edit copies a page, the section of that page, and the table of sections."""
SECTION_PAGES: Final = 32
"""Pages in a section. A copy of one table of all pages would touch every page, to count a reference."""
MAX_UNPAGED_BYTES: Final = 64 * 1024
"""An edit that leaves a string longer than this gives a `PagedString`."""

type Text = bytes | memoryview | PagedString
"""The content of a string, of which the length and any slice can be had without a copy of the whole."""
_Section: TypeAlias = tuple[bytes, ...]


class PagedString:
    """An immutable string of bytes. An edit returns a new string, which shares the unchanged pages with the old one.

    So the earlier values that a cell and a rollback keep cost only what has changed since. `len`, slices without a
    step, and `bytes` work as for `bytes`. Invariants: every page but the last has `PAGE_BYTES`, every section but the
    last has `SECTION_PAGES`, and none is empty.
    """

    __slots__ = ("_sections", "_size")

    def __init__(self, sections: tuple[_Section, ...], size: int) -> None:
        self._sections = sections
        self._size = size

    @classmethod
    def of(cls, content: bytes) -> PagedString:
        """Return a copy of some bytes."""
        return cls(_in_sections(_cut(content)), len(content))

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        return b"".join(chain.from_iterable(self._sections))

    def __getitem__(self, span: slice) -> bytes:
        start, stop, _ = span.indices(self._size)
        if start >= stop:
            return b""
        first, skipped = divmod(start, PAGE_BYTES)
        last, last_byte = divmod(stop - 1, PAGE_BYTES)
        section, page = divmod(first, SECTION_PAGES)
        if first == last:
            return self._sections[section][page][skipped : last_byte + 1]
        around = list(chain.from_iterable(self._sections[section : last // SECTION_PAGES + 1]))
        pages = around[page : page + last - first + 1]
        return b"".join((pages[0][skipped:], *pages[1:-1], pages[-1][: last_byte + 1]))

    def written(self, offset: int, part: bytes) -> PagedString:
        """Return the string with `part` at `offset`, and zeros in any gap before it. O(part + gap + sections)."""
        stop = offset + len(part)
        if offset < stop <= self._size and offset // PAGE_BYTES == (stop - 1) // PAGE_BYTES:
            return self._written_in_page(offset, part)
        first = min(offset, self._size) // PAGE_BYTES
        beyond = -(-stop // PAGE_BYTES)
        first_section = first // SECTION_PAGES
        beyond_section = -(-beyond // SECTION_PAGES)
        pages = list(chain.from_iterable(self._sections[first_section:beyond_section]))
        pages_before = first_section * SECTION_PAGES
        edited = slice(first - pages_before, beyond - pages_before)
        pages[edited] = _cut(_spliced(b"".join(pages[edited]), offset - first * PAGE_BYTES, part))
        sections = self._sections[:first_section] + _in_sections(pages) + self._sections[beyond_section:]
        return PagedString(sections, max(self._size, stop))

    def _written_in_page(self, offset: int, part: bytes) -> PagedString:
        """Do what `written` does for the commonest edit, which replaces bytes of one page."""
        number, start = divmod(offset, PAGE_BYTES)
        section, page = divmod(number, SECTION_PAGES)
        sections = list(self._sections)
        pages = list(sections[section])
        pages[page] = _spliced(pages[page], start, part)
        sections[section] = tuple(pages)
        return PagedString(tuple(sections), self._size)


def written(value: bytes | PagedString, offset: int, part: bytes) -> bytes | PagedString:
    """Return a string after SETRANGE. A result above `MAX_UNPAGED_BYTES` is in pages."""
    if isinstance(value, PagedString):
        return value.written(offset, part)
    if max(len(value), offset + len(part)) > MAX_UNPAGED_BYTES:
        return PagedString.of(value).written(offset, part)
    return _spliced(value, offset, part)


def unpaged(value: Any) -> Any:
    """Return a `PagedString` as `bytes`, which copies it, and any other value as it is."""
    return bytes(value) if type(value) is PagedString else value


def paged_size(value: object) -> int:
    """Return the length of a `PagedString`, and 0 for any other value."""
    return len(value) if type(value) is PagedString else 0


def _spliced(value: bytes, offset: int, part: bytes) -> bytes:
    if offset >= len(value):
        return value.ljust(offset, b"\0") + part
    view = memoryview(value)
    return b"".join((view[:offset], part, view[offset + len(part) :]))


def _cut(content: bytes) -> tuple[bytes, ...]:
    if 0 < len(content) <= PAGE_BYTES:
        return (content,)
    return tuple(content[at : at + PAGE_BYTES] for at in range(0, len(content), PAGE_BYTES))


def _in_sections(pages: Sequence[bytes]) -> tuple[_Section, ...]:
    return tuple(tuple(pages[at : at + SECTION_PAGES]) for at in range(0, len(pages), SECTION_PAGES))
