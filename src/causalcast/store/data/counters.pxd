cimport cython

from causalcast.store.data cimport packed, rows
from causalcast.store.data.packed cimport Packer
from causalcast.store.primitives cimport Buffer, compare, number, part, short_integer, with_digits

cdef long long NO_INTEGER, HORIZON_LAG, _HALF, _MAX_COUNT
cdef Py_ssize_t COUNTER_AT, EPOCH_AT, ORIGIN_AT, _MAX_STAMP_BYTES, _FIRST, _TOTAL, _END, _VALUE
cdef str _KIND
cdef bytes _NO_SUM

cpdef bint is_counter(bytes row) except -1
@cython.locals(at=Py_ssize_t)
cpdef bytes digits(bytes row)
@cython.locals(at=Py_ssize_t, found=list)
cpdef list heads(bytes row)
cpdef bytes with_one_head(bytes row)
cpdef bytes settled(bytes row, long long horizon)
@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _sums_at(bytes row) except -1
@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _heads_at(bytes row) except -1

@cython.final
cdef class Adder:
    cdef Packer _packer
    cdef Buffer _work
    cdef public bint concurrent
    @cython.locals(empty=bytes, value=bytes, stamp=bytes)
    cpdef bytes begun(self, bytes row, context)
    @cython.locals(
        value="long long", count="long long", first="long long", total="long long", epoch="long long",
        head_at=Py_ssize_t, birth_at=Py_ssize_t, at=Py_ssize_t, stop=Py_ssize_t, end=Py_ssize_t, text=bytes,
        series=bytes, fresh=bint, fits=bint,
    )
    cpdef bytes added(self, bytes row, long long amount, bytes stamp, context)
