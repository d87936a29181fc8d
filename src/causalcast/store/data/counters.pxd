cimport cython

from causalcast.store.data cimport packed, rows
from causalcast.store.primitives cimport Buffer, compare, number, part, short_integer, with_digits

cdef long long NO_INTEGER, HORIZON_LAG, _HALF, _MAX_COUNT
cdef Py_ssize_t EPOCH_AT, ORIGIN_AT, _LETTER, _DIGITS, _FIRST, _TOTAL, _END
cdef list _BYTES, _ELEMENTS
cdef bytes _LASTING, _EXPIRING, _SETTLED

cpdef bint is_counter(bytes row) except -1
@cython.locals(at=Py_ssize_t)
cpdef bytes digits(bytes row)
@cython.locals(at=Py_ssize_t, found=list)
cpdef list heads(bytes row)
@cython.locals(at=Py_ssize_t, epoch="long long")
cpdef bytes settled(bytes row, long long horizon)
@cython.locals(
    value="long long", count="long long", first="long long", total="long long", epoch="long long",
    its_epoch="long long", head_at=Py_ssize_t, birth_at=Py_ssize_t, start=Py_ssize_t, at=Py_ssize_t, end=Py_ssize_t,
    row=bytes, text=bytes, series=bytes,
)
cpdef bytes added(bytes old, long long amount, bytes lease, bytes stamp, context, Buffer work)
@cython.locals(written=bytes, text=bytes)
cdef bytes _begun(bytes row, bytes stamp, long long epoch)
@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _sums_at(bytes row) except -1
@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _heads_at(bytes row) except -1
