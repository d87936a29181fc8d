"""A short cut for runs of GET and plain SET, for which dispatch would cost more than the command."""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, Final

from causalcast.store.data.replica import BATCH_BYTES
from causalcast.store.resp import encode
from causalcast.store.table import COMMANDS

if TYPE_CHECKING:
    from collections import deque

    from causalcast.store.client import Client
    from causalcast.store.resp import Arguments

MAX_RUN_BYTES: Final = 64 * 1024
"""Of one run's replies, and of a key or value that is set here, so that it always fits the batch."""
_GET: Final = frozenset((b"GET", b"get"))
_SET: Final = frozenset((b"SET", b"set"))


def _is_ordinary(client: Client) -> bool:
    special = client.subscribed or client.muted or client.queued is not None or client.engine.statistics.monitors
    return not special and client.authenticated and client.user.unrestricted


def _count(client: Client, name: bytes, count: int, began: float) -> int:
    entry = client.last = COMMANDS[name]
    usage = client.engine.statistics.commands[entry]
    usage.calls += count
    usage.seconds += perf_counter() - began
    return count


def _gets(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    if not (client.engine.plain_reads and _is_ordinary(client)):
        return 0
    db, count, began = client.db, 0, perf_counter()
    letter, values, limit = db.letter, db.values, len(output) + MAX_RUN_BYTES
    while requests and len(args := requests[0]) == 2 and args[0] in _GET and len(output) < limit:
        name = letter + args[1].decode("latin-1")
        row = values.get(name)
        if type(row) is bytes and not (row[1] and db.deadlines[name] < db.replica.now):
            value = row[row[0] :]
            output += b"$%d\r\n%b\r\n" % (len(value), value)
        elif row is None:
            output += encode(None, client.resp3)
        else:
            break
        requests.popleft()
        count += 1
    return _count(client, b"get", count, began)


def _sets(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    engine = client.engine
    if not (engine.plain_writes and _is_ordinary(client) and (engine.replica.context or engine.sites.has_room())):
        return 0
    batch, put, count, began = engine.replica.batch, client.db.put, 0, perf_counter()
    client.wrote = True
    while requests and len(args := requests[0]) == 3 and args[0] in _SET and len(batch) <= BATCH_BYTES:
        if len(args[1]) + len(args[2]) > MAX_RUN_BYTES:
            break
        put(args[1], args[2])
        requests.popleft()
        count += 1
    output += b"+OK\r\n" * count
    return _count(client, b"set", count, began)


RUNS: Final = dict.fromkeys(_GET, _gets) | dict.fromkeys(_SET, _sets)
"""Each answers requests from the front as `Engine.execute` would, while none is special, and returns how many."""
