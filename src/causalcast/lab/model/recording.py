"""A recorded workload in memory, and the shelf on which a process keeps the recordings of its runs.

A run names its recording only by a digest, so it stays small however many messages there are. The driver shelves a
recording when it reads the user's file. Executors shelve the copy that Spark reads from the sweep's folder.
"""

import hashlib
import zlib
from array import array
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import msgspec

from causalcast.simulation import InvalidModelError

SHELF_BYTES: Final = 2**30
"""The most bytes of compressed recordings that one process keeps. A million messages take about 10 MB."""
_COLUMNS: Final = ("time_ns", "sender", "payload_bytes", "topic", "cause_ends", "causes")

_shelf: dict[str, bytes] = {}


def _numbers() -> array[int]:
    return array("q")


@dataclass(eq=False)
class Recording:
    """Messages in order of time, as columns. A message's number is its position."""

    senders: list[str]
    topics: list[str]
    readers: list[list[int]] | None = None
    """Of a trace: for each sender, the topics that it has received or subscribed to."""
    time_ns: array[int] = field(default_factory=_numbers)
    """From the first message."""
    sender: array[int] = field(default_factory=_numbers)
    payload_bytes: array[int] = field(default_factory=_numbers)
    topic: array[int] = field(default_factory=_numbers)
    cause_ends: array[int] = field(default_factory=_numbers)
    """Where each message's part of `causes` ends."""
    causes: array[int] = field(default_factory=_numbers)
    regions: dict[str, list[str]] = field(default_factory=dict, kw_only=True)
    """For each of `senders`, the regions that its rows name. They are not encoded: a run that uses them has its own."""

    def causes_of(self, number: int) -> array[int]:
        """Return the messages that this one answers."""
        return self.causes[self.cause_ends[number - 1] if number else 0 : self.cause_ends[number]]

    def encoded(self) -> bytes:
        """Return the bytes that `shelve` takes."""
        columns = [getattr(self, name).tobytes() for name in _COLUMNS]
        return zlib.compress(msgspec.msgpack.encode((self.senders, self.topics, self.readers, columns)), 1)


def shelve(encoded: bytes) -> str:
    """Keep an encoded recording, and return its digest. The oldest are dropped beyond `SHELF_BYTES`."""
    # Versions of zlib compress differently, and must not change a run's key.
    digest = hashlib.sha256(zlib.decompress(encoded)).hexdigest()[:24]
    _shelf.pop(digest, None)
    while _shelf and sum(map(len, _shelf.values())) + len(encoded) > SHELF_BYTES:
        del _shelf[next(iter(_shelf))]
    _shelf[digest] = encoded
    return digest


def encoded(digest: str) -> bytes:
    """Return what was shelved. Raises `InvalidModelError`."""
    if digest not in _shelf:
        raise InvalidModelError(
            f"the recorded workloads of one sweep may take {SHELF_BYTES >> 20:,} MiB: divide them among several sweeps"
        )
    return _shelf[digest]


@lru_cache(maxsize=2)
def shelved(digest: str) -> Recording:
    """Return a recording of the shelf, which must not be changed. Raises `InvalidModelError`."""
    senders, topics, readers, columns = msgspec.msgpack.decode(zlib.decompress(encoded(digest)))
    return Recording(senders, topics, readers, *(array("q", column) for column in columns))
