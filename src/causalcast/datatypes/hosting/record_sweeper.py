"""This module removes what concurrent edits have left of deleted records, see `records.marks`.

A removal takes only what this member has seen, so it never harms a record that somebody assigns anew meanwhile.
"""

from itertools import islice
from typing import Final

from causalcast.datatypes.core.batch import Batch
from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.records.marks import is_leftover

CHECKED_AT_ONCE: Final = 200


class RecordSweeper:
    """The maps of records that one document has been asked for, and their entries that are yet to be checked."""

    def __init__(self, document: Document) -> None:
        self._document = document
        self._unchecked: dict[str, list[str] | None] = {}
        """By the key of each map, those of its first keys that are not checked; `None` before they are read."""
        self._written: set[tuple[str, str]] = set()
        """The keys of the map and of the entry, for each entry that was written since its last check."""

    def watch(self, name: str) -> None:
        """Check all entries of a map once, and from then on those that are written."""
        self._unchecked.setdefault(Map.code + name, None)
        self._document.on_write = self._note

    def sweep(self) -> bool:
        """Check some entries, and return whether more are left. Raises what a write raises."""
        document = self._document
        for key, unchecked in self._unchecked.items():
            entries = list(document.root.peek(key).keys_with_state()) if unchecked is None else unchecked
            self._unchecked[key] = entries
            while entries and len(self._written) < CHECKED_AT_ONCE:
                self._written.add((key, entries.pop()))
        for key, entry in list(islice(self._written, CHECKED_AT_ONCE)):
            if entry[0] == Map.code and is_leftover(document.root.peek(key), entry[1:]):
                document.reset((key, entry))
            self._written.discard((key, entry))
        if not self._written:
            self._written = set()  # a set that was large stays slow to iterate
        return bool(self._written) or any(self._unchecked.values())

    def _note(self, batch: Batch) -> None:
        for path, operations in batch.steps:
            if not path and operations[0][0] in self._unchecked:
                self._unchecked[operations[0][0]] = None
            elif path and path[0] in self._unchecked:
                self._written.add((path[0], path[1] if len(path) > 1 else operations[0][0]))
