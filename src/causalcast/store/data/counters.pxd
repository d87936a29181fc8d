cimport cython

from causalcast.store.data cimport rows
from causalcast.store.primitives cimport joined, number, part, short_integer, u64

cdef u64 NEVER
cdef long long NO_INTEGER, HORIZON_LAG, _HALF

@cython.final
@cython.no_gc
cdef class Counter:
    cdef public str name
    cdef public object value
    cdef public bytes lease, stated, series, last, head, header
    cdef public u64 deadline
    cdef public long long count, total, first, epoch, latest
    cdef public tuple earlier, concurrent, names
    @cython.locals(twin=Counter)
    cpdef Counter copy(self)
    cpdef bint takes(self, long long amount) except -1
    @cython.locals(stamp=bytes, series=bytes, label=bytes)
    cpdef add(self, long long amount, context)
    cpdef bint is_seen(self, context) except -1
    cpdef expire(self, u64 deadline, context)
    @cython.locals(kept=tuple, each=tuple, epoch="long long")
    cdef _turn_to(self, context, bytes series)

@cython.locals(value="long long")
cpdef Counter counter_for(str name, bytes lease, at, bytes row, context)
