"""This module talks to a Redis, a node of a Redis Cluster, or a site, and reads keys with ordinary commands.

redis-py understands the URL and logs in. The replies are read here, at a fraction of its cost and as they were sent.

A URL may begin with `rediss://` and contain `USER:PASSWORD@`. One that ends in `/N` selects database N, and
`?ssl_certfile=PEM&ssl_keyfile=PEM` gives it a certificate of its own.
"""

import contextlib
import re
import struct
import time
from binascii import crc_hqx
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final, TypeAlias
from urllib.parse import urlsplit

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from causalcast.store.engine.homes.patterns import hash_tag
from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.rdb.model import HASH, LIST, SET, STREAM, STRING, ZSET, RdbError, RdbKey, RdbLibrary, RdbValue
from causalcast.store.rdb.reading import read_payload
from causalcast.store.resp import Arguments, encode

Found: TypeAlias = RdbKey | str | None
"""A key with its value, or a text that says why the key cannot be read, or `None` if there is no such key."""

KEYS_AT_ONCE: Final = 500
FIELDS_AT_ONCE: Final = 1000
SENT_AT_ONCE: Final = 2**20
TIMEOUT_S: Final = 60.0
RETRY_S: Final = 0.5
SLOTS: Final = 16_384
USUAL_DATABASES: Final = 16
"""The number of databases that are asked for their size, whatever INFO lists."""

_READS: Final[dict[str, tuple[bytes, ...]]] = {
    STRING: (b"GET",),
    HASH: (b"HGETALL",),
    SET: (b"SMEMBERS",),
    ZSET: (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    LIST: (b"LRANGE", b"0", b"-1"),
    STREAM: (b"XRANGE", b"-", b"+"),
}


class LinkLostError(StoreError):
    """A server cannot be reached, or its connection has ended."""


def slot_of(key: bytes) -> int:
    """Return the slot of a key in a Redis Cluster."""
    return crc_hqx(hash_tag(key) or key, 0) % SLOTS


def printable(text: bytes) -> str:
    """Return a server's words for a message."""
    return repr(text[:300])[2:-1].replace("\\'", "'")


def as_dict(row: list[Any]) -> dict[bytes, Any]:
    """Return a map that came in RESP2, as a flat list."""
    return dict(zip(row[::2], row[1::2], strict=True))


def connection_to(url: str, address: tuple[str, int] | None, timeout_s: float) -> Any:
    """Return a connection of redis-py that is not open yet. `address` replaces that of the URL. Raises `StoreError`."""
    try:
        parts = urlsplit(url)
        if parts.scheme != "unix" and "@" in parts.path + parts.fragment:
            raise ValueError  # the password has ended the address
        pool = redis.ConnectionPool.from_url(url, protocol=2, socket_timeout=timeout_s, retry=Retry(NoBackoff(), 0))
        if address and parts.scheme == "unix":
            pool.connection_class = redis.Connection
            del pool.connection_kwargs["path"]
        if address:
            pool.connection_kwargs["host"], pool.connection_kwargs["port"] = address
        return pool.make_connection()
    except ValueError, TypeError:  # their texts may quote a part of the password
        raise StoreError(
            "a URL is not like redis://USER:PASSWORD@HOST:PORT/DB; in a password, write / ? # @ as %2F %3F %23 %40"
        ) from None


def title_of(connection: Any) -> str:
    """Return how messages name the server of a connection of redis-py."""
    return str(getattr(connection, "path", "") or f"{connection.host}:{connection.port}")


class RedisServer:
    """One connection to a Redis or a site. Methods raise `StoreError`. `address` replaces the address in the URL."""

    def __init__(self, url: str, address: tuple[str, int] | None = None) -> None:
        self._connection = connection_to(url, address, TIMEOUT_S)
        self.url = url
        self.address = address
        self.title = title_of(self._connection)
        self.database: int | None = redis.ConnectionPool.from_url(url).connection_kwargs.get("db")
        """The database that the URL names, if it names one."""
        self.retry_s = 0.0
        """For so many seconds a request is repeated on a new connection. Set it only where all requests read."""
        self.slots: frozenset[int] | None = None
        """The slots of this server, if it is a node of a cluster."""
        self._has_field_deadlines = True
        self.connect()
        (probe,) = self.run([[b"PEXPIRETIME", b""]])
        self.has_exact_deadlines = not (isinstance(probe, ReplyError) and str(probe).startswith(("ERR", "NOPERM")))
        """The server tells deadlines. Before Redis 7.0, only the time that is left can be asked for."""

    def connect(self) -> None:
        """Make a new connection."""
        self._connection.disconnect()
        try:
            self._connection.connect()
        except redis.RedisError as error:
            is_unknown = re.search(r"self.signed certificate|unable to get local issuer", str(error))
            advice = "; give its private authority by --tls-authority" if is_unknown else ""
            raise LinkLostError(f"{self.title}: {error}{advice}") from None
        self.socket = self._connection._sock
        self.stream = self.socket.makefile("rb")
        self._selected = self.database or 0

    def close(self) -> None:
        """End the connection."""
        self._connection.disconnect()
        self.stream.close()

    def run(self, commands: Sequence[Arguments], database: int | None = None) -> list[Any]:
        """Return the replies, in which a refusal is a `ReplyError`."""
        retry_until = time.monotonic() + self.retry_s
        while True:
            try:
                if database is not None and database != self._selected:
                    (reply,) = self._exchange([[b"SELECT", b"%d" % database]])
                    if isinstance(reply, ReplyError):
                        return [reply] * len(commands)
                    self._selected = database
                return self._exchange(commands)
            except LinkLostError:
                if time.monotonic() >= retry_until:
                    raise
            time.sleep(RETRY_S)
            with contextlib.suppress(LinkLostError):
                self.connect()

    def _exchange(self, commands: Sequence[Arguments]) -> list[Any]:
        try:
            data = memoryview(b"".join(map(encode, commands)))
            # The time-out holds for a whole call, and a site beside a slow one may take minutes for a large key.
            for start in range(0, len(data), SENT_AT_ONCE):
                self.socket.sendall(data[start : start + SENT_AT_ONCE])
            return self._replies(len(commands))
        except (OSError, EOFError) as error:
            raise LinkLostError(f"{self.title}: the connection is lost: {error}") from None
        except ValueError:
            raise StoreError(f"{self.title} does not answer as a Redis does") from None

    def _replies(self, count: int) -> list[Any]:
        """Read so many replies. Nested arrays are read with a stack, so that no reply can exhaust Python's own."""
        readline = self.stream.readline
        read = self.stream.read
        replies: list[Any] = []
        outer: list[tuple[list[Any], int]] = []
        while len(replies) < count or outer:
            if len(replies) == count:
                replies, count = outer.pop()
                continue
            if not (line := readline()).endswith(b"\n"):
                raise EOFError("the server has closed it")
            mark = line[:1]
            text = line[1:-2]
            if mark == b"$" and text != b"-1":
                replies.append(read(int(text)))
                if len(read(2)) < 2:
                    raise EOFError("the server has closed it")
            elif mark == b"*" and text != b"-1":
                outer.append((replies, count))
                replies.append(replies := [])  # the method is that of the outer list
                count = int(text)
            elif mark in b"+-":
                replies.append(text if mark == b"+" else ReplyError(printable(text)))
            elif line != b"\n":  # which a master sends while it prepares its data
                number = int(text)
                replies.append(number if mark == b":" else None)
        return replies

    def ask(self, *words: bytes, database: int | None = None) -> Any:
        """Return the reply to a command that must succeed."""
        (reply,) = self.run([list(words)], database)
        if isinstance(reply, ReplyError):
            raise StoreError(f"{self.title} refuses {words[0].decode()}: {reply}")
        return reply

    def info(self, section: bytes) -> dict[str, str]:
        """Return the fields of a section of INFO."""
        return fields_of(self.ask(b"INFO", section))

    def sizes(self) -> dict[int, int]:
        """Return the number of keys in each database that has some: the larger of what INFO and DBSIZE say.

        A proxy or a provider may hide databases from INFO, and a copy that believed it would pass for a whole one.
        """
        sizes = {database: counts.get("keys", 0) for database, counts in self._keyspace().items()}
        for database in sorted({*sizes, *range(USUAL_DATABASES), self.database or 0}):
            (size,) = self.run([[b"DBSIZE"]], database)
            if isinstance(size, int):
                sizes[database] = max(size, sizes.get(database, 0))
        return {database: size for database, size in sorted(sizes.items()) if size}

    def lasting_keys(self, database: int) -> int:
        """Return how many keys a scan of a database must give. Counts also include keys that have expired."""
        counts = self._keyspace().get(database, {})
        (size,) = self.run([[b"DBSIZE"]], database)
        keys = max(counts.get("keys", 0), size if isinstance(size, int) else 0)
        return keys - counts.get("expires", 0) - counts.get("subexpiry", 0)

    def _keyspace(self) -> dict[int, dict[str, int]]:
        """Return the counts of INFO for each database."""
        lines = {name: text for name, text in self.info(b"keyspace").items() if re.fullmatch(r"db\d+", name)}
        return {
            int(name[2:]): {count: int(value) for count, value in re.findall(r"(\w+)=(\d+)", text)}
            for name, text in lines.items()
        }

    def layout(self) -> dict[tuple[str, int], frozenset[int]] | None:
        """Return the slots of each master of this server's cluster, if it is in one."""
        (about,) = self.run([[b"INFO", b"cluster"]])
        if not isinstance(about, bytes) or fields_of(about).get("cluster_enabled") != "1":
            return None
        slots: dict[tuple[str, int], frozenset[int]] = {}
        for first, last, (host, port, *_), *_ in self.ask(b"CLUSTER", b"SLOTS"):
            address = host.decode() if host else getattr(self._connection, "host", "localhost"), port
            slots[address] = slots.get(address, frozenset()).union(range(first, last + 1))
        return slots

    def scan(self, database: int) -> Iterator[Arguments]:
        """Yield the keys of a database in batches. A key may come twice."""
        cursor = None
        while cursor != b"0":
            cursor, keys = self.ask(b"SCAN", cursor or b"0", b"COUNT", b"%d" % KEYS_AT_ONCE, database=database)
            yield keys

    def libraries(self) -> list[RdbLibrary]:
        """Return the libraries of functions; a server before Redis 7.0 has none."""
        (found,) = self.run([[b"FUNCTION", b"LIST", b"WITHCODE"]])
        if isinstance(found, ReplyError):
            if str(found).startswith("NOPERM"):
                raise PermissionError(str(found))
            return []
        return [RdbLibrary(each[-1]) for each in found]

    def read(self, database: int, keys: Arguments) -> list[Found]:
        """Return keys, each read whole at a moment of its own."""
        kinds = [
            each.decode("latin-1") if isinstance(each, bytes) else each
            for each in self.run([[b"TYPE", key] for key in keys], database)
        ]
        commands = [[b"TIME"]] * (not self.has_exact_deadlines)
        for key, kind in zip(keys, kinds, strict=True):
            if words := _READS.get(kind):
                commands += [words[0], key, *words[1:]], self.deadline_request(key)
                commands += [[b"XINFO", b"STREAM", key]] * (kind == STREAM)
        replies = iter(self.run(commands, database))
        now = 0 if self.has_exact_deadlines else milliseconds(next(replies))
        found: list[Found] = []
        for key, kind in zip(keys, kinds, strict=True):
            if kind in _READS:
                found.append(_entry(database, key, kind, now, *islice(replies, 2 + (kind == STREAM))))
            elif isinstance(kind, ReplyError):
                found.append(str(kind))
            else:
                found.append(None if kind == "none" else RdbKey(database, key, RdbValue(kind, None)))
        self._with_groups(database, found)
        return self._with_field_deadlines(database, found) if self._has_field_deadlines else found

    def deadline_request(self, key: bytes) -> Arguments:
        """Return the command that gives a deadline, or without `has_exact_deadlines` the time until then."""
        return [b"PEXPIRETIME" if self.has_exact_deadlines else b"PTTL", key]

    def _with_groups(self, database: int, found: list[Found]) -> None:
        """Read the streams that have groups again, by DUMP, which gives entries and groups of the same moment."""
        asked = {
            at: each for at, each in enumerate(found) if isinstance(each, RdbKey) and each.value.groups is not None
        }
        dumps = self.run([[b"DUMP", each.key] for each in asked.values()], database) if asked else []
        for (at, entry), dump in zip(asked.items(), dumps, strict=True):
            if not isinstance(dump, bytes):
                found[at] = dump and str(dump)
                continue
            try:
                entry.value = read_payload(dump)
            except RdbError as error:
                found[at] = f"its DUMP {error}"

    def _with_field_deadlines(self, database: int, found: list[Found]) -> list[Found]:
        """Add the deadlines of their fields to the hashes among these keys, if the server knows such deadlines."""
        asked = []
        for at, entry in enumerate(found):
            if isinstance(entry, RdbKey) and entry.value.kind == HASH:
                fields = iter(entry.value.content)
                while some := list(islice(fields, FIELDS_AT_ONCE)):
                    asked.append((at, entry.value, [b"HPEXPIRETIME", entry.key, b"FIELDS", b"%d" % len(some), *some]))
        for (at, value, command), reply in zip(asked, self.run([each[2] for each in asked], database), strict=True):
            if isinstance(reply, list):
                deadlines = {field: end for field, end in zip(command[4:], reply, strict=False) if end > 0}
                if deadlines:
                    value.field_deadlines = value.field_deadlines or {}
                    value.field_deadlines.update(deadlines)
                for field in [field for field, end in zip(command[4:], reply, strict=False) if end == -2]:
                    del value.content[field]  # it has expired since, and would pass for one without a deadline
                if not value.content:
                    found[at] = None
            elif str(reply).startswith("ERR unknown command"):
                self._has_field_deadlines = False
            else:
                found[at] = str(reply)
        return found


def fields_of(info: bytes) -> dict[str, str]:
    """Return the fields of a reply to INFO."""
    return dict(re.findall(r"^(\w+):(.*?)\r?$", info.decode("latin-1"), re.MULTILINE))


def milliseconds(reply: Any) -> int:
    """Return the time in a reply to TIME, or this machine's if that was refused."""
    return int(reply[0]) * 1000 + int(reply[1]) // 1000 if isinstance(reply, list) else time.time_ns() // 10**6


def _id(text: bytes) -> bytes:
    return struct.pack(">QQ", *map(int, text.split(b"-")))


def _entry(database: int, key: bytes, kind: str, now: int, content: Any, deadline: Any, about: Any = None) -> Found:
    """Return a key from the replies to the commands that have read it. `now` turns a time to go into a deadline."""
    is_gone = deadline == -2 or content is None or (content == [] and kind != STREAM)
    if is_gone:
        return None
    for reply in (content, deadline, about):
        if isinstance(reply, ReplyError):
            return str(reply)
    value = RdbValue(kind, content)
    if kind == SET:
        value.content = dict.fromkeys(content, b"")
    elif kind in {HASH, ZSET}:
        value.content = dict(zip(content[::2], map(float if kind == ZSET else bytes, content[1::2]), strict=True))
    elif kind == STREAM:
        facts = dict(zip(about[::2], about[1::2], strict=True))
        value.content = _id(facts[b"last-generated-id"]), [(_id(text), words) for text, words in content]
        value.groups = [] if facts[b"groups"] else None  # for `_with_groups`
        value.producers = facts.get(b"pids-tracked", 0)
    return RdbKey(database, key, value, None if deadline < 0 else now + deadline)
