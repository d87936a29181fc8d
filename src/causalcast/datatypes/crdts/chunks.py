"""The elements of a sequence, kept in chunks and found by index or by identifier in O(log chunks)."""

from bisect import bisect_right, insort
from collections.abc import Iterator
from operator import attrgetter
from typing import Any

FANOUT = 24
"""The most children of a node of the B-tree."""
PAGE = 256
"""Identifiers are indexed in pages of so many numbers. No chunk crosses a page, which bounds the cost of an edit."""
NEARBY = 16
"""Deleted chunks that are passed one by one before the tree is searched."""

_start = attrgetter("start")
_size = attrgetter("size")


class ElementChunk:
    """Adjacent elements with the identifiers (author, start) to (author, end - 1).

    A deleted chunk has `size` 0, and the epoch of its deletion as its `content`. A chunk that `continues` is known to
    have been split from the one that ends at its `start`.
    """

    __slots__ = ("author", "content", "continues", "end", "next", "parent", "previous", "size", "start")

    next: ElementChunk
    previous: ElementChunk
    parent: _TreeNode

    def __init__(self, author: str, start: int, end: int, content: Any, size: int) -> None:
        self.author = author
        self.start = start
        self.end = end
        self.content = content
        self.size = size
        self.continues = False


class _TreeNode:
    """A node of the B-tree; `size` counts the visible elements below it."""

    __slots__ = ("children", "parent", "size")

    def __init__(self, children: list[Any], parent: _TreeNode | None) -> None:
        self.children = children
        self.parent = parent
        self.size: int = sum(map(_size, children))
        for child in children:
            child.parent = self


class ChunkTree:
    """The chunks of one sequence: a ring through the empty `head`, under a B-tree that counts visible elements.

    Invariants:

    - The ring, the leaves of the tree and `pages` have the same chunks. `pages` sorts them by identifier.
    - `size` is the number of visible elements. The nodes above the leaf that was edited last lag behind until `_count`.
    - `_cursor` and `_finger` are the chunk and the leaf that were used last, with their indices. They only save
      searches.
    """

    __slots__ = (
        "_counted",
        "_cursor",
        "_cursor_at",
        "_finger",
        "_finger_at",
        "_leaf",
        "head",
        "pages",
        "root",
        "size",
        "typed",
    )

    def __init__(self) -> None:
        self.head = ElementChunk("", 0, 1, None, 0)
        self.head.next = self.head
        self.head.previous = self.head
        self.root = _TreeNode([self.head], None)
        self.size = 0
        # the leaf edited last, and `size` as the nodes above it have it
        self._leaf = self.root
        self._counted = 0
        self._finger: _TreeNode | None = None  # the leaf read last and its position: edits come in clusters
        self._finger_at = 0
        # the same for the chunk
        self._cursor = self.head
        self._cursor_at = 0
        self.typed = self.head
        """The chunk that grew last, while nothing else has happened; else `head`. It may grow without `resize`, by
        adding to its size, its leaf's and `size`.
        """
        self.pages: dict[tuple[str, int], list[ElementChunk]] = {("", 0): [self.head]}

    def __iter__(self) -> Iterator[ElementChunk]:
        chunk = self.head.next
        while chunk is not self.head:
            yield chunk
            chunk = chunk.next

    def at(self, index: int) -> tuple[ElementChunk, int]:
        """Return the chunk of the visible element at `index`, which must exist, and its offset there."""
        offset = index - self._cursor_at
        if 0 <= offset < self._cursor.size:
            return self._cursor, offset
        self.typed = self.head
        if offset == -1:  # after a backspace
            chunk = self._cursor
            for _ in range(NEARBY):
                chunk = chunk.previous
                if chunk.size:
                    self._cursor = chunk
                    self._cursor_at -= chunk.size
                    return chunk, chunk.size - 1
        node: Any = self._finger
        offset = index - self._finger_at
        if node is None or not 0 <= offset < node.size:
            self._count()
            node = self.root
            offset = index
        while type(node) is _TreeNode:
            leaf = node
            leaf_offset = offset
            for node in leaf.children:
                if offset < node.size:
                    break
                offset -= node.size
        self._finger = leaf
        self._finger_at = index - leaf_offset
        self._cursor = node
        self._cursor_at = index - offset
        return node, offset

    def after(self, chunk: ElementChunk, index: int) -> ElementChunk:
        """Return the first visible chunk after `chunk`; it must exist, and begin at `index`."""
        for _ in range(NEARBY):
            chunk = chunk.next
            if chunk.size:
                return chunk
        return self.at(index)[0]

    def index(self, chunk: ElementChunk) -> int:
        """Return the number of visible elements before a chunk."""
        self._count()
        index = 0
        node: ElementChunk | _TreeNode = chunk
        while (parent := node.parent) is not None:
            index += sum(map(_size, parent.children[: parent.children.index(node)]))
            node = parent
        return index

    def find(self, author: str, number: int) -> ElementChunk:
        """Return the chunk of an element. Raises `KeyError`."""
        chunk = self.typed
        if chunk.start <= number < chunk.end and chunk.author == author:
            return chunk
        page = self.pages[author, number // PAGE]
        chunk = page[-1]
        if number < chunk.start:
            chunk = page[bisect_right(page, number, key=_start) - 1]
        if not chunk.start <= number < chunk.end:
            raise KeyError((author, number))
        return chunk

    def link(self, previous: ElementChunk, chunk: ElementChunk) -> None:
        """Put `chunk` after `previous`. Its size must be 0, or have been taken from `previous`."""
        self.typed = self.head
        following = previous.next
        chunk.next = following
        chunk.previous = previous
        following.previous = chunk
        previous.next = chunk
        key = chunk.author, chunk.start // PAGE
        page = self.pages.get(key)
        if page is None:
            self.pages[key] = [chunk]
        elif chunk.start < page[-1].start:
            insort(page, chunk, key=_start)
        else:
            page.append(chunk)
        node = previous.parent
        chunk.parent = node
        node.children.insert(node.children.index(previous) + 1, chunk)
        while len(node.children) > FANOUT:
            self._count()
            parent = node.parent
            if parent is None:
                parent = _TreeNode([node], None)
                self.root = parent
            sibling = _TreeNode(node.children[FANOUT // 2 :], parent)
            del node.children[FANOUT // 2 :]
            node.size -= sibling.size
            parent.children.insert(parent.children.index(node) + 1, sibling)
            node = parent

    def unlink(self, chunk: ElementChunk) -> None:
        """Remove a chunk that has no visible elements."""
        if chunk is self._cursor:
            self._cursor = self.head
            self._cursor_at = 0
        chunk.previous.next = chunk.next
        chunk.next.previous = chunk.previous
        key = chunk.author, chunk.start // PAGE
        page = self.pages[key]
        page.remove(chunk)
        if not page:
            del self.pages[key]
        node = chunk.parent
        node.children.remove(chunk)
        while not node.children and node.parent is not None:
            self._count()
            node.parent.children.remove(node)
            node = node.parent

    def resize(self, chunk: ElementChunk, change: int) -> None:
        """Change the number of visible elements of a linked chunk."""
        chunk.size += change
        self.typed = chunk if change > 0 else self.head
        cursor = self._cursor
        if chunk is not cursor:
            if chunk.previous is not cursor:
                self._cursor = self.head
                self._cursor_at = 0
            elif change > 0:
                self._cursor = chunk
                self._cursor_at += cursor.size
        leaf = chunk.parent
        if leaf is not self._finger:
            self._finger = None
        if leaf is not self._leaf:
            self._count()
            self._leaf = leaf
        leaf.size += change
        self.size += change

    def _count(self) -> None:
        """Bring the sizes of the nodes above the leaf that was edited last up to date."""
        if change := self.size - self._counted:
            self._counted = self.size
            node = self._leaf.parent
            while node is not None:
                node.size += change
                node = node.parent
