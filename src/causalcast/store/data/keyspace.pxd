cimport cython

from causalcast.store.data cimport packed, rows
from causalcast.store.data.counters cimport Counter, counter_for
from causalcast.store.data.packed cimport Packer
from causalcast.store.primitives cimport u64, with_digits

cdef u64 NEVER
cdef Py_ssize_t SHARDS
cdef long long HORIZON_LAG, _STRING_OVERHEAD, _COUNTER_OVERHEAD
cdef str _STRING

cdef bint _is_shown(bytes row) except -1
cdef bint _has_seen(context, bytes row) except -1

@cython.final
cdef class Keyspace:
    cdef dict __dict__
    cdef public dict values, deadlines, keys, counters, emptied
    cdef public set unsettled, interest
    cdef public list timers, touched, undo
    cdef public long long size
    cdef public bint short_forms
    cdef bint _recording
    cdef public object storage, conflicts, large
    cdef dict _shards, _written
    cdef Packer _packer
    cdef bytes _header, _header_stamp
    cdef u64 _header_deadline
    cdef Py_ssize_t _timer_limit
    @cython.locals(shards=list)
    cpdef dict shard(self, str name)
    @cython.locals(name=str, old=object, value=bytes, deadline=u64, shard=dict)
    cpdef put(self, put, context)
    @cython.locals(name=str)
    cpdef write(self, write, context)
    @cython.locals(kind=str, ends=bint, shard=dict, old=bytes, base=bytes, row=bytes, counter=Counter)
    cdef bint _write_short(self, str name, write, context) except -1
    cdef bytes _created(self, write, context)
    @cython.locals(lease=bytes, stamp=bytes)
    cdef bytes _edited(self, bytes old, str kind, write, context)
    @cython.locals(row=bytes, created=bint, fits=bint)
    cdef bint _write_counter(self, Counter counter, write, dict shard, bytes old, context) except -1
    cdef _write_row(self, str name, dict shard, bytes old, bytes row, bint noticed)
    @cython.locals(had=u64, at=u64)
    cdef _place(self, str name, dict shard, bytes old, bytes row)
    @cython.locals(counter=Counter)
    cpdef settle(self, str name, long long horizon)
    cpdef bytes lease(self, str name)
    cpdef find(self, str name)
    cdef _keep_counter(self, Counter counter)
    @cython.locals(counter=Counter)
    cdef _forget_counter(self, str name)
    @cython.locals(deadlines=dict)
    cdef _set_deadline(self, str name, u64 deadline)
