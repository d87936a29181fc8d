cimport cython

from causalcast.store.data.database cimport Database
from causalcast.store.data.replication.replica cimport Atomic, SiteReplica
from causalcast.store.engine.client cimport Client
from causalcast.store.engine.keys.eviction cimport KeyEviction
from causalcast.store.engine.statistics cimport Statistics, Usage
from causalcast.store.engine.writer cimport SiteWriter
from causalcast.store.primitives cimport clock
from causalcast.store.table cimport Command, find

cdef long long _ARGUMENT_OVERHEAD

@cython.final
cdef class Engine:
    cdef dict __dict__
    cdef public SiteReplica replica
    cdef public Statistics statistics
    cdef public KeyEviction eviction
    cdef public SiteWriter writer
    cdef public object sites, config, pubsub, homes, places, trials, scripts, waiting, _resting
    cdef public double ended
    cdef dict _simple
    cdef object _word, _outbox
    cdef list _due
    cdef Command _entry
    cdef public double paused_until
    cdef double _slow
    cdef long long _room, _query_limit
    cdef public bint tracks
    cdef bint _guarded, _notes_use, _counts_use
    @cython.locals(entry=Command)
    cpdef Command command(self, list args)
    cdef bint _is_clear(self) except -1
    cpdef str refusal(self)
    cpdef require_writable(self, Command entry=*)
    @cython.locals(queued=list, step=list, entry=Command, block=_Atomic, replies=list)
    cpdef run_transaction(self, Client client)
    cpdef end_transaction(self, Client client)
    @cython.locals(entry=Command, lacks_room=bint, is_unusual=bint, has_only_read=bint)
    cpdef execute(self, Client client, list args)
    cpdef require_memory(self)
    cpdef authorize(self, Client client, Command entry, list args)
    @cython.locals(usage=Usage, began=double, took=double)
    cpdef call(self, Client client, Command entry, list args)
    @cython.locals(db=Database)
    cdef _look_up(self, Client client, Command entry, bytes key)
    @cython.locals(argument=bytes, steps=list)
    cdef _screen(self, Client client, Command entry, list args)
    cdef bint _must_wait(self, Command entry) except -1
    cdef _admit(self, Command entry)

@cython.final
cdef class _Atomic:
    cdef Engine _engine
    cdef Atomic _writes
    cdef bint _stretches
    cdef Py_ssize_t _touched, _due, _delayed
    @cython.locals(engine=Engine)
    cpdef enter(self)
    @cython.locals(engine=Engine)
    cpdef leave(self, bint failed)
