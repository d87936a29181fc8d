"""This module is a short cut for spans of consecutive GETs, plain SETs or INCRs in a pipeline.

Only plain Python takes it. There, the engine's dispatch costs more than these commands: an uncompiled GET takes twice
as long without the short cut. Each function answers exactly as `Engine.execute` would, and stops at the first request
that is special in any way.
"""

from collections import deque
from time import perf_counter
from typing import Final

from causalcast.store.data.forms import counters
from causalcast.store.data.keys.shards import SHARDS
from causalcast.store.data.operations import NEVER, Put
from causalcast.store.data.replication.replica import BATCH_BYTES
from causalcast.store.data.row_header import HAS_DEADLINE, IS_COMPACT, VALUE_AT
from causalcast.store.data.types.values import WHOLE, String
from causalcast.store.engine.client import Client
from causalcast.store.primitives import COMPILED, NO_INTEGER, short_integer
from causalcast.store.resp import Arguments, encode
from causalcast.store.table import COMMANDS

MAX_SPAN_BYTES: Final = 64 * 1024
"""The most bytes of one span's replies, or of its keys and values, so that they always fit the batch."""
_SHORT_BYTES: Final = 1024
_HEADS: Final = [b"$%d\r\n" % size for size in range(_SHORT_BYTES)]
_GET: Final = frozenset((b"GET", b"get"))
_SET: Final = frozenset((b"SET", b"set"))
_INCR: Final = {b"INCR": 2, b"incr": 2, b"INCRBY": 3, b"incrby": 3}
"""The number of words in a request, by the name of the command."""


def _is_ordinary(client: Client) -> bool:
    """Whether nothing about a client needs a check for each command."""
    special = client.subscribed or client.muted or client.queued is not None or client.engine.statistics.monitors
    return not special and client.authenticated and client.user.unrestricted


def _room_for_writes(client: Client) -> int:
    """Return how many bytes a span of writes may add to the batch; 0 if the short cut must not be taken."""
    engine = client.engine
    replica = client.engine.replica
    allowed = engine.plain_writes and _is_ordinary(client) and (replica.context or engine.sites.has_room())
    return MAX_SPAN_BYTES if allowed and len(replica.batch) <= BATCH_BYTES else 0


def _finish(client: Client, requests: deque[Arguments], name: bytes, count: int, began: float) -> int:
    """Take `count` answered requests from the front, count them for INFO, and return `count`."""
    if count == len(requests):
        requests.clear()
    else:
        for _ in range(count):
            requests.popleft()
    entry = COMMANDS[name]
    client.last = entry
    usage = client.engine.statistics.commands[entry]
    usage.calls += count
    usage.seconds += perf_counter() - began
    return count


def _gets(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    """Answer the GETs at the front of the pipeline whose keys are missing, or are compact strings that have not
    expired.
    """
    if not (client.engine.plain_reads and _is_ordinary(client)):
        return 0
    db = client.db
    count = 0
    began = perf_counter()
    statistics = client.engine.statistics
    letter = db.letter
    shards = db.values.dicts
    room = MAX_SPAN_BYTES
    try:
        for word, key in requests:
            if word not in _GET or room < 0:
                break
            name = letter + (key.decode() if key.isascii() else key.decode("latin-1"))
            row = shards[hash(name) % SHARDS].get(name)
            if type(row) is bytes and row[IS_COMPACT]:
                if row[HAS_DEADLINE] and db.deadlines[name] < db.replica.now:
                    break
                value = row[row[VALUE_AT] :]
                room -= (size := len(value))
                output += _HEADS[size] if size < _SHORT_BYTES else b"$%d\r\n" % size
                output += value
                output += b"\r\n"
            elif row is None:
                statistics.misses += 1
                output += encode(None, client.resp3)
            else:
                break
            count += 1
    except ValueError:
        pass  # a request of another length
    statistics.lookups += count
    return _finish(client, requests, b"get", count, began)


def _sets(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    """Answer the SETs without options at the front of the pipeline whose keys have no unsettled metadata."""
    if not (room := _room_for_writes(client)):
        return 0
    letter = client.db.letter
    replica = client.db.replica
    began = perf_counter()
    puts = []
    keys = replica.keyspace.keys
    unsettled = replica.keyspace.unsettled
    for args in requests:
        if len(args) != 3 or args[0] not in _SET:
            break
        name = letter + args[1].decode("latin-1")
        room -= len(name) + len(args[2])
        if room < 0 or name in keys or name in unsettled:
            break
        puts.append(Put(name, args[2]))
    if puts:
        client.wrote = True
        replica.put_all(puts)
        output += b"+OK\r\n" * len(puts)
    return _finish(client, requests, b"set", len(puts), began)


def _increments(client: Client, requests: deque[Arguments], output: bytearray) -> int:
    """Answer the INCRs or INCRBYs at the front of the pipeline whose keys are missing, or are plain counters."""
    if not (room := _room_for_writes(client)):
        return 0
    db = client.db
    word = requests[0][0]
    count = 0
    began = perf_counter()
    replica = db.replica
    keyspace = db.replica.keyspace
    length = _INCR[word]
    letter = db.letter
    shards = db.values.dicts
    batch = replica.batch
    keys = keyspace.keys
    end = len(batch) + room
    kind = String.kind
    for args in requests:
        if len(args) != length or args[0] != word:
            break
        amount = short_integer(args[2]) if length == 3 else 1
        name = letter + args[1].decode("latin-1")
        if amount == NO_INTEGER or name in keys or len(batch) + len(name) > end:
            break
        row = shards[hash(name) % SHARDS].get(name)
        lease = b""
        at = None
        if not isinstance(row, bytes):
            value = 0
            at = NEVER
        elif (value := counters.value_of(row)) == NO_INTEGER:
            break
        elif row[HAS_DEADLINE]:
            if db.deadlines[name] < replica.now:
                break
            lease = keyspace.lease(name)
        replica.edit(name, kind, None, (WHOLE, amount), lease, at)
        output += b":%d\r\n" % (value + amount)
        client.wrote = True
        count += 1
    return _finish(client, requests, word.lower(), count, began)


_SHORT_CUTS: Final = dict.fromkeys(_GET, _gets) | dict.fromkeys(_SET, _sets) | dict.fromkeys(_INCR, _increments)
SHORT_CUTS: Final = {} if COMPILED else _SHORT_CUTS
"""By a command's name, a function that answers requests from the front of the pipeline and returns how many."""
