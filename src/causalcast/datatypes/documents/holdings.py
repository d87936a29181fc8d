"""This module keeps the top-level names that only their holders get.

A name is *reserved* by a batch to all members, after which none of them writes it in a broadcast. Once that batch is
stable the name can be *held*. Its batches then go to its holders, and its value has rows and a comparison of its own.
The value still lies in the document's root, so handles, batches and subscribers treat it like any other.

One timeline orders all. A member counts the multicasts that it does not get as empty batches, so its tokens stand for
them too. No multicast ends an epoch, since the members that do not get it could not follow. Source: ours.
"""

from collections.abc import Callable, MutableMapping
from typing import NamedTuple

from msgspec.structs import replace

from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.datatypes.comparing.digests import DocumentDigests
from causalcast.datatypes.core.batch import Batch
from causalcast.datatypes.core.errors import BatchError, NotHeldError
from causalcast.datatypes.crdts.map import TYPES
from causalcast.datatypes.documents.storage import DocumentStorage, top_keys

RESERVES = b"\xc1N"
"""The beginning of the note that reserves a name."""


class HeldName(NamedTuple):
    """What a member has for a name that it holds."""

    storage: DocumentStorage
    comparison: Comparison


class HeldNames:
    """The held names of one document, beside the `shared` storage of all other names."""

    def __init__(self, origin: str, shared: DocumentStorage) -> None:
        self.held: dict[str, HeldName] = {}
        self._origin = origin
        self._shared = shared

    def is_shared(self, key: str) -> bool:
        """Return whether the value at a top-level key belongs to the shared storage."""
        return key[1:] not in self.held

    def storage_of(self, key: str) -> DocumentStorage:
        """Return the storage of a top-level key."""
        return self._shared if self.is_shared(key) else self.held[key[1:]].storage

    def storages(self) -> list[DocumentStorage]:
        """Return all storages, the shared one first."""
        return [self._shared, *(each.storage for each in self.held.values())]

    def require(self, key: str, *, reading: bool) -> None:
        """Raise `NotHeldError` for a reserved name that is not held.

        A value from before it was reserved can be read.
        """
        name = key[1:]
        is_elsewhere = name in self._shared.reserved and name not in self.held
        if is_elsewhere and not (reading and self._shared.root.has_state(key)):
            raise NotHeldError(f"{name!r:.80} is kept only by its holders: await hold({name!r:.80}) first")

    def name_of(self, batch: Batch) -> str:
        """Return the held name that a batch writes, or nothing. Raises `BatchError` if it writes another name too."""
        names = {key[1:] for key in top_keys(batch)}
        held = min(names & self.held.keys(), default="")
        if held and len(names) > 1:
            raise BatchError(
                f"a batch that writes the held name {held!r:.80} cannot also write {min(names - {held})!r:.80}; "
                "it was undone: make a batch for each"
            )
        return held

    def without_held(self, batch: Batch) -> Batch:
        """Return a broadcast less its steps on held names. Those can only be late removals of the value from before."""
        steps = [step for step in batch.steps if all(map(self.is_shared, top_keys(Batch(0, 0, 0, [step]))))]
        return batch if len(steps) == len(batch.steps) else replace(batch, steps=steps)

    def attach(self, name: str, rows: MutableMapping[str, bytes], send: Callable[[bytes], None]) -> None:
        """Begin to hold a name with the value in `rows`. `send` multicasts a note. Raises `FormatError`."""
        shared = self._shared
        shared.release([code + name for code in TYPES])
        storage = DocumentStorage(rows, shared.history, shared.root)
        shared.timeline.follow(storage.timeline)
        digests = DocumentDigests(shared.root, lambda key: key[1:] == name)
        self.held[name] = HeldName(storage, Comparison(self._origin, digests, shared.timeline, send))

    def detach(self, name: str) -> None:
        """Forget a held name and its value."""
        del self.held[name]
        for code in TYPES:
            self._shared.root.drop(code + name)
