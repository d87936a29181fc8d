"""The one module through which the tests of the data types, and of the store's data, reach private names.

A rename then changes this file and no test. Prefer a public call wherever one shows the same.
"""

from causalcast.daemon import control
from causalcast.datatypes.comparing import comparison
from causalcast.datatypes.core import copies
from causalcast.datatypes.crdts import pieces
from causalcast.datatypes.crdts.cell import Cell
from causalcast.datatypes.crdts.sequence import Sequence
from causalcast.datatypes.hosting import termination

self_test_of_copies = copies._understands_this_python.__wrapped__
forget_examined_code = copies._next_use.cache_clear
answer_request = control._answer
STEPS_OF_A_MERGE = (Cell, "_edited"), (Sequence, "_later_sibling")
"""Owner and name of the methods whose calls a test counts, to bound the work of a merge."""


def document_of(replica):
    return replica._document


def host_of(replica):
    return replica._host


def loop_of(cluster):
    return cluster._loop


def inner_of(blocking_handle):
    """Return the asynchronous handle to which a handle of a `SyncReplica` carries its calls."""
    return blocking_handle._inner


def set_timeout(sync_replica, seconds):
    sync_replica._runner._timeout = seconds


def awaits_termination():
    """Return whether some replica that is opening listens for SIGTERM."""
    return bool(termination._waiting)


def clock_of(expiring_map):
    """Return the time by which a map judges its deadlines."""
    return expiring_map._now()


def own_time_of(group_clock):
    """Return a member's time of day by its own clock alone, in seconds."""
    return group_clock._clocks.now_ns() / 1e9


def has_item(sequence, key):
    return sequence._has(key)


def has_map_in_pieces(storage):
    return bool(storage._layers)


def settle_again(document):
    """Have the next `maintain` begin a pass of settling, although the horizon has not moved."""
    document._settled_to = None


def wrap_decoded_layers(monkeypatch, wrap):
    """Pass each layer of a map in pieces through `wrap` when it is decoded."""
    decode = pieces._decode
    monkeypatch.setattr(pieces, "_decode", lambda data: wrap(decode(data)))


def ignore_concurrent_writes_in_claims(monkeypatch):
    """Plant a fault: a comparison then judges claims although the two members have applied different writes."""
    monkeypatch.setattr(comparison._Trail, "untouched", lambda _, names, __: set(names))


def send_keyspace_events_to(database, callback):
    database._notify = callback


def folder_of(cluster, name):
    """The folder of the journal with which a member of a cluster will start next."""
    return cluster._folder_of(cluster._members[name])
