"""This module gives the keys of a file, a journal or a running server in one form, as often as they are asked for.

A journal may be closed, or be that of a killed site with its `-wal` and `-tail` files, but must not be in use. It is
read from a copy in the temporary folder, which needs as much memory as the site did.
"""

import contextlib
import mmap
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import IO, Final, NamedTuple, Protocol, TypeAlias

from causalcast import State
from causalcast.store.data.database import Database
from causalcast.store.data.exchange.portable import value_of
from causalcast.store.data.keys.keyspace import LIBRARIES
from causalcast.store.data.operations import NEVER, Place, key_of
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.homes.directory import stored_table
from causalcast.store.engine.places.directory import stored_places
from causalcast.store.engine.places.table import may_overlap
from causalcast.store.errors import StoreError
from causalcast.store.migration.elsewhere import PlacesElsewhere, rules_of
from causalcast.store.migration.report import Report
from causalcast.store.migration.rules import BackupRules, listed, rules_in
from causalcast.store.migration.servers import KEYS_AT_ONCE, SLOTS, Found, RedisServer
from causalcast.store.migration.writes import BYTES_AT_ONCE, now_ms, unexpired
from causalcast.store.patterns import matcher
from causalcast.store.rdb.model import STREAM, STRING, RdbError, RdbKey, RdbLibrary
from causalcast.store.rdb.reading import read_fields, read_file

Batch: TypeAlias = tuple[int, dict[bytes, Found]]
"""The number of a database, and some of its keys with what was found for each."""

RECONNECT_S: Final = 5.0
"""How long a source is tried again. It may close a connection that was idle while another master was copied."""
_ELEMENT_BYTES: Final = 64
"""What an element of a collection counts towards the size of a batch."""


class KeySelection(NamedTuple):
    """The keys that are to be copied: those of `database` that match one of `patterns`. Either may be left open."""

    database: int | None = None
    patterns: Sequence[bytes] = ()

    def has(self, database: int, key: bytes) -> bool:
        """Return whether a key is selected."""
        if self.database is not None and database != self.database:
            return False
        return not self.patterns or any(matcher(pattern)(key) for pattern in self.patterns)

    def may_have(self, place: Place) -> bool:
        """Return whether a key of a place may be selected."""
        return not self.patterns or any(may_overlap(pattern, place.pattern) for pattern in self.patterns)


class KeySource(Protocol):
    """The selected keys of a file, a journal or a server. Methods raise `StoreError`."""

    title: str
    is_live: bool
    """The source is a server, whose keys may change and cannot be checked beforehand."""
    rules: BackupRules | None
    """The homes and places of the store that the keys are from, if they are known."""

    def batches(self) -> Iterator[Batch]:
        """Yield the keys that have not expired."""

    def libraries(self) -> list[RdbLibrary]:
        """Return the libraries of functions, unless patterns select the keys. Call it after `batches` has ended."""


def _batched(entries: Iterable[RdbKey]) -> Iterator[Batch]:
    """Yield keys in batches of one database, each of which ends at `KEYS_AT_ONCE` or beyond `BYTES_AT_ONCE`."""
    for database, group in groupby(entries, lambda entry: entry.database):
        batch: dict[bytes, Found] = {}
        size = 0
        for entry in group:
            batch[entry.key] = entry
            size += _weight(entry)
            if len(batch) == KEYS_AT_ONCE or size > BYTES_AT_ONCE:
                yield database, batch
                batch = {}
                size = 0
        if batch:
            yield database, batch


def _weight(entry: RdbKey) -> int:
    """Return about how many bytes a key adds to a batch."""
    kind = entry.value.kind
    content = entry.value.content
    if kind == STRING:
        return len(content)
    elements = content[1] if kind == STREAM else content or ()
    return _ELEMENT_BYTES * len(elements)


def _is_held(key: bytes, rules: BackupRules | None) -> bool:
    """Whether a key belongs to a copy. A site also has stray keys of the places that it is gaining or giving away."""
    return rules is None or not rules.lacking or rules.pattern_of(key) not in rules.lacking


class RdbFile:
    """An open RDB file, which is only read. It stays the same file if a newer backup takes its name."""

    is_live = False

    def __init__(self, file: IO[bytes], title: str, selection: KeySelection) -> None:
        self.title = title
        self._selection = selection
        self._libraries: list[RdbLibrary] = []
        about = os.fstat(file.fileno())
        if not stat.S_ISREG(about.st_mode):
            raise StoreError(f"{title} is no regular file, and must be read more than once; copy it into one")
        self._data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if about.st_size else b""
        self.fields = read_fields(self._data)
        """The auxiliary fields, by which a file tells of its server."""
        self.rules = rules_in(self.fields, title)

    def entries(self) -> Iterator[RdbKey]:
        """Yield the selected keys, also those that have expired."""
        libraries = []
        try:
            for record in read_file(self._data):
                if isinstance(record, RdbLibrary):
                    libraries.append(record)
                elif self._selection.has(record.database, record.key) and _is_held(record.key, self.rules):
                    yield record
        except RdbError as error:
            raise StoreError(f"{self.title} {error}") from None
        self._libraries = [] if self._selection.patterns else libraries

    def batches(self) -> Iterator[Batch]:
        return living(self.entries())

    def libraries(self) -> list[RdbLibrary]:
        return self._libraries


def living(entries: Iterable[RdbKey]) -> Iterator[Batch]:
    """Yield, in batches, what has not expired of these keys."""
    return _batched(filter(None, (unexpired(entry, now_ms()) for entry in entries)))


class JournalRows:
    """The keys in the rows of a site's journal. They take as much memory as at the site."""

    is_live = False

    def __init__(self, state: State, identity: str, title: str, selection: KeySelection) -> None:
        self.title = title
        self._selection = selection
        if not state:
            raise StoreError(f"{title} is the journal of no store")
        replica = SiteReplica("", state, 0, "")
        table = stored_table(state)
        homes = table.homes if table else []
        covers_tags = table is not None and table.covers_tags
        places = stored_places(state)
        self.rules: BackupRules | None = BackupRules.at_site(
            identity, replica.store_id, homes, places, covers_tags=covers_tags
        )
        self._databases = [Database(replica, number, lambda *_: None) for number in range(LIBRARIES + 1)]

    def batches(self) -> Iterator[Batch]:
        entries = (entry for db in self._databases[:LIBRARIES] for entry in self._entries(db, self._selection))
        return living(entry for entry in entries if _is_held(entry.key, self.rules))

    def libraries(self) -> list[RdbLibrary]:
        entries = () if self._selection.patterns else self._entries(self._databases[LIBRARIES], KeySelection())
        return [RdbLibrary(entry.value.content) for entry in entries]

    @staticmethod
    def _entries(db: Database, selection: KeySelection) -> Iterator[RdbKey]:
        for key in map(key_of, list(db.values)):
            if selection.has(db.number, key) and (value := value_of(db, key)):
                deadline = db.deadline(key)
                yield RdbKey(db.number, key, value, None if deadline == NEVER else deadline)


class Combined:
    """The backups of several sites of one store as one. Raises `StoreError` if they do not belong together.

    The first gives the tables, the functions and the keys without a place. Each place comes from the first that has it.
    """

    is_live = False

    def __init__(self, sources: Sequence[KeySource]) -> None:
        first = sources[0]
        self._first = first
        self.title = " and ".join(source.title for source in sources)
        self._additions: list[tuple[KeySource, set[bytes]]] = []
        """The sources after the first, each with the patterns whose keys it gives."""
        rules = _rules_to_combine(first)
        for source in sources[1:]:
            other = _rules_to_combine(source)
            if other.store_id != rules.store_id:
                raise StoreError(f"{first.title} and {source.title} are of different stores: restore one, and import")
            if list(other.table.by_pattern) != list(rules.table.by_pattern):
                raise StoreError(
                    f"{first.title} and {source.title} have different patterns of places: take backups of one time, "
                    "or restore the first with --partial and import the other"
                )
            patterns = set(rules.lacking).difference(other.lacking)
            self._additions.append((source, patterns))
            rules = rules.having(patterns)
        self.rules: BackupRules | None = rules
        self._pattern_of = rules.pattern_of

    def batches(self) -> Iterator[Batch]:
        yield from self._first.batches()
        for source, patterns in self._additions:
            for database, batch in source.batches() if patterns else ():
                if added := {key: found for key, found in batch.items() if self._pattern_of(key) in patterns}:
                    yield database, added

    def libraries(self) -> list[RdbLibrary]:
        return self._first.libraries()


def _rules_to_combine(source: KeySource) -> BackupRules:
    """Return the rules of a source. Raises `StoreError` if it has no table of places."""
    if source.rules is None or not source.rules.places:
        raise StoreError(
            f"{source.title} has no table of places, so it cannot be combined with another file: restore one, and "
            "import the others"
        )
    return source.rules


def report_lacking(source: KeySource, selection: KeySelection, report: Report) -> None:
    """Report the selected places whose keys a source has not given. Call it after `batches` has ended."""
    for place in filter(selection.may_have, source.rules.lacking_places() if source.rules else ()):
        report.record_lacking(f"the keys of {listed([place])}", "copy or back up a site that holds them too")


class Running:
    """A running server, or all masters of the cluster that it belongs to. Close it after use."""

    is_live = True

    def __init__(self, url: str, selection: KeySelection, report: Report) -> None:
        self._report = report
        with contextlib.ExitStack() as undo:
            first = RedisServer(url)
            self._first = first
            undo.callback(first.close)
            self.title = first.title
            self._layout = first.layout()
            self.selection = selection if first.database is None else selection._replace(database=first.database)
            self.rules = rules_of(first, report)
            self._elsewhere = PlacesElsewhere(first, self.rules, report) if self.rules else None
            self.servers = [first] if self._layout is None else []
            for address, slots in (self._layout or {}).items():
                server = RedisServer(url, address)
                self.servers.append(server)
                undo.callback(server.close)
                server.slots = slots
            for server in (first, *self.servers):
                server.retry_s = RECONNECT_S
            self.close = undo.pop_all().close
        if self._layout is not None and (unserved := SLOTS - sum(map(len, self._layout.values()))):
            report.record(f"the cluster of {self.title}", f"has no master for {unserved:,} slots")

    def sizes(self, server: RedisServer) -> dict[int, int]:
        """Return the number of keys in each selected database of a server."""
        return {db: keys for db, keys in server.sizes().items() if self.selection.database in {None, db}}

    def keys(self, server: RedisServer, *, at_rest: bool = True) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the selected keys of a server, in batches of one database.

        If the server is meant to be `at_rest`, a scan that gives fewer keys than the server counts is reported.
        """
        for database in self.sizes(server):
            counted = server.lasting_keys(database)
            scanned = 0
            for keys in server.scan(database):
                scanned += len(keys)
                if selected := [key for key in keys if self.selection.has(database, key)]:
                    yield database, selected
            if at_rest and scanned < min(counted, server.lasting_keys(database)):
                problem = f"counts at least {counted:,} keys, and SCAN has given {scanned:,}"
                self._report.record(f"database {database} of {server.title}", problem)

    def batches(self) -> Iterator[Batch]:
        for server in self.servers:
            for database, keys in self.keys(server):
                yield database, dict(zip(keys, server.read(database, keys), strict=True))
        if self._elsewhere is not None:
            yield from self._elsewhere.batches(self.selection)
            self.rules = self._elsewhere.rules

    def libraries(self) -> list[RdbLibrary]:
        try:
            servers = () if self.selection.patterns else self.servers
            return list(dict.fromkeys(library for server in servers for library in server.libraries()))
        except PermissionError as error:
            self._report.record(f"the functions of {self.title}", f"cannot be read: {error}")
            return []

    def check_layout(self) -> None:
        """Report a cluster whose slots have moved, since keys on their way may have been missed."""
        if self._layout is not None and self._first.layout() != self._layout:
            self._report.record(f"the slots of {self.title}", "have moved during the copy; copy again")
