"""The message counts of an overlay's past writers, in a form that is cheap to keep, compare, send and save.

With a replicated state, no origin may be forgotten, and each start of a member is a new origin. So a group gathers
hundreds of thousands of counts that hardly ever change. They are spread over `BUCKETS` by the hash of the origin, and
each bucket has a digest: a hash tree of one level. Two members, or a member and its journal, exchange only the buckets
whose digests differ.

A bucket is a MessagePack map in the order of its origins, the same in memory, on the wire and on disk. A count takes
the bytes of its origin and about five more. Reading or changing one costs O(counts / `BUCKETS`).
"""

import hashlib
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from causalcast.model import Gap, ProcessId
from causalcast.protocols.overlay.history.identity import MessageId

BUCKETS: Final = 4096
"""The number of hash buckets for the archived message counts. Peers and journals depend on it.

The digests of all buckets fit the smallest frame.
"""

_decode: Final = msgspec.msgpack.Decoder(dict[str, int]).decode


class ArchiveSummary(NamedTuple):
    """A digest and a total that stand for many origins' message counts when two members compare them."""

    digest: int
    messages: int
    """The sum of the message counts.

    Of two archives that differ, one whose sum is not smaller counts messages that the other lacks.
    """


class _Bucket(msgspec.Struct, frozen=True, gc=False):
    data: bytes = msgspec.msgpack.encode({})
    digest: int = 0
    origins: int = 0
    messages: int = 0


_EMPTY: Final = _Bucket()


def _packed(counts: dict[ProcessId, int]) -> _Bucket:
    if not counts:
        return _EMPTY
    data = msgspec.msgpack.encode(counts, order="sorted")
    return _Bucket(data, int.from_bytes(hashlib.sha256(data).digest()[:8]), len(counts), sum(counts.values()))


def _number_of(origin: ProcessId) -> int:
    return zlib.crc32(origin.encode()) % BUCKETS


class CountArchive:
    """A message count for each of many origins. Methods that take a bucket's `data` raise `msgspec.DecodeError`."""

    __slots__ = ("_buckets", "_digest", "_messages", "_origins")

    def __init__(self) -> None:
        self._buckets: dict[int, _Bucket] = {}
        self._digest = 0
        self._messages = 0
        self._origins = 0

    def __len__(self) -> int:
        return self._origins

    def count(self, origin: ProcessId) -> int:
        """Return the archived message count of `origin`, or 0."""
        data = self._bucket(_number_of(origin)).data
        return _decode(data).get(origin, 0) if origin.encode() in data else 0

    def items(self) -> Iterator[MessageId]:
        """Yield each archived origin with its message count."""
        for bucket in self._buckets.values():
            yield from _decode(bucket.data).items()

    def assign(self, counts: Iterable[MessageId]) -> None:
        """Set each origin's message count in `counts`, even if that lowers it. A count of 0 removes the origin."""
        for number, changes in _by_bucket(counts).items():
            self._change(number, changes)

    def merge(self, counts: Iterable[MessageId]) -> None:
        """Raise each origin's archived message count to its value in `counts`, if that is higher."""
        for number, theirs in _by_bucket(counts).items():
            self._change(number, self._higher(number, theirs))

    def summary(self, without: Iterable[MessageId]) -> ArchiveSummary:
        """Return the digest and the sum of the message counts of all origins that are not in `without`."""
        digest = self._digest
        messages = self._messages
        for number, left_out in _by_bucket(without).items():
            bucket = self._bucket(number)
            if any(origin.encode() in bucket.data for origin in left_out):
                counts = _decode(bucket.data)
                messages -= sum(counts.pop(origin, 0) for origin in left_out)
                digest ^= bucket.digest ^ _packed(counts).digest
        return ArchiveSummary(digest, messages)

    # ------------------------------------------------------------------ copies

    def digests(self) -> dict[int, int]:
        """Return the digest of each bucket that is in use, by its number."""
        return {number: bucket.digest for number, bucket in self._buckets.items()}

    def buckets_unlike(self, digests: dict[int, int]) -> Iterator[tuple[int, bytes]]:
        """Yield the number and data of each bucket whose digest differs from `digests`, and update `digests`.

        The archive may change meanwhile. A further call with the same `digests` then yields what has changed.
        """
        for number in list(self._buckets):
            bucket = self._buckets[number]
            if digests.get(number, 0) != bucket.digest:
                digests[number] = bucket.digest
                yield number, bucket.data

    def merge_bucket(self, number: int, data: bytes) -> None:
        """Raise the archived message counts in hash bucket `number` to the values in a peer's encoded bucket `data`."""
        if number in self._buckets:
            self._change(number, self._higher(number, _decode(data)))
        else:
            self._put(number, _packed(_decode(data)))

    # ------------------------------------------------------------------ inside

    def _bucket(self, number: int) -> _Bucket:
        return self._buckets.get(number, _EMPTY)

    def _higher(self, number: int, theirs: dict[ProcessId, int]) -> dict[ProcessId, int]:
        mine = _decode(self._bucket(number).data)
        return {origin: count for origin, count in theirs.items() if count > mine.get(origin, 0)}

    def _change(self, number: int, changes: dict[ProcessId, int]) -> None:
        if changes:
            counts = _decode(self._bucket(number).data)
            counts.update(changes)
            for origin in [origin for origin, count in changes.items() if not count]:
                del counts[origin]
            self._put(number, _packed(counts))

    def _put(self, number: int, bucket: _Bucket) -> None:
        before = self._bucket(number)
        self._buckets[number] = bucket
        self._digest ^= before.digest ^ bucket.digest
        self._messages += bucket.messages - before.messages
        self._origins += bucket.origins - before.origins


class _StagedBucket(NamedTuple):
    before: _Bucket
    merged: _Bucket
    gaps: tuple[Gap, ...]


class StagedCounts:
    """Higher message counts from another member's archive, held back until that member's state is merged.

    The replicated state and the counts must change in one step. So each bucket is compared and merged into a copy
    when it arrives, and `commit` only puts the copies in place.
    """

    __slots__ = ("_archive", "_staged")

    def __init__(self, archive: CountArchive) -> None:
        self._archive = archive
        self._staged: dict[int, _StagedBucket] = {}

    def __len__(self) -> int:
        return sum(len(staged.gaps) for staged in self._staged.values())

    def origins(self) -> Iterable[ProcessId]:
        """Return the origins for which a higher message count waits to be committed."""
        return (gap.origin for staged in self._staged.values() for gap in staged.gaps)

    def count(self, origin: ProcessId) -> int:
        """Return the message count of `origin` that waits to be committed, or 0."""
        staged = self._staged.get(_number_of(origin))
        return 0 if staged is None else next((gap.last for gap in staged.gaps if gap.origin == origin), 0)

    def add(self, number: int, data: bytes) -> None:
        """Stage one hash bucket of a peer's archived message counts for merging. Raises `msgspec.DecodeError`.

        The bucket replaces any version of it that was staged earlier.
        """
        before = self._archive._bucket(number)
        counts = _decode(before.data)
        gaps = []
        for origin, end in _decode(data).items():
            if end > (mine := counts.get(origin, 0)):
                gaps.append(Gap(origin, mine + 1, end))
                counts[origin] = end
        self._staged[number] = _StagedBucket(before, _packed(counts), tuple(gaps))

    def commit(self, unreported: Iterable[ProcessId]) -> Iterator[Gap]:
        """Apply the staged counts to the archive, and return the skipped messages, except of `unreported` origins.

        A bucket is merged again only if the archive has changed it since `add`.
        """
        left_out = _by_bucket((origin, 0) for origin in unreported)
        skipped = []
        for number, staged in self._staged.items():
            if staged.before is not self._archive._bucket(number):
                self.add(number, staged.merged.data)
            _, merged, gaps = self._staged[number]
            self._archive._put(number, merged)
            if number in left_out:
                gaps = tuple(gap for gap in gaps if gap.origin not in left_out[number])
            skipped.append(gaps)
        return chain.from_iterable(skipped)


def _by_bucket(counts: Iterable[MessageId]) -> dict[int, dict[ProcessId, int]]:
    grouped: defaultdict[int, dict[ProcessId, int]] = defaultdict(dict)
    for origin, count in counts:
        grouped[_number_of(origin)][origin] = count
    return grouped
