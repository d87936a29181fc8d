"""This module copies the keys of a site as they are at one moment, in steps between which they change.

The method is the pre-copy of live migration, as for a joiner. Each key is encoded when its turn comes, and again if it
is written afterwards. The moment of the snapshot is the end of the step that leaves no key to encode. A site is then
between two messages, so the copy has whole transactions, and with each write all that came before it.

Records leave as *segments* for a spool file. A segment belongs to one bucket of names, and its records replace those of
earlier segments. So `Merge` needs memory for one bucket only, and the `BackupSnapshot` only for names that wait to be
encoded.
"""

import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec

from causalcast.datatypes.comparing.comparison import Written
from causalcast.store.data.database import Database
from causalcast.store.data.exchange.portable import as_value, value_of
from causalcast.store.data.keys.keyspace import LIBRARIES, MOVING_VALUES
from causalcast.store.data.keys.shards import SHARDS
from causalcast.store.data.operations import NEVER, Name, database_of, key_of
from causalcast.store.data.types import values
from causalcast.store.rdb import writing
from causalcast.store.rdb.model import STREAM, RdbValue, crc64

LARGE_ELEMENTS: Final = 4000
LARGE_BYTES: Final = 2**20
"""A collection beyond either takes too long for a step, and is left to `finish`."""
STREAM_COST: Final = 8
"""The elements and bytes of a stream count so many times."""
SEGMENT_BYTES: Final = 2**20
"""Records are gathered up to this, and copied in pieces of this."""

_RECORD_OVERHEAD: Final = 100
_HEAD: Final = struct.Struct(">BBHQ")
"""The head of a segment: its sort, database, bucket and size."""
_RECORDS, _FINAL, _FORGET, _FIELD_DEADLINES = range(4)
"""A map from names to records, or to nothing; one record that nothing replaces; the end of a database's segments; the
mark that some record has deadlines of fields."""
_decode: Final = msgspec.msgpack.Decoder(dict[Name, bytes]).decode


class BackupSnapshot:
    """A snapshot under way. Tell it of every write by `record`, call `step` until that returns true, and then `finish`.

    Every key whose record is missing or outdated waits in `_names`, `_round`, `_written` or `large`, or lies in a
    database in `_flushed`.
    """

    def __init__(self, databases: Sequence[Database]) -> None:
        self.segments: list[bytes] = []
        """The finished segments, which the caller moves to the end of the spool."""
        self.rounds = 0
        """How often it has gone on with the keys that were written meanwhile."""
        self.large: set[Name] = set()
        """The collections that are left to `finish`."""
        databases = databases[:MOVING_VALUES]
        self._databases = {db.letter: db for db in databases}
        self._names: list[Name] = []
        self._round: list[Iterable[Name]] = [shard for db in databases for shard in db.values.dicts]
        self._written: defaultdict[int, set[Name]] = defaultdict(set)
        """The names that were written during this round, by bucket. One large set would stop the site when it grows."""
        self._flushed: set[str] = set()
        self._forgotten: set[int] = set()
        """The databases whose segments so far are void."""
        self._records: defaultdict[tuple[str, int], dict[Name, bytes]] = defaultdict(dict)
        self._gathered = 0
        self._expiring: set[Name] = set()
        """The hashes that had deadlines of fields when their turn last came."""

    def record(self, written: Written) -> None:
        """Have the keys of a batch encoded again."""
        for name in written.names:
            if name[0] in self._databases:
                self._written[hash(name) % SHARDS].add(name)
        self._flushed.update(written.owners)

    def step(self, goes_on: Callable[[], bool]) -> bool:
        """Encode keys while `goes_on`, or until there are `segments`, and return whether only `large` ones are left."""
        while not self.segments and goes_on():
            if self._names:
                self._encode(self._names.pop())
            elif self._round:
                self._names = list(self._round.pop())
            elif not self._next_round():
                return True
        return False

    def _next_round(self) -> bool:
        """Begin a round over the keys that were written or flushed meanwhile, and return whether there are any."""
        self._round = [names for names in self._written.values() if names]
        self._written = defaultdict(set)
        while self._flushed:
            # A flush names no keys, and leaves those that its site had not seen.
            db = self._databases[self._flushed.pop()]
            self._records = defaultdict(dict, {at: each for at, each in self._records.items() if at[0] != db.letter})
            self._forgotten.add(db.number)
            self._expiring = {name for name in self._expiring if name[0] != db.letter}
            self._round += filter(None, db.values.dicts)
        self.rounds += bool(self._round)
        return bool(self._round)

    def _encode(self, name: Name) -> None:
        bucket = hash(name) % SHARDS
        db = self._databases[name[0]]
        key = key_of(name)
        if bucket in self._written:
            self._written[bucket].discard(name)
        self.large.discard(name)
        self._expiring.discard(name)
        found = db.get(key)
        record = b""
        if found is not None and not isinstance(found, bytes) and found.expiring:
            self._expiring.add(name)
        if found is not None and not isinstance(found, bytes) and _is_large(found):
            self.large.add(name)
        elif found is not None:
            record = _record(db, key, as_value(found))
        self._records[name[0], bucket][name] = record
        self._gathered += len(name) + len(record) + _RECORD_OVERHEAD
        if self._gathered > SEGMENT_BYTES:
            self._seal()

    def _seal(self) -> None:
        """Turn the gathered records into `segments`."""
        while self._forgotten:
            self.segments.append(_HEAD.pack(_FORGET, self._forgotten.pop(), 0, 0))
        for (letter, bucket), records in self._records.items():
            data = msgspec.msgpack.encode(records)
            self.segments += _HEAD.pack(_RECORDS, database_of(letter), bucket, len(data)), data
        self._records.clear()
        self._gathered = 0

    def finish(self) -> Iterator[bytes]:
        """Yield the rest of the spool. No key may change between the first piece and the last."""
        done = False
        while not done:
            if done := self.step(lambda: True):
                self._seal()
            yield from self.segments
            self.segments.clear()
        if self._expiring:
            yield _HEAD.pack(_FIELD_DEADLINES, 0, 0, 0)
        for name in self.large:
            db = self._databases[name[0]]
            key = key_of(name)
            if record := _record(db, key, value_of(db, key)):
                yield from (_HEAD.pack(_FINAL, db.number, 0, len(record)), record)


def _is_large(found: values.Value) -> bool:
    share = STREAM_COST if found.title == STREAM else 1
    return len(found) * share > LARGE_ELEMENTS or found.size * share > LARGE_BYTES


def _record(db: Database, key: bytes, value: RdbValue | None) -> bytes:
    if value is None:
        return b""
    if db.number == LIBRARIES:
        return writing.library(value.content)
    return writing.record(key, value, None if (deadline := db.deadline(key)) == NEVER else deadline)


class Merge:
    """The RDB file for a finished spool of `size` bytes. `read` takes a size and an offset, as `os.pread` does."""

    def __init__(self, read: Callable[[int, int], bytes], size: int) -> None:
        self.keys = 0
        """How many `pieces` has given."""
        self._read = read
        self._field_deadlines = False
        self._segments: defaultdict[int, defaultdict[tuple[int, int], list[tuple[int, int]]]] = defaultdict(
            lambda: defaultdict(list)
        )
        """By database, then by sort and bucket: sizes and offsets."""
        at = 0
        while at < size:
            sort, database, bucket, length = _HEAD.unpack(read(_HEAD.size, at))
            if sort == _FORGET:
                self._segments.pop(database, None)
            elif sort == _FIELD_DEADLINES:
                self._field_deadlines = True
            else:
                self._segments[database][sort, bucket].append((length, at + _HEAD.size))
            at += _HEAD.size + length

    def pieces(self, made_s: int, fields: dict[bytes, bytes] | None = None) -> Iterator[bytes]:
        """Yield the file, with these auxiliary fields."""
        checksum = 0
        for piece in self._body(made_s, fields):
            checksum = crc64(piece, checksum)
            yield piece
        yield writing.trailer(checksum)

    def _body(self, made_s: int, fields: dict[bytes, bytes] | None) -> Iterator[bytes]:
        libraries = b"".join(self._records(LIBRARIES))
        self.keys = 0
        yield writing.header(made_s, functions=bool(libraries), field_deadlines=self._field_deadlines, fields=fields)
        yield libraries
        for database in sorted(self._segments.keys() - {LIBRARIES}):
            yield writing.select(database)
            yield from self._records(database)

    def _records(self, database: int) -> Iterator[bytes]:
        for (sort, _), segments in self._segments[database].items():
            records: dict[Name, bytes] = {}
            for size, start in segments:
                if sort == _RECORDS:
                    records.update(_decode(self._read(size, start)))
                    continue
                self.keys += 1
                for at in range(0, size, SEGMENT_BYTES):
                    yield self._read(min(SEGMENT_BYTES, size - at), start + at)
            kept = list(filter(None, records.values()))
            self.keys += len(kept)
            step = max(SEGMENT_BYTES * len(kept) // (sum(map(len, kept)) + 1), 1)
            for at in range(0, len(kept), step):
                yield b"".join(kept[at : at + step])
