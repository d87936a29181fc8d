"""This module has the order of elements that texts and sequences share, and the common part of their handles.

Sequences use Fugue's tree with RGA's order of siblings. Left and right children keep an insertion in one piece,
whether it is typed forward or backward. The later sibling is nearer to the parent, so an insert passes only
concurrent inserts. Stable text is therefore a flat list of chunks, without tree paths or tombstones.
"""

import operator
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import itemgetter
from typing import Any, ClassVar, NamedTuple, Self, TypeAlias, override

import msgspec

from causalcast.datatypes.core.base import PACKED_ENTRIES, DataType, encode
from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.timeline import MAX_EPOCH, Context, Timestamp, epoch_of
from causalcast.datatypes.core.values import refusal
from causalcast.datatypes.crdts.chunks import PAGE, ChunkTree, ElementChunk
from causalcast.datatypes.crdts.inserts import Insert, Inserts

Identifier: TypeAlias = tuple[str, int]
"""An element's author, and its number there."""
Span: TypeAlias = tuple[str, int, int]
"""An author, and the first and the end of a range of its numbers."""

_ADVICE = "assign the whole changed item, or insert items with insert_map() and write through map(index)"
_first = itemgetter(0)


class _StoredSequence(msgspec.Struct, array_like=True, gc=False):
    """Format 1 has only the first two fields."""

    chunks: list[tuple[str, int, int, Any]]
    inserts: dict[str, list[Insert]]
    seeds: list[tuple[Timestamp, Span]] = []
    items: bytes = b""


_decode = msgspec.msgpack.Decoder(_StoredSequence).decode


class _StoredChunk(msgspec.Struct, array_like=True, gc=False):
    """Encoded like a tuple, but making thousands starts no garbage collection."""

    author: str
    start: int
    end: int
    content: Any


class _Splice(NamedTuple):
    position: int
    deleted: int
    inserted: Any


class Edit(_Splice):
    """A change to a sequence or text: `value[position : position + deleted] = inserted`.

    It is a tuple of these three. In a `Change` it also has `removed`, the text or the items that were deleted.
    """

    removed: Any = None

    def __new__(cls, position: int, deleted: int, inserted: Any, removed: Any = None) -> Self:
        """Make an edit."""
        edit = tuple.__new__(cls, (position, deleted, inserted))
        edit.removed = removed
        return edit


class Sequence(DataType):
    """The value is the elements that no deletion names and no reset has seen, in the order of a tree.

    Each element is the left or right child of a neighbour that was visible to its author, or a right child of the
    root. The order is: left children, the element, right children. A passage typed forward or backward is one subtree,
    so concurrent passages do not interleave, as in Fugue (Weidner and Kleppmann 2023). Of two siblings the later in
    arbitration order is nearer to the parent, as in RGA (Roh et al. 2011). An insert therefore lands next to its parent
    and passes concurrent inserts only: settled elements need no tree, and settled deletions no tombstone.

    A *seed* is an insert as a left child of the root. These come after everything else, the earliest first. A seed is
    deleted as a whole if a concurrent one is earlier in arbitration order.

    An insert is `(number, content, is_right_child, parent's author, parent's number)`, a deletion `(spans,)`. Each
    costs O(log chunks), plus one pass over what was inserted concurrently at the same spot.
    """

    positional: ClassVar[bool] = True

    chunks: ChunkTree = msgspec.field(default_factory=ChunkTree)
    """The elements in their order, with the tombstones of unsettled deletions."""
    inserts: dict[str, Inserts] = msgspec.field(default_factory=dict)
    """The unsettled inserts, by author."""
    tombstones: dict[int, list[ElementChunk]] = msgspec.field(default_factory=dict)
    """The deleted chunks, by the epoch of their deletion."""
    trails: dict[tuple[bool, str, int], list[tuple[Timestamp, ElementChunk]]] = msgspec.field(default_factory=dict)
    """By side and parent, the chunks that the last insert passed. Without it, merging two queues would be quadratic."""
    seeds: list[tuple[Timestamp, Span]] = msgspec.field(default_factory=list)
    """The unsettled seeds, each with the elements that it has inserted."""
    edits: list[Edit] | None = None
    """While somebody asks for the changes by index, the list that receives them."""

    def joined(self, contents: Iterable[Any]) -> Any:
        """Return the plain value of the contents of some chunks."""
        raise NotImplementedError

    def insertion(self, index: int, content: Any, author: str, number: int) -> Any:
        """Return the operation that inserts at `index`. The parent is the neighbour that the author inserted last."""
        chunks = self.chunks
        left, offset = chunks.at(index - 1) if index else (chunks.head, 0)
        parent = left.start + offset
        if (left.author != author or parent + 1 != number) and index < chunks.size:
            if offset + 1 < left.size:
                right = left
                following = parent + 1
            else:
                right = chunks.after(left, index)
                following = right.start
            if right.author == author and (left.author != author or following > parent):
                return number, content, False, author, following
        return number, content, True, left.author, parent

    def parts(self, start: int, stop: int) -> Iterator[tuple[ElementChunk, int, int]]:
        """Yield the chunks of the visible elements from `start` to `stop`, each with its range of offsets."""
        chunk = self.chunks.head
        while start < stop:
            chunk, offset = (chunk.next, 0) if chunk.size and chunk.next.size else self.chunks.at(start)
            count = min(chunk.size - offset, stop - start)
            yield chunk, offset, offset + count
            start += count

    def spans(self, start: int, stop: int) -> list[Span]:
        """Return the identifiers of the visible elements from `start` to `stop`."""
        return [(chunk.author, chunk.start + low, chunk.start + high) for chunk, low, high in self.parts(start, stop)]

    def visible(self, span: Span) -> list[Span]:
        """Return the parts of a span that are visible here."""
        author, start, end = span
        return [
            (author, max(start, chunk.start), min(end, chunk.end))
            for page in range(start // PAGE, (end - 1) // PAGE + 1)
            for chunk in self.chunks.pages.get((author, page), ())
            if chunk.size and chunk.start < end and start < chunk.end
        ]

    def chunk_of(self, element: Identifier) -> ElementChunk | None:
        """Return the chunk of an element, unless it has not arrived or its deletion is settled."""
        try:
            return self.chunks.find(*element)
        except KeyError:
            return None

    def index_of(self, element: Identifier) -> int | None:
        """Return the index of an element, if it is visible."""
        chunk = self.chunk_of(element)
        return self.chunks.index(chunk) + element[1] - chunk.start if chunk and chunk.size else None

    @override
    def apply(self, operation: Any, context: Context) -> None:
        if len(operation) == 1:
            self._delete(operation[0], context.epoch)
            return
        number, content, is_right, author, parent = operation
        insert = number, context.timestamp, is_right, author, parent
        chunks = self.chunks
        chunk = chunks.typed
        is_next_keystroke = (
            chunk.end == number == parent + 1
            and chunk.author == author == context.origin
            and is_right
            and len(content) == 1
            and number % PAGE
            and not context.missed
            and self.edits is None
        )
        if is_next_keystroke:  # somebody who is typing extends the chunk that grew last
            chunk.content += content
            chunk.end += 1
            chunk.size += 1
            chunk.parent.size += 1
            chunks.size += 1
        else:
            self._insert(insert, content, context)
            if not (is_right or author):
                self._seed((context.origin, number, number + len(content)), context)
        try:
            inserts = self.inserts[context.origin]
        except KeyError:
            inserts = Inserts([])
            self.inserts[context.origin] = inserts
        inserts.add(insert, context)

    def _insert(self, insert: Insert, content: Any, context: Context) -> None:
        """Put the elements of an insert next to their parent, beyond the concurrent siblings that are later."""
        number, _, is_right, author, parent = insert
        chunks = self.chunks
        origin = context.origin
        chunk = chunks.find(author, parent)
        boundary = parent + 1 if is_right else parent
        if boundary == chunk.start:
            chunk = chunk.previous
        elif boundary < chunk.end:
            self._split(chunk, boundary)
        if context.missed:
            chunk = self._pass_later_siblings(chunk, insert)
        if self.edits is not None:
            self.edits.append(Edit(chunks.index(chunk) + chunk.size, 0, self.joined([content]), self.joined(())))
        # Within a chunk each element is the right child of the one before it.
        continues = chunk.end == number == parent + 1 and is_right and chunk.author == author == origin
        done = 0
        while done < len(content):
            part = content[done : done + PAGE - number % PAGE]
            size = len(part)
            if continues and chunk.size and number % PAGE:
                chunk.content += part
                chunk.end += size
            else:
                chunks.link(chunk, chunk := ElementChunk(origin, number, number + size, part, 0))
            chunks.resize(chunk, size)
            done += size
            number += size

    def _seed(self, span: Span, context: Context) -> None:
        """Record a seed, and delete the later one of each pair of concurrent seeds."""
        for timestamp, other in self.seeds:
            if not context.saw(timestamp):
                self._delete([other if context.timestamp < timestamp else span], last_concurrent_epoch(context))
        self.seeds.append((context.timestamp, span))

    @override
    def skip(self, operation: Any, context: Context) -> None:
        if len(operation) > 1:
            self._insert_deleted(operation, context, MAX_EPOCH)

    def _insert_deleted(self, operation: Any, context: Context, epoch: int) -> None:
        """Make the elements of an insert or a move as tombstones, to which later inserts may refer."""
        number, content, is_right, author, parent = operation[:5]
        insert = number, context.timestamp, is_right, author, parent
        edits = self.edits
        self.edits = None
        self._insert(insert, content, context)
        self._bury([(context.origin, number, number + len(content))], epoch)
        self.inserts.setdefault(context.origin, Inserts([])).add(insert, context)
        self.edits = edits

    @staticmethod
    @override
    def is_ordered_by_clock(operation: Any) -> bool:
        return True

    @override
    def saving(self, operation: Any) -> Any:
        return self._contents(operation[0]) if len(operation) == 1 else None

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        if len(operation) == 1:
            self._revive(saved, context.epoch)
            return
        number, content, is_right, author, parent = operation[:5]
        for chunk in self._isolated([(context.origin, number, number + len(content))]):
            self.chunks.resize(chunk, -chunk.size)
            self.chunks.unlink(chunk)
        if self.inserts[context.origin].remove_last((number, context.timestamp, is_right, author, parent)):
            del self.inserts[context.origin]
        if self.seeds and self.seeds[-1][1][:2] == (context.origin, number):
            self.seeds.pop()

    def _contents(self, spans: list[Span]) -> list[tuple[Span, Any]]:
        """Spans as `parts` gave them, each with its content."""
        chunks = [self.chunks.find(author, start) for author, start, _ in spans]
        return [
            (span, chunk.content[span[1] - chunk.start : span[2] - chunk.start])
            for span, chunk in zip(spans, chunks, strict=True)
        ]

    def _revive(self, contents: list[tuple[Span, Any]], epoch: int) -> None:
        """Undo the latest deletion, which was made in `epoch`."""
        revived = set()
        for span, content in contents:
            for chunk in self._isolated([span]):
                chunk.content = content[chunk.start - span[1] : chunk.end - span[1]]
                self.chunks.resize(chunk, chunk.end - chunk.start)
                revived.add(chunk)
        tombstones = self.tombstones.pop(epoch)
        others = []
        while revived:  # they are at the end, unless the sequence was loaded since
            if (chunk := tombstones.pop()) in revived:
                revived.remove(chunk)
            else:
                others.append(chunk)
        tombstones += others
        if tombstones:
            self.tombstones[epoch] = tombstones

    @override
    def reset(self, observed: None, context: Context) -> None:
        first_unseen = {}
        for author in self.inserts if context.missed else ():
            inserts = self.inserts[author].read()
            seen = bisect_right(inserts, False, key=lambda insert: not context.saw(insert[1]))
            if seen < len(inserts):
                first_unseen[author] = inserts[seen][0]
        self._delete(self._seen(first_unseen), context.epoch)

    def _seen(self, first_unseen: dict[str, int]) -> list[Span]:
        """Return the visible elements that a reset has seen, given each author's first number that it has not."""
        spans = self.spans(0, self.chunks.size)
        return [(by, start, min(end, first_unseen.get(by, end))) for by, start, end in spans]

    def _isolated(self, spans: list[Span]) -> Iterator[ElementChunk]:
        """Yield the chunks of some spans, split where they reach beyond them."""
        for author, start, end in spans:
            number = start
            while number < end:
                chunk = self.chunks.find(author, number)
                if chunk.start < number:
                    chunk = self._split(chunk, number)
                if end < chunk.end:
                    self._split(chunk, end)
                number = chunk.end
                yield chunk

    def _bury(self, spans: list[Span], epoch: int) -> None:
        """Turn the visible elements of some spans into tombstones of an epoch."""
        for author, start, end in spans:
            number = start
            while number < end:
                chunk = self.chunks.find(author, number)
                if chunk.size:
                    if chunk.start < number:
                        if end == chunk.end and self._join_tombstone(chunk, number, epoch):
                            break
                        chunk = self._split(chunk, number)
                    if end < chunk.end:
                        self._split(chunk, end)
                    if self.edits is not None:
                        removed = self.joined([chunk.content])
                        self.edits.append(Edit(self.chunks.index(chunk), chunk.size, self.joined(()), removed))
                    self.chunks.resize(chunk, -chunk.size)
                    chunk.content = epoch
                    self.tombstones.setdefault(epoch, []).append(chunk)
                number = chunk.end

    def _join_tombstone(self, chunk: ElementChunk, number: int, epoch: int) -> bool:
        """Pass the end of a chunk to the tombstone that was split from that chunk, and return whether there is one.

        So a series of backspaces makes only one tombstone.
        """
        after = chunk.next
        was_split_off = after.continues and after.start == chunk.end and after.author == chunk.author
        if not (was_split_off and after.content == epoch):
            return False
        kept = number - chunk.start
        if self.edits is not None:
            removed = self.joined([chunk.content[kept:]])
            self.edits.append(Edit(self.chunks.index(chunk) + kept, chunk.size - kept, self.joined(()), removed))
        chunk.content = chunk.content[:kept]
        chunk.end = number
        after.start = number
        self.chunks.resize(chunk, kept - chunk.size)
        return True

    _delete = _bury

    @override
    def settle(self, horizon: int) -> bool:
        self.trails = {}
        self.seeds = [seed for seed in self.seeds if epoch_of(seed[0]) > horizon]
        for epoch in [epoch for epoch in self.tombstones if epoch <= horizon]:
            for chunk in self.tombstones.pop(epoch):
                self.chunks.unlink(chunk)
        self.inserts = {author: inserts for author, inserts in self.inserts.items() if not inserts.settle(horizon)}
        return not (self.inserts or self.tombstones)

    @override
    def read(self) -> Any:
        return self.joined([chunk.content for chunk in self.chunks if chunk.size])

    @override
    def exists(self) -> bool:
        return self.chunks.size > 0

    @override
    def compact(self) -> bool:
        return self.chunks.size <= PAGE and not any(islice(self.chunks, PACKED_ENTRIES, None))

    @override
    def dump(self) -> bytes:
        chunks = []
        chunk = self.chunks.head.next
        while chunk is not self.chunks.head:
            chunks.append(_StoredChunk(chunk.author, chunk.start, chunk.end, chunk.content))
            chunk = chunk.next
        stored = chunks, {author: inserts.dump() for author, inserts in self.inserts.items()}
        items = self._dump_items()
        return encode((*stored, self.seeds, items) if items or self.seeds else stored)

    def _dump_items(self) -> bytes:
        return b""

    def _load_items(self, data: bytes) -> None:
        raise NotImplementedError

    @classmethod
    @override
    def load(cls, data: bytes) -> Self:
        stored = _decode(data)
        sequence = cls(inserts={author: Inserts(each) for author, each in stored.inserts.items()}, seeds=stored.seeds)
        if stored.items:
            sequence._load_items(stored.items)
        authors: dict[str, str] = {}  # one string for all chunks of an author
        for author, start, end, content in stored.chunks:
            chunk = ElementChunk(authors.setdefault(author, author), start, end, content, 0)
            sequence.chunks.link(sequence.chunks.head.previous, chunk)
            if isinstance(content, int):
                sequence.tombstones.setdefault(content, []).append(chunk)
            else:
                sequence.chunks.resize(chunk, end - start)
        return sequence

    def _split(self, chunk: ElementChunk, number: int) -> ElementChunk:
        """Split a chunk before `number`, and return the second part."""
        if chunk.size:
            kept = number - chunk.start
            chunk.size = kept
            rest = ElementChunk(chunk.author, number, chunk.end, chunk.content[kept:], chunk.end - number)
            chunk.content = chunk.content[:kept]
        else:
            rest = ElementChunk(chunk.author, number, chunk.end, chunk.content, 0)
            self.tombstones[chunk.content].append(rest)
        chunk.end = number
        rest.continues = True
        self.chunks.link(chunk, rest)
        return rest

    def _pass_later_siblings(self, chunk: ElementChunk, insert: Insert) -> ElementChunk:
        """Move the gap after `chunk` away from the parent, and return the chunk before the gap."""
        is_right = insert[2]
        trail = self.trails.pop(insert[2:], [])
        while trail and trail[-1][0] <= insert[1]:
            trail.pop()
        if trail:
            chunk = trail[-1][1] if is_right else trail[-1][1].previous
        known: dict[Insert, Timestamp] = {}
        while sibling := self._later_sibling(beyond := chunk.next if is_right else chunk, insert, known):
            trail.append((sibling, beyond))
            chunk = chunk.next if is_right else chunk.previous
        if trail:
            self.trails[insert[2:]] = trail
        return chunk

    def _later_sibling(self, chunk: ElementChunk, insert: Insert, known: dict[Insert, Timestamp]) -> Timestamp | None:
        """Return the timestamp of the later sibling of `insert` in whose subtree a chunk lies, if there is one."""
        # A descendant is later than its ancestor, and what is later than a new insert is concurrent, so unsettled.
        author = chunk.author
        number = chunk.start
        climbed = []
        while author in self.inserts:
            inserts = self.inserts[author].read()
            at = bisect_right(inserts, number, key=_first)
            ancestor = inserts[at - 1]
            if not at or ancestor[1] <= insert[1]:
                break
            climbed.append(ancestor)
            if sibling := ancestor[1] if ancestor[2:] == insert[2:] else known.get(ancestor):
                known.update(dict.fromkeys(climbed, sibling))
                return sibling
            author, number = ancestor[3:]
        return None


class Text(Sequence):
    """A `Sequence` of Unicode code points."""

    code: ClassVar[str] = "t"
    title: ClassVar[str] = "text"

    @override
    def joined(self, contents: Iterable[Any]) -> str:
        return "".join(contents)


def last_concurrent_epoch(context: Context) -> int:
    """Return the last epoch in which a batch can be concurrent with this one.

    An element that loses against a concurrent operation stays as a tombstone until all have seen that operation too.
    """
    return context.epoch + 1


def position_of(element: Identifier) -> str:
    """Return an identifier as users see it."""
    return f"{element[0]}:{element[1]}"


def element_at(position: object) -> Identifier:
    """Return the identifier that `position_of` has written as text. Raises `InvalidValueError`."""
    author, colon, number = position.rpartition(":") if isinstance(position, str) else ("", "", "")
    is_counter = number.isascii() and number.isdigit() and len(number) < 20
    if not (colon and is_counter):
        raise refusal(position, "a position", "what position() has returned")
    return author, int(number)


class SharedElements(Shared[Sequence]):
    """What the handles of texts and sequences have in common."""

    __slots__ = ()

    def __len__(self) -> int:
        return self._state().chunks.size

    @override
    def __bool__(self) -> bool:
        return self._state().chunks.size > 0

    def __iter__(self) -> Iterator[Any]:
        yield from self._state().read()

    def __reversed__(self) -> Iterator[Any]:
        yield from reversed(self._state().read())

    def __contains__(self, item: object) -> bool:
        return item in self._state().read()

    def __getitem__(self, index: int | slice) -> Any:
        state = self._state()
        if isinstance(index, slice) and index.step not in (None, 1):
            return state.read()[index]
        found = state.joined(chunk.content[low:high] for chunk, low, high in state.parts(*bounds(state, index)))
        found = found if isinstance(index, slice) else found[0]
        check_use(found, _ADVICE, "__getitem__")
        return found

    def __delitem__(self, index: int | slice) -> None:
        state = self._document.read(self._path)
        if type(index) is slice and type(at := index.start) is int and index.stop == at + 1 and index.step is None:
            index = at if 0 <= at < state.chunks.size else index
        if type(index) is int and 0 <= index < state.chunks.size:
            chunk, offset = state.chunks.at(index)
            number = chunk.start + offset
            self._document.write(self._path, (((chunk.author, number, number + 1),),))
        elif spans := state.spans(*bounds(state, index)):
            self._document.write(self._path, (spans,))

    def clear(self) -> None:
        """Delete all elements seen here. Concurrent inserts stay."""
        if self._is_item:
            del self[:]
        else:
            self._reset()

    def _replace(self, index: int | slice, content: Any) -> None:
        start, stop = bounds(self._state(), index)
        with self._document.batch():
            del self[start:stop]
            self._insert(start, content)

    def _seed(self, content: Any) -> bool:
        if self or not content:
            return False
        self._document.write(self._path, (self._numbers(len(content)), content, False, "", 0))
        return True

    def _numbers(self, count: int) -> int:
        """Reserve numbers for new elements, and return the first."""
        storage = self._document.storage
        storage.serial += count
        return storage.serial - count

    def _insert(self, index: int, content: Any) -> None:
        document = self._document
        state = document.read(self._path)
        size = state.chunks.size
        if type(index) is not int or not 0 <= index <= size:
            index = slice(_integer_index(index), None).indices(size)[0]
        if content:
            storage = document.storage
            number = storage.serial
            storage.serial = number + len(content)
            document.write(self._path, state.insertion(index, content, document.origin, number))


def bounds(state: Sequence, index: int | slice) -> tuple[int, int]:
    """Return the range of an index or a slice. Raises `IndexError` and `InvalidValueError`."""
    size = state.chunks.size
    if type(index) is int and 0 <= index < size:
        return index, index + 1
    if isinstance(index, slice):
        start, stop, step = index.indices(size)
        if step != 1:
            raise refusal(index, "deleted or replaced", "a slice without a step")
        return start, stop
    index = _integer_index(index)
    if not -size <= index < size:
        raise IndexError(f"index {index} is outside a {state.title} of length {size}")
    return index % size, index % size + 1


def _integer_index(index: Any) -> int:
    """Return an index as a list takes it: any object with `__index__`. Raises `InvalidValueError`."""
    try:
        return operator.index(index)
    except TypeError:
        raise refusal(index, "an index", "an int") from None
