cimport cython

from causalcast.store.data cimport packed, rows
from causalcast.store.primitives cimport short_integer, with_digits

cdef long long NO_INTEGER, HORIZON_LAG, _HALF
cdef Py_ssize_t EPOCH_AT, _LETTER, _DIGITS
cdef list _BYTES, _ELEMENTS
cdef bytes _LASTING, _EXPIRING
cdef object _encode, _decode

cpdef bint is_counter(bytes row) except -1
@cython.locals(at=Py_ssize_t)
cpdef bytes digits(bytes row)
@cython.locals(at=Py_ssize_t, end=Py_ssize_t, each=tuple)
cpdef bytes settled(bytes row, long long horizon)
@cython.locals(
    value="long long", total="long long", at=Py_ssize_t, end=Py_ssize_t, sums=list, kept=list, each=tuple,
    start=bytes, birth=bytes, text=bytes, written=bytes,
)
cpdef bytes added(bytes row, long long amount, bytes lease, bytes stamp, context)
@cython.locals(at=Py_ssize_t)
cdef Py_ssize_t _end(bytes row) except -1
