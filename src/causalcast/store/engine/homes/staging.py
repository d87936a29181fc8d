"""This module makes and applies the content of a home's entries.

The home runs its waiting requests, keeps their operations and replies, and rolls them back. Every site, the home too,
applies them once a majority has the entry, with the timestamp of the entry's batch. Nothing else writes these keys, so
nothing is concurrent with an entry, and one that is dropped leaves no trace.

A successor's first entry moves the deadlines from its predecessor's clock to its own, if these differ: see `clocks`.
So does the leader of a log that goes on, once a change of the table has given it patterns.
"""

import contextlib
import heapq
import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Final, NamedTuple

import msgspec

from causalcast import Tag
from causalcast.datatypes.core.timeline import context_of
from causalcast.store.data.database import Database
from causalcast.store.data.keys.keyspace import DATABASES, LIBRARIES
from causalcast.store.data.memory.disposal import STEP_ELEMENTS
from causalcast.store.data.operations import (
    Flush,
    Forward,
    ForwardAnswer,
    HomeEntry,
    LogId,
    Move,
    Name,
    Operation,
    Publish,
    Put,
    ScriptChange,
    Vote,
    Write,
    database_of,
    key_of,
    name_of,
    unpack_operations,
)
from causalcast.store.data.replication.replica import BATCH_BYTES
from causalcast.store.data.types.values import Value
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.clocks import HomeClocks
from causalcast.store.engine.homes.contents import EntryContent, decode_content
from causalcast.store.engine.homes.directory import HomeDirectory, is_staged
from causalcast.store.engine.homes.library_homes import preset_advice
from causalcast.store.engine.homes.terms import HomeTerms
from causalcast.store.engine.homes.versions import RecentWrites, load_version
from causalcast.store.errors import AbortError, TooLargeError, shown

logger = logging.getLogger("causalcast")

DRIFT: Final = 1000
"""A deadline is left as it is if the clocks differ by less than one part in so many of its time to go."""
MAX_MOVED_DEADLINES: Final = 10_000
"""The nearest so many deadlines are moved. Many more would delay a first entry until others suspect its author."""
_RESERVE: Final = Publish(b"", bytes(4096))
"""An operation that reserves the room in the batch which an entry needs beside its operations."""


class WaitingRequest(NamedTuple):
    """A request that waits at its home."""

    forward: Forward
    origin: str
    tried: bool
    """The request's scripts have passed a trial, so they may take long."""


class _RollBack(Exception):  # noqa: N818 - no error
    """Raised to take back the writes of an entry that has been recorded."""

    pass


def requested_operations(entry: HomeEntry) -> list[Operation]:
    """Return the operations of the requests in an entry. An entry with `patterns` only moves deadlines."""
    content = decode_content(entry.content)
    return [] if content.patterns else unpack_operations(content.operations)


def _deadlines_between(db: Database, passed: int, far: int) -> list[tuple[int, Name, tuple[bytes, ...]]]:
    """Return the deadlines after `passed` and before `far`, each with its key, and with its field if it has one."""
    found: list[tuple[int, Name, tuple[bytes, ...]]] = [(at, name, ()) for name, at in db.deadlines.items() if at < far]
    for name in db.replica.keyspace.expiring:
        value = db.values.get(name) if name[0] == db.letter else None
        if isinstance(value, Value) and value.expiring:
            found += [(at, name, (field,)) for at, field in value.expiring.islice(0, value.overdue(far))]
    return [each for each in found if each[0] > passed]


class Inbox:
    """What waits for the next entry of one term."""

    def __init__(self) -> None:
        self.requests: deque[WaitingRequest] = deque()
        self.expired: dict[Name, None] = {}


class Staging:
    """Makes the entries of the homes that this site leads, and applies the decided entries of all homes.

    Invariant: outside `_entry`, the keys of a home with several sites show exactly its decided entries.
    """

    def __init__(
        self, core: SiteCore, directory: HomeDirectory, atomic: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._name = core.name
        self._pubsub = core.pubsub
        self._databases = core.databases
        self._writer = core.writer
        self._directory = directory
        self._atomic = atomic
        self.home: str | None = None
        """The home for which an entry is being made, if one is."""
        self.has_memory = True
        """Whether eviction could make room before that entry. Within an entry no ordinary key may be evicted."""
        self.is_eviction_due = False
        """Eviction has last stopped at a key of the exact home, which only an entry can remove."""
        self._clocks = HomeClocks(core.replica)
        self._recent: dict[LogId, RecentWrites] = {}
        self._written_now: set[Name] = set()
        """The keys that the entry which is being made has written so far."""
        self._flushed_now = False

    def measure_clock(self, origin: str, sent_ms: int, their_ms: int) -> None:
        """Take a round trip to the site of that identity, which ends now. See `clocks`."""
        if not self._clocks.knows(origin):
            entries = (staged.entry for terms in self._directory.logs.values() for staged in terms.log.staged.values())
            authors = [decode_content(each.content).origin for each in entries]
            self._clocks.forget_all_but([*self._sites.others(), *authors])
        if self._clocks.measure(origin, sent_ms, their_ms) and self._directory.table:
            self._clocks.save()

    def note_vote(self, vote: Vote, tag: Tag, wall_ms: int) -> None:
        """Take what the vote or entry of another site shows of the clocks. `wall_ms` is its author's time."""
        self._clocks.note_vote(tag, wall_ms)
        if isinstance(vote, HomeEntry):
            self._clocks.note_entry(tag.origin, tag.counter, wall_ms)

    def has_changed(self, name: Name, seen: bytes) -> bool:
        """Return whether a watched key differs from what the client's site has seen: a `KeyVersion`, or a digest."""
        db = self._databases.of(name)
        if (version := load_version(seen)) is None:
            return db.digest(name) != seen
        terms = self._directory.current.get(self.home or "")
        if terms is None or terms.log.id != version.log or self._directory.view != version.view:
            return True
        if db.phase(name) != version.phase:
            return True
        if self._flushed_now or name in self._written_now:
            return True
        return self._recent[version.log].may_have_written(name, version.applied)

    # Making

    def has_foreign_deadlines(self, home: str) -> bool:
        """Return whether some pattern of a home is not yet known to have its deadlines by this site's clock."""
        identity = self._replica.identity
        return any(self._clocks.master_of(pattern) != identity for pattern in self._directory.open_patterns(home))

    def begin(self, terms: HomeTerms) -> None:
        """Send the entry by which this site takes up a home's patterns, which is also the first of its term.

        It follows the highest entry here, whether that is decided or not.
        """
        self._writer.make_way()
        patterns = self._directory.open_patterns(terms.log.id.home)
        if terms.single:
            self._move_deadlines(patterns, None)
            terms.append(self._content(self._replica.mark(), patterns))
            return
        chain = terms.chain(terms.highest)
        with self._entry(terms, chain, patterns):
            self._move_deadlines(patterns, decode_content(chain[-1].content).origin if chain else None)

    def append(
        self, terms: HomeTerms, inbox: Inbox, run: Callable[[WaitingRequest], object], make_room: Callable[[], None]
    ) -> None:
        """Send an entry with as much of an inbox as fits. `make_room` may evict keys, and `run` runs one request."""
        batch = self._replica.batch
        self._writer.make_way()
        with self._entry(terms, [], []):
            mark = self._replica.mark()
            make_room()
            self.require_own(mark)
            full = len(batch) + BATCH_BYTES // 2
            while inbox.expired and len(batch) < full:
                name, _ = inbox.expired.popitem()
                if not self._owns(name):  # the table has changed meanwhile
                    continue
                self._databases.of(name).remove_expired(key_of(name))
                self._databases.of(name).remove_expired_fields(key_of(name), self._replica.now, STEP_ELEMENTS)
            while inbox.requests and len(batch) < full + BATCH_BYTES // 4:
                run(inbox.requests.popleft())

    @contextlib.contextmanager
    def _entry(self, terms: HomeTerms, ancestors: list[HomeEntry], patterns: list[bytes]) -> Iterator[None]:
        """Return a block whose operations are sent as an entry instead of taking effect.

        The block sees the effects of the undecided `ancestors`, which are rolled back with it.
        """
        replica = self._replica
        delayed = self._pubsub.outbox.delayed
        self.home = terms.log.id.home
        waiting = len(delayed)
        try:
            with contextlib.suppress(_RollBack), self._atomic():
                for entry in ancestors:
                    self._write(decode_content(entry.content))
                replica.emit(_RESERVE)
                mark = replica.mark()
                yield
                with contextlib.suppress(TooLargeError):
                    for at in range(waiting, len(delayed)):
                        replica.emit(delayed[at][1])
                content = self._content(mark, patterns)
                raise _RollBack
        finally:
            self.home = None
            self._written_now.clear()
            self._flushed_now = False
        terms.append(content)

    def _content(self, mark: tuple[int, int], patterns: list[bytes]) -> bytes:
        """Return the content of an entry with the operations behind `mark` in the open batch."""
        replica = self._replica
        batch = self._replica.begin()
        timestamp = batch.origin, batch.counter, batch.clock, batch.epoch
        self._clocks.note_entry(batch.origin, batch.counter, replica.now)
        return msgspec.msgpack.encode(EntryContent(*timestamp, replica.now, msgspec.Raw(replica.since(mark)), patterns))

    def require_own(self, mark: tuple[int, int]) -> None:
        """Raise `AbortError` if an entry is being made, and another home's key or an ordinary one was written.

        The home's own keys are noted for `has_changed`.
        """
        if self.home is None:
            return
        advice = ""
        for each in unpack_operations(self._replica.since(mark)):
            if isinstance(each, Put | Write):
                if self._owns(each.name):
                    self._written_now.add(each.name)
                    continue
                other = f"'{shown(key_of(each.name))}'"
                advice = preset_advice(key_of(each.name))
            elif isinstance(each, Flush) and self._owns_all(each.database):
                self._flushed_now = True
                continue
            elif isinstance(each, Flush | Move):
                other = "other keys"
            else:
                continue
            raise AbortError(
                f"CROSSHOME keys of the home {self.home} cannot be written together with {other}: "
                f"write them apart, or give all that home{advice}"
            )

    def _owns(self, name: Name) -> bool:
        """Whether the entry that is being made may write a key, or a library of functions."""
        if database_of(name) == LIBRARIES:
            return self.is_exact
        return database_of(name) < DATABASES and self._directory.of(key_of(name)) == self.home

    def _owns_all(self, database: int) -> bool:
        """Whether the entry that is being made may empty a database."""
        return self.is_exact and (database == LIBRARIES or self._directory.is_one_home)

    @property
    def is_exact(self) -> bool:
        """Whether an entry of the exact home is being made."""
        return self.home is not None and self.home == self._directory.exact_home

    def share_script(self, source: bytes | None) -> bool:
        """Have every site load a script, or with `None` forget all, if `is_exact`. Returns whether they will."""
        if self.is_exact:
            self._replica.emit(ScriptChange(source))
        return self.is_exact

    def _move_deadlines(self, patterns: list[bytes], master: str | None) -> None:
        """Make the time to go of the keys of `patterns` at least what it was by the clock of their last home.

        So a lock does not end early when its home moves. `master` is the author of the last undecided entry, if there
        is one.
        """
        replica = self._replica
        clocks = self._clocks
        nearest: list[tuple[int, Name, int, tuple[bytes, ...]]] = []
        """Deadline, key, the difference of the clocks, and the field if it is that of one."""
        by_origin: dict[str, set[bytes]] = {}
        for pattern in patterns:
            origin = master or clocks.master_of(pattern)
            if origin and origin != replica.identity:
                by_origin.setdefault(origin, set()).add(pattern)
        for origin, own in by_origin.items():
            lead = clocks.lead(origin)
            masters_now = replica.now - lead
            passed = min(masters_now, replica.now)  # to move such a deadline could bring its key back at other sites
            far = masters_now + DRIFT * abs(lead)
            for db in self._databases[:DATABASES] if lead else ():
                for at, name, field in _deadlines_between(db, passed, far):
                    if self._directory.pattern_of(key_of(name)) in own:
                        nearest.append((at, name, lead, field))
        if len(nearest) > MAX_MOVED_DEADLINES:
            logger.warning("of %d deadlines, only the nearest are moved to the clock of %s", len(nearest), self._name)
        replica.begin()
        # this site's clock may hide keys that have not expired
        now = replica.now
        replica.now = 0
        try:
            with contextlib.suppress(TooLargeError):
                for at, name, lead, field in heapq.nsmallest(MAX_MOVED_DEADLINES, nearest):
                    if len(replica.batch) >= replica.value_limit:
                        break
                    db = self._databases.of(name)
                    moved = max(at + lead, 1)
                    if field:
                        db.state(key_of(name), {field[0]: moved})
                    else:
                        db.expire(key_of(name), moved)
        finally:
            replica.now = now

    # Applying

    def apply(
        self, entry: HomeEntry, change_scripts: Callable[[ScriptChange], None]
    ) -> tuple[int, list[ForwardAnswer]]:
        """Apply a decided entry; returns its author's time, and its answers."""
        content = decode_content(entry.content)
        answers = []
        names = []
        flushed = []
        for each in self._write(content):
            if isinstance(each, Put | Write):
                names.append(each.name)
            elif isinstance(each, Flush):
                flushed.append(name_of(each.database, b""))
            elif isinstance(each, ScriptChange):
                change_scripts(each)
            elif isinstance(each, Publish):
                self._pubsub.hear(each, content.origin, content.wall_ms)
            elif isinstance(each, ForwardAnswer):
                answers.append(each)
        if names or flushed:
            self._sites.applied(names, flushed)
        if is_staged(entry.log.home):
            self._recent_writes(entry).record(entry.position, names, flushes=bool(flushed))
        if content.patterns:
            self._clocks.pass_on(content.patterns, content.origin, self._directory.all_patterns())
        return content.wall_ms, answers

    def _recent_writes(self, entry: HomeEntry) -> RecentWrites:
        """Return the record of an entry's log. A new record ends those of logs that have ended."""
        if entry.log not in self._recent:
            self._recent = {log: each for log, each in self._recent.items() if log in self._directory.logs}
            self._recent[entry.log] = RecentWrites(entry.parent)
        return self._recent[entry.log]

    def _write(self, content: EntryContent) -> list[Operation]:
        """Apply the writes of an entry to the key space, and return all its operations."""
        keyspace = self._replica.keyspace
        operations = unpack_operations(content.operations)
        context = context_of(content.origin, content.counter, content.clock, content.epoch, {})
        for each in operations:
            if type(each) is Put:
                keyspace.put(each.name, each.value, each.deadline, context)
            elif type(each) is Write:
                keyspace.write(each, context)
            elif type(each) is Flush:
                keyspace.flush(each, context)
            elif keyspace.tracking and type(each) is ForwardAnswer:
                keyspace.track(each)
        return operations
