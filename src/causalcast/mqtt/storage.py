"""The SQLite file beside the journal that keeps a broker's persistent sessions and retained messages.

A *save* writes what has changed up to one instant, in one transaction. The broadcasts after that instant are in the
group's journal, which hands them over again after a crash. So a message that its subscribers acknowledge within a
second is never written here.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, count
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from causalcast import CausalcastError
from causalcast.mqtt.messages import MqttPublication, encode
from causalcast.mqtt.packets import WillRequest
from causalcast.mqtt.sessions import FINISHED, MqttDelivery, MqttSession, SharedMessage

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from causalcast.mqtt.broker import MqttBroker

FORMAT: Final = 1
_TABLES: Final = f"""
    BEGIN;
    CREATE TABLE node (one INTEGER PRIMARY KEY, state BLOB);
    CREATE TABLE sessions (session INTEGER PRIMARY KEY, state BLOB);
    CREATE TABLE messages (message INTEGER PRIMARY KEY, publication BLOB);
    CREATE TABLE deliveries (session, position, message, qos, retain, stage, PRIMARY KEY (session, position))
        WITHOUT ROWID;
    CREATE TABLE retained (topic BLOB UNIQUE, publication BLOB);
    PRAGMA user_version = {FORMAT};
    COMMIT;
"""
"""The order of `retained` is that of its row ids."""

Statement: TypeAlias = tuple[str, tuple[object, ...]]

_decode_publication: Final = msgspec.msgpack.Decoder(MqttPublication).decode


class MqttStorageError(CausalcastError):
    """The file of a broker's sessions cannot be read or written."""


class SavedNode(msgspec.Struct):
    """Which node has written the file, and how far it was."""

    group: str = ""
    identity: str = ""
    counters: dict[str, int] = {}
    """By origin, the counter of the last broadcast whose effects are saved."""
    lacks_retained: bool = True


class SavedSession(msgspec.Struct, array_like=True):
    """The attributes of an `MqttSession` that are saved, without its deliveries."""

    name: str
    expiry_s: int
    left_at: float | None
    will: WillRequest | None
    subscriptions: dict[bytes, int]
    received: set[int]
    position: int


def file_beside(journal: Path) -> Path:
    """Return the path of the broker's file for a node with this journal."""
    return journal.parent / f"{journal.name}.mqtt"


class MqttStorage:
    """An open file. The lock on the journal keeps other processes from it."""

    def __init__(self, path: Path | None, broker: MqttBroker) -> None:
        """Open or create the file, and put what it has into the empty `broker`. Raises `MqttStorageError`.

        Without a `path` nothing is kept.
        """
        self.node = SavedNode()
        self._path = path
        self._broker = broker
        self._rows = count(1)
        """Makes the keys of sessions and messages."""
        self._unwritten: list[Statement] = []
        self._database: sqlite3.Connection | None = None
        self._thread = ThreadPoolExecutor(1, "causalcast mqtt")
        if path is None:
            return
        try:
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
            self._database = sqlite3.connect(path, check_same_thread=False)
            self._load(self._database)
        except (OSError, sqlite3.Error, ValueError, LookupError, TypeError) as error:
            self._close()
            advice = "repair its disk, or move it away to begin without sessions"
            raise MqttStorageError(f"{path} cannot be opened: {error}; {advice}") from error

    def _load(self, database: sqlite3.Connection) -> None:
        [(version,)] = database.execute("PRAGMA user_version")
        if version > FORMAT:
            self._close()
            raise MqttStorageError(f"{self._path} has the format {version}, above {FORMAT}: upgrade causalcast")
        database.executescript(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; "
            "PRAGMA fullfsync = ON; PRAGMA journal_size_limit = 4194304;"
        )
        if not version:
            database.executescript(_TABLES)
        with database:
            database.execute("DELETE FROM messages WHERE message NOT IN (SELECT message FROM deliveries)")
        broker = self._broker
        for (state,) in database.execute("SELECT state FROM node"):
            self.node = msgspec.msgpack.decode(state, type=SavedNode)
        broker.copier.lacks = self.node.lacks_retained
        for (data,) in database.execute("SELECT publication FROM retained ORDER BY rowid"):
            broker.retained.put(_decode_publication(data))
        broker.retained.changed.clear()
        sessions = {row: self._session(row, state) for row, state in database.execute("SELECT * FROM sessions")}
        messages = {}
        for row, data in database.execute("SELECT * FROM messages"):
            publication = _decode_publication(data)
            messages[row] = SharedMessage(publication, publication.memory, row=row)
        for row, position, message, qos, retain, stage in database.execute("SELECT * FROM deliveries ORDER BY 1, 2"):
            sessions[row].append(MqttDelivery(messages[message], qos, bool(retain), position, stage))
        self._rows = count(max(chain(sessions, messages), default=0) + 1)

    def _session(self, row: int, state: bytes) -> MqttSession:
        saved = msgspec.msgpack.decode(state, type=SavedSession)
        session = MqttSession(saved.name, self._broker.ledger)
        for name in saved.__struct_fields__:
            if name != "subscriptions":
                setattr(session, name, getattr(saved, name))
        session.row = row
        session.saved_to = saved.position
        self._broker.sessions[saved.name] = session
        for pattern, options in saved.subscriptions.items():
            self._broker.add_subscription(session, pattern, options)
        return session

    def collect(self) -> None:
        """Note all changes up to this instant, for the next `write`."""
        ledger = self._broker.ledger
        retained = self._broker.retained
        if self._database is not None:
            self._unwritten += self._changes()
        ledger.changed.clear()
        ledger.freed_rows.clear()
        ledger.is_urgent = False
        retained.changed.clear()

    def _changes(self) -> Iterator[Statement]:
        broker = self._broker
        self.node.lacks_retained = broker.copier.lacks
        yield "REPLACE INTO node VALUES (1, ?)", (encode(self.node),)
        for session in broker.ledger.changed:
            if session.expiry_s:
                yield from self._changes_of(session)
            elif session.row:
                yield "DELETE FROM sessions WHERE session = ?", (session.row,)
                yield "DELETE FROM deliveries WHERE session = ?", (session.row,)
                session.row = 0
                session.saved_to = 0
            session.advanced.clear()
        for row in broker.ledger.freed_rows:
            yield "DELETE FROM messages WHERE message = ?", (row,)
        for topic in broker.retained.changed:
            if (publication := broker.retained.by_topic.get(topic)) is None:
                yield "DELETE FROM retained WHERE topic = ?", (topic,)
            else:
                yield "REPLACE INTO retained VALUES (?, ?)", (topic, encode(publication))

    def _changes_of(self, session: MqttSession) -> Iterator[Statement]:
        session.row = session.row or next(self._rows)
        saved = SavedSession(*(getattr(session, name) for name in SavedSession.__struct_fields__))
        yield "REPLACE INTO sessions VALUES (?, ?)", (session.row, encode(saved))
        for delivery in session.advanced:
            key = (session.row, delivery.position)
            if delivery.stage == FINISHED:
                yield "DELETE FROM deliveries WHERE session = ? AND position = ?", key
            else:
                yield "UPDATE deliveries SET stage = ? WHERE session = ? AND position = ?", (delivery.stage, *key)
        for delivery in chain(reversed(session.queue), reversed(session.flying.values())):
            if not delivery.qos:
                continue
            if delivery.position <= session.saved_to:
                break
            message = delivery.message
            if not message.row:
                message.row = next(self._rows)
                yield "INSERT INTO messages VALUES (?, ?)", (message.row, encode(message.publication))
            values = (session.row, delivery.position, message.row, delivery.qos, delivery.retain, delivery.stage)
            yield "INSERT INTO deliveries VALUES (?, ?, ?, ?, ?, ?)", values
        session.saved_to = session.position

    async def write(self) -> None:
        """Bring all that was collected to the disk. Raises `MqttStorageError`; the next call then tries again."""
        if self._unwritten:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._write, self._unwritten)
            self._unwritten = []

    def _write(self, statements: list[Statement]) -> None:
        assert self._database is not None
        try:
            with self._database:
                for statement in statements:
                    self._database.execute(*statement)
        except sqlite3.Error as error:
            raise MqttStorageError(f"{self._path} cannot be written: {error}; check its disk") from error

    def close(self) -> None:
        """Close the file once a write that is under way has ended. This does not wait for that."""
        self._thread.submit(self._close)
        self._thread.shutdown(wait=False)

    def _close(self) -> None:
        if self._database is not None:
            with contextlib.suppress(sqlite3.Error):
                self._database.close()
