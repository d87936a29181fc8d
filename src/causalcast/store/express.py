"""A short cut for runs of GET and plain SET, for which dispatch would cost more than the command."""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, Final

from causalcast.store.data.replica import BATCH_BYTES
from causalcast.store.table import COMMANDS

if TYPE_CHECKING:
    from collections import deque

    from causalcast.store.client import Client
    from causalcast.store.data.database import Database
    from causalcast.store.resp import Arguments

MAX_RUN_BYTES: Final = 64 * 1024
"""Of one run's replies, and of a key or value that is set here, so that it always fits the batch."""
_GET: Final = frozenset((b"GET", b"get"))
_SET: Final = frozenset((b"SET", b"set"))
NAMES: Final = _GET | _SET


def run(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    """Answer requests from the front as `Engine.execute` would, while none is special; returns how many."""
    engine, db = client.engine, client.db
    ordinary = engine.unobserved and client.authenticated and client.user.unrestricted and client.queued is None
    if not ordinary or client.subscribed or client.muted or engine.statistics.monitors:
        return 0
    before, began = len(requests), perf_counter()
    if requests[0][0] in _GET:
        entry = COMMANDS[b"get"]
        _gets(db, requests, output)
    elif db.replica.context is not None or engine.sites.has_room():
        entry, client.wrote = COMMANDS[b"set"], True
        _sets(db, requests)
        output += b"+OK\r\n" * (before - len(requests))
    if count := before - len(requests):
        client.last, usage = entry, engine.statistics.commands[entry]
        usage.calls += count
        usage.seconds += perf_counter() - began
    return count


def _gets(db: Database, requests: deque[Arguments], output: bytearray) -> None:
    letter, values, limit = db.letter, db.values, len(output) + MAX_RUN_BYTES
    while requests and len(args := requests[0]) == 2 and args[0] in _GET and len(output) < limit:
        name = letter + args[1].decode("latin-1")
        row = values.get(name)
        if type(row) is not bytes or (row[1] and db.deadlines[name] < db.replica.now):
            return
        output += b"$%d\r\n%b\r\n" % (len(row) - row[0], row[row[0] :])
        requests.popleft()


def _sets(db: Database, requests: deque[Arguments]) -> None:
    batch, put = db.replica.batch, db.put
    while requests and len(args := requests[0]) == 3 and args[0] in _SET and len(batch) <= BATCH_BYTES:
        if len(args[1]) + len(args[2]) > MAX_RUN_BYTES:
            return
        put(args[1], args[2])
        requests.popleft()
