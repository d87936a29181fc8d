"""This module makes the writes of a batch again, as new ones: those of a lost batch, or those of a follower.

They count as made now, like a client's retry: an assignment beats whatever was written since. Inserts go beside the
element that they were written beside. A batch is discarded whole if its position in a text is gone, or if a name has
got another type. A lost batch is also discarded if it would remove a whole value, which would take later writes of
other members with it, or if it is a migration, which another member may have run meanwhile.
"""

from collections import ChainMap
from typing import Any, Final, override

from causalcast.datatypes.core.batch import Batch, FollowerBatch, parse, parse_request
from causalcast.datatypes.core.errors import BatchError, NotHeldError
from causalcast.datatypes.core.shared import Path, names
from causalcast.datatypes.crdts.counter import Counter
from causalcast.datatypes.crdts.expiring import ExpiringMap
from causalcast.datatypes.crdts.items import SharedSequence
from causalcast.datatypes.crdts.map import TYPES, Map, SharedMap
from causalcast.datatypes.crdts.register import Register
from causalcast.datatypes.crdts.sequence import Identifier, SharedElements, Text, element_at, position_of
from causalcast.datatypes.crdts.text import SharedText
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.documents.follower_document import ORIGIN
from causalcast.datatypes.documents.storage import top_keys
from causalcast.datatypes.records.marks import Snapshot
from causalcast.datatypes.recovery.handles import HANDLES
from causalcast.datatypes.recovery.lost import LostWrite, lost_steps
from causalcast.model import CausalcastError

DELETED_AT_ONCE: Final = 2**20
"""The most elements that one edit of a follower deletes."""


class LostBatchReplayer:
    """A replayer takes the lost batches of one eviction, in their order."""

    def __init__(self, document: Document) -> None:
        self._document = document
        self._renamed: ChainMap[Identifier, Identifier] = ChainMap({}, {})
        """The new identifier of each lost element of a text or sequence; those of the open batch come first."""

    def replay(self, origin: str, payload: bytes) -> bool:
        """Make all writes of a batch of `origin` again or none, and return whether they were made."""
        batch = parse(payload)
        if batch.is_migration:
            return False
        steps = lost_steps(batch)
        last = {write.path: write.method for _, _, write in steps}
        fresh, kept = self._renamed.maps
        try:
            with self._document.batch():
                for path, operation, write in steps:
                    handle = self._handle(path)
                    if write.method == "clear":
                        if write.path[-1] in handle and (write.type, last[write.path]) != (Register.title, "set"):
                            raise LookupError(write.path)
                    else:
                        self._write(origin, handle, operation, write)
            kept.update(fresh)
        except CausalcastError, LookupError, TypeError, ValueError:
            return False
        finally:
            fresh.clear()
        return True

    def _write(self, origin: str, handle: Any, operation: Any, write: LostWrite) -> None:
        if isinstance(handle, SharedElements):
            self._edit(origin, handle, operation, write)
        else:
            getattr(handle, write.method)(*write.arguments)

    def _handle(self, path: Path) -> Any:
        handle: Any = SharedMap(self._document, ())
        for key in path:
            title = TYPES[key[0]].title
            name = key[1:]
            if isinstance(handle, SharedSequence):
                handle = getattr(handle, title)(self._position(element_at(name)))
            else:
                handle = HANDLES[title](handle, name)
        return handle

    def _position(self, element: Identifier) -> str:
        return position_of(self._renamed.get(element, element))

    def _edit(self, origin: str, handle: Any, operation: Any, write: LostWrite) -> None:
        if write.method == "delete":
            for author, first, end in operation[0]:
                for number in range(first, end):
                    self._delete(handle, (author, number))
            return
        storage = self._document.storage
        number, content, is_right, *parent = operation[:5]
        first = storage.serial
        if write.method == "seed":
            handle.seed(*write.arguments)
        elif write.method == "move":
            gap = self._gap(handle, parent, is_right)
            source = handle.locate(self._position(tuple(operation[5])))
            if source is not None:
                handle.move(source, gap - (gap > source))
        elif write.method == "insert":
            gap = self._gap(handle, parent, is_right)
            handle[gap:gap] = write.arguments[0]
        else:
            getattr(handle, write.method)(self._gap(handle, parent, is_right))
        for offset in range(min(len(content), storage.serial - first)):
            self._renamed[origin, number + offset] = self._document.origin, first + offset

    def _gap(self, handle: Any, parent: list[Any], is_right: bool) -> int:
        """Return the index beside an element. In a sequence that has lost the element, it is the end."""
        if not parent[0]:
            return 0
        position = self._position((parent[0], parent[1]))
        if isinstance(handle, SharedSequence):
            if (index := handle.locate(position)) is not None:
                return index + is_right
            state = handle._sequence()
            tombstone = state.chunk_of(element_at(position))
            return len(handle) if tombstone is None else int(state.chunks.index(tombstone))
        if (index := handle.locate(position)) is None:
            raise LookupError(position)
        return int(index + (is_right and self._is_visible(handle, index, position)))

    def _delete(self, handle: Any, element: Identifier) -> None:
        position = self._position(element)
        if isinstance(handle, SharedSequence):  # a move has given the item another element
            position = position_of(handle._sequence().owner(element_at(position)))
        if (index := handle.locate(position)) is not None and self._is_visible(handle, index, position):
            del handle[index]

    @staticmethod
    def _is_visible(handle: Any, index: int, position: str) -> bool:
        return bool(index < len(handle) and handle.position(index) == position)


class FollowerBatchReplayer(LostBatchReplayer):
    """A replayer for one batch of a follower, at the time of day `now_s`. Such a batch may remove whole values."""

    def __init__(self, document: Document, now_s: float) -> None:
        super().__init__(document)
        self._now_s = now_s

    def make(self, payload: bytes) -> set[str]:
        """Make all writes of the batch, and return the top-level keys that it writes. If it raises, none was made."""
        document = self._document
        batch = parse_request(payload)
        keys = top_keys(batch)
        if held := sorted({key[1:] for key in keys} & document.storage.reserved):
            raise NotHeldError(f"{held[0]!r:.80} is kept only by its holders, and followers cannot write it")
        self._drop_outdated_repairs(batch)
        steps = lost_steps(batch)
        with document.batch():
            kept = self._renewed(batch, {write.path for _, _, write in steps if write.method != "clear"})
            for path, operation, write in steps:
                handle = self._handle(path)
                if write.method != "clear":
                    self._write(ORIGIN, handle, operation, write)
                elif (removed := (*handle._path, operation[0])) not in kept:
                    if removed in batch.expired:
                        document.mark_expired(removed)
                    document.reset(removed)
        return keys

    def _drop_outdated_repairs(self, batch: FollowerBatch) -> None:
        """Remove the steps that store the winner of a record's concurrent assignments, if another edit has done that.

        For example, two followers each set `votes` to the winner's 5, and add 1. The second reset would remove the
        first vote. Raises `BatchError` if the batch goes on to edit a text that the removed steps would have inserted.
        """
        for record, start, stop in reversed(batch.repairs):
            if Snapshot(self._document.read(record).read()).resolved:
                continue
            texts = {path for path, _ in batch.steps[start:stop] if path[-1][0] == Text.code}
            if any(path in texts for path, _ in batch.steps[stop:]):
                raise BatchError(f"a text of the record {names(record)[-1]!r:.80} was just replaced; repeat the edit")
            del batch.steps[start:stop]

    def _renewed(self, batch: Batch, written: set[tuple[str, ...]]) -> set[Path]:
        """Return what must not be removed of the expired entries that the batch begins anew, since somebody else has.

        Otherwise each follower that counts at the turn of a rate limit's window would wipe out the others' counts.
        """
        kept = set()
        for path in batch.expired:
            entries = ExpiringMap(self._handle(path[:-2]), lambda: self._now_s)
            name = path[-1][1:]
            if path[-1][0] == Counter.code and names(path) in written and entries.deadline(name) is not None:
                kept |= {path, (*entries._windows._path, Map.code + name)}
        return kept

    @override
    def _edit(self, origin: str, handle: Any, operation: Any, write: LostWrite) -> None:
        if write.method == "delete":
            spans = [(author, first, end) for author, first, end in operation[0]]
            if sum(abs(end - first) for _, first, end in spans) > DELETED_AT_ONCE:
                raise ValueError(f"one edit deletes more than {DELETED_AT_ONCE:,} elements; use clear()")
            if isinstance(handle, SharedText) and all(author != origin for author, _, _ in spans):
                if visible := [part for span in spans for part in handle._state().visible(span)]:
                    self._document.write(handle._path, (visible,))  # one operation, and not one for each character
                return
        super()._edit(origin, handle, operation, write)
