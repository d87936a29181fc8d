cimport cython

from causalcast.store.data.replication.replica cimport SiteReplica

cdef Py_ssize_t SHARDS
cdef long long _TIME_SHIFT, _UNREPORTED, _MAX_COUNT, _NEW_COUNT, _LOG_FACTOR, _DECAY_MS, LRU_RESOLUTION_MS

@cython.locals(minutes="long long", count="long long")
cdef long long _count(long long record, long long now) except? -1

@cython.final
cdef class KeyEviction:
    cdef dict __dict__
    cdef SiteReplica _replica
    cdef public list _records
    cdef public object _unreported
    @cython.locals(records=dict, record="long long", count="long long", now="long long")
    cpdef use_key(self, str name, bint counted)
