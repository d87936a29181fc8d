"""The SQLite file beside the journal that keeps a broker's persistent sessions, wills and retained messages.

A *save* writes what has changed up to one instant, in one transaction. The broadcasts after that instant are in the
group's journal, which hands them over again after a crash. So a message that its subscribers acknowledge within a
second is never written here.
"""

import asyncio
import contextlib
import os
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from causalcast import CausalcastError
from causalcast.mqtt.earlier import upgrade_file
from causalcast.mqtt.messages import MqttPublication, encode
from causalcast.mqtt.packets import SubscriptionOptions
from causalcast.mqtt.records import BrokerRecords, SavedDelivery, SavedNode, SavedSession, SavedWill, UnsentBroadcast

FORMAT: Final = 2
_TABLES: Final = """
    BEGIN;
    CREATE TABLE node (one INTEGER PRIMARY KEY, state BLOB);
    CREATE TABLE sessions (session INTEGER PRIMARY KEY, state BLOB);
    CREATE TABLE messages (message INTEGER PRIMARY KEY, publication BLOB);
    CREATE TABLE deliveries (session, position, message, qos, retain, stage, PRIMARY KEY (session, position))
        WITHOUT ROWID;
    CREATE TABLE retained (topic BLOB UNIQUE, publication BLOB);
    PRAGMA user_version = 1;
    COMMIT;
"""
"""The tables of format 1, with which every file begins. The order of `retained` is that of its row ids."""
_PRAGMAS: Final = "locking_mode = EXCLUSIVE", "synchronous = FULL", "journal_mode = WAL", "fullfsync = ON"

Statement: TypeAlias = tuple[str, tuple[object, ...]]

_decode_publication: Final = msgspec.msgpack.Decoder(MqttPublication).decode


class MqttStorageError(CausalcastError):
    """The file of a broker's sessions cannot be read or written."""


def file_beside(journal: Path) -> Path:
    """Return the path of the broker's file for a node with this journal."""
    return journal.parent / f"{journal.name}.mqtt"


class MqttStorage:
    """An open file. The lock on the journal keeps other processes from it."""

    def __init__(self, path: Path | None, restore: Callable[[BrokerRecords], None]) -> None:
        """Open or create the file, and give its records to `restore`. Raises `MqttStorageError`.

        Without a `path` nothing is kept.
        """
        self._path = path
        self._unwritten: list[Statement] = []
        self._needs_sync = False
        """Whether `_unwritten` has a save, and not only wills."""
        self._database: sqlite3.Connection | None = None
        self._thread = ThreadPoolExecutor(1, "causalcast mqtt")
        if path is None:
            return
        try:
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
            self._database = sqlite3.connect(path, check_same_thread=False)
            self._prepare(self._database)
            restore(_read(self._database))
        except (OSError, sqlite3.Error, ValueError, LookupError, TypeError) as error:
            self._close()
            advice = "repair its disk, or move it elsewhere to start without sessions"
            raise MqttStorageError(f"{path} cannot be opened: {error}; {advice}") from error

    def _prepare(self, database: sqlite3.Connection) -> None:
        [(version,)] = database.execute("PRAGMA user_version")
        if version > FORMAT:
            self._close()
            raise MqttStorageError(f"{self._path} has the format {version}, above {FORMAT}: upgrade causalcast")
        for setting in (*_PRAGMAS, "journal_size_limit = 4194304"):
            database.execute(f"PRAGMA {setting}").close()
        if not version:
            database.executescript(_TABLES)
        with database:
            database.execute("BEGIN")
            database.execute("DELETE FROM messages WHERE message NOT IN (SELECT message FROM deliveries)")
            if version < FORMAT:
                upgrade_file(database)
            # These need no new format, since 0.11.0 works without them.
            database.execute("CREATE TABLE IF NOT EXISTS wills (will INTEGER PRIMARY KEY, state BLOB)")
            database.execute("CREATE TABLE IF NOT EXISTS unsent (position INTEGER PRIMARY KEY, broadcast BLOB)")

    def add(self, changes: BrokerRecords) -> None:
        """Encode `changes` now, for the next `write`."""
        if self._database is not None:
            self._unwritten += _statements(changes)
            self._needs_sync = True

    def add_wills(self, wills: dict[int, SavedWill | None]) -> None:
        """Encode `wills` for the next `write`. They cause no sync, so until a save only a power failure undoes them."""
        if self._database is not None:
            self._unwritten += (_change("wills", will, will=row) for row, will in wills.items())

    async def write(self) -> None:
        """Bring all that was added to the disk. Raises `MqttStorageError`; the next call then tries again."""
        if self._unwritten:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._write, self._unwritten)
            self._unwritten = []
            self._needs_sync = False

    def _write(self, statements: list[Statement]) -> None:
        assert self._database is not None
        try:
            self._database.execute(f"PRAGMA synchronous = {'FULL' if self._needs_sync else 'NORMAL'}")
            with self._database:
                for statement in statements:
                    self._database.execute(*statement)
        except sqlite3.Error as error:
            raise MqttStorageError(f"{self._path} cannot be written: {error}; check its disk") from error

    def close(self) -> None:
        """Close the file once a write that is under way has ended. This does not wait for that."""
        asyncio.get_running_loop().run_in_executor(self._thread, self._close)
        self._thread.shutdown(wait=False)

    def _close(self) -> None:
        if self._database is not None:
            with contextlib.suppress(sqlite3.Error):
                self._database.close()


def _read(database: sqlite3.Connection) -> BrokerRecords:
    records = BrokerRecords(SavedNode())
    for (state,) in database.execute("SELECT state FROM node"):
        records.node = msgspec.msgpack.decode(state, type=SavedNode)
    for row, state in database.execute("SELECT * FROM sessions"):
        records.sessions[row] = msgspec.msgpack.decode(state, type=SavedSession)
    for row, pattern, options in database.execute("SELECT * FROM subscriptions"):
        records.subscriptions[row, pattern] = msgspec.msgpack.decode(options, type=SubscriptionOptions)
    for row, position, *delivery in database.execute("SELECT * FROM deliveries ORDER BY 1, 2"):
        records.deliveries[row, position] = SavedDelivery(*delivery)
    for row, data in database.execute("SELECT * FROM messages"):
        records.messages[row] = _decode_publication(data)
    for (data,) in database.execute("SELECT publication FROM retained ORDER BY rowid"):
        publication = _decode_publication(data)
        records.retained[publication.topic] = publication
    for row, data in database.execute("SELECT * FROM wills ORDER BY 1"):
        records.wills[row] = msgspec.msgpack.decode(data, type=SavedWill)
    for row, data in database.execute("SELECT * FROM unsent ORDER BY 1"):
        records.unsent[row] = msgspec.msgpack.decode(data, type=UnsentBroadcast)
    return records


def _statements(changes: BrokerRecords) -> Iterator[Statement]:
    yield "REPLACE INTO node VALUES (1, ?)", (encode(changes.node),)
    for row, session in changes.sessions.items():
        yield _change("sessions", session, session=row)
        if session is None:
            yield _change("subscriptions", None, session=row)
            yield _change("deliveries", None, session=row)
    for (row, pattern), options in changes.subscriptions.items():
        yield _change("subscriptions", options, session=row, filter=pattern)
    for key, delivery in changes.deliveries.items():
        if delivery is None:
            yield "DELETE FROM deliveries WHERE session = ? AND position = ?", key
        else:
            yield "REPLACE INTO deliveries VALUES (?, ?, ?, ?, ?, ?, ?)", (*key, *delivery)
    for row, publication in changes.messages.items():
        yield _change("messages", publication, message=row)
    for topic, publication in changes.retained.items():
        yield _change("retained", publication, topic=topic)
    for row, broadcast in changes.unsent.items():
        yield _change("unsent", broadcast, position=row)
    for publication in changes.amended:
        yield "UPDATE retained SET publication = ? WHERE topic = ?", (encode(publication), publication.topic)


def _change(table: str, record: object, **key: object) -> Statement:
    """Return the statement that stores `record` under the columns `key`, or deletes what is there."""
    if record is None:
        return f"DELETE FROM {table} WHERE {' = ? AND '.join(key)} = ?", (*key.values(),)
    return f"REPLACE INTO {table} VALUES ({'?, ' * len(key)}?)", (*key.values(), encode(record))
