cimport cython

from causalcast.store.data.runs cimport Runs
from causalcast.store.primitives cimport big_endian, joined, number, part, u64

cdef Py_ssize_t _NAME_AT

cpdef bint is_of_group(bytes field) except -1
@cython.locals(at=Py_ssize_t)
cpdef tuple parse(bytes field)
cpdef bytes lease_of(bytes field)
cdef Py_ssize_t _sort_at(bytes field) except -1
cpdef bytes delivery(u64 at_ms, u64 count, bytes consumer)
cpdef cell_type_of(bytes field)

@cython.final
cdef class Group:
    cdef bytes _position
    cdef public bint exists
    cdef public Py_ssize_t fields
    cdef public bytes prefix
    cdef public dict owned, served
    cpdef position(self)
    @cython.locals(ids=Runs)
    cpdef swap(self, bytes sort, bytes subject, bytes old, bytes new)
