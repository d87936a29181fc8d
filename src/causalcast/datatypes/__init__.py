"""Replicated data types (operation-based CRDTs) on causal tags and stability, and the replica that keeps them.

    async with causalcast.datatypes.open("paris", listen="127.0.0.1:7400", journal="paris.journal") as replica:
        replica.counter("visits").increment()

The names below are public. From the bottom: `core` (the contract of a type, and the order and stability of batches),
`crdts` (one module for each type) and `documents` (one member's copy). Those do no I/O. `hosting` runs a document on a
group, with its `features`, `records` and `recovery`, and `replica` is the interface. `workers` fits a replica to a web
server, `followers` are copies that are no members, and `threads` serves programs without an event loop.
"""

from causalcast.datatypes.core.errors import (
    BatchError,
    CopyError,
    DeletedItemError,
    FormatError,
    HistoryError,
    InvalidValueError,
    NotHeldError,
    RecordError,
    TokenError,
    UnsupportedByFollowerError,
    VersionError,
    WriteError,
    WrongTypeError,
)
from causalcast.datatypes.crdts.cell import SharedCell
from causalcast.datatypes.crdts.counter import SharedCounter
from causalcast.datatypes.crdts.expiring import ExpiringMap
from causalcast.datatypes.crdts.flag import SharedFlag
from causalcast.datatypes.crdts.items import SharedSequence
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.crdts.register import SharedMultiValueRegister, SharedRegister
from causalcast.datatypes.crdts.sequence import Edit
from causalcast.datatypes.crdts.sets import SharedGrowOnlySet, SharedSet
from causalcast.datatypes.crdts.sorted_set import SharedSortedSet
from causalcast.datatypes.crdts.text import SharedText
from causalcast.datatypes.documents.changes import Change
from causalcast.datatypes.features.presence import Presence
from causalcast.datatypes.followers.follower import Follower, follow
from causalcast.datatypes.records.mapping import Records
from causalcast.datatypes.records.models import COUNTER, TEXT
from causalcast.datatypes.recovery.lost import LostBatch, LostWrite
from causalcast.datatypes.replica import Replica, open
from causalcast.datatypes.threads.sync import SyncReplica
from causalcast.datatypes.workers.worker import Worker, worker

__all__ = [
    "COUNTER",
    "TEXT",
    "BatchError",
    "Change",
    "CopyError",
    "DeletedItemError",
    "Edit",
    "ExpiringMap",
    "Follower",
    "FormatError",
    "HistoryError",
    "InvalidValueError",
    "LostBatch",
    "LostWrite",
    "NotHeldError",
    "Presence",
    "RecordError",
    "Records",
    "Replica",
    "SharedCell",
    "SharedCounter",
    "SharedFlag",
    "SharedGrowOnlySet",
    "SharedMap",
    "SharedMultiValueRegister",
    "SharedRegister",
    "SharedSequence",
    "SharedSet",
    "SharedSortedSet",
    "SharedText",
    "SyncReplica",
    "TokenError",
    "UnsupportedByFollowerError",
    "VersionError",
    "Worker",
    "WriteError",
    "WrongTypeError",
    "follow",
    "open",
    "worker",
]
