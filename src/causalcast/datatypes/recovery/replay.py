"""This module makes the writes of lost batches again, as new writes of a worker.

They count as made now, like a client's retry: an assignment beats whatever was written since. Inserts go beside the
element that they were written beside. A batch is given up whole if it would remove a whole value, which would take
later writes of other members with it; if its position in a text is gone; if a name has got another type; or if it is a
migration, which another member may have run meanwhile.
"""

from __future__ import annotations

from collections import ChainMap
from typing import TYPE_CHECKING, Any

from causalcast.datatypes.core.batch import parse
from causalcast.datatypes.crdts.items import SharedSequence
from causalcast.datatypes.crdts.map import TYPES, SharedMap
from causalcast.datatypes.crdts.register import Register
from causalcast.datatypes.crdts.sequence import SharedElements, element_at, position_of
from causalcast.datatypes.recovery.handles import HANDLES
from causalcast.datatypes.recovery.lost import lost_steps
from causalcast.model import CausalcastError

if TYPE_CHECKING:
    from causalcast.datatypes.core.shared import Path
    from causalcast.datatypes.crdts.sequence import Identifier
    from causalcast.datatypes.documents.document import Document
    from causalcast.datatypes.recovery.lost import LostWrite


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
                    elif isinstance(handle, SharedElements):
                        self._edit(origin, handle, operation, write)
                    else:
                        getattr(handle, write.method)(*write.arguments)
            kept.update(fresh)
        except (CausalcastError, LookupError, TypeError, ValueError):
            return False
        finally:
            fresh.clear()
        return True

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
            return len(handle) if (index := handle.locate(position)) is None else index + is_right
        if (index := handle.locate(position)) is None:
            raise LookupError(position)
        return int(index + (is_right and self._is_visible(handle, index, position)))

    def _delete(self, handle: Any, element: Identifier) -> None:
        position = self._position(element)
        if (index := handle.locate(position)) is not None and self._is_visible(handle, index, position):
            del handle[index]

    @staticmethod
    def _is_visible(handle: Any, index: int, position: str) -> bool:
        return bool(index < len(handle) and handle.position(index) == position)
