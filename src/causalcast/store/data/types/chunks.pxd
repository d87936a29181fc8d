cimport cython

from causalcast.store.primitives cimport compare, number

cdef Py_ssize_t _LENGTH_BYTES

cdef _packed_fields(list fields)
cdef list _unpacked_fields(packed, bytes first, Py_ssize_t count)
cdef bytes _first_field(chunk)
cdef tuple _columns(chunk)
@cython.locals(first=bytes)
cdef bint _precedes(bytes field, chunk) except -1

@cython.final
@cython.no_gc
cdef class ChunkedMap:
    cdef list _chunks, _counts, _open
    cdef Py_ssize_t _length
    @cython.locals(fields=list, values=list, at=Py_ssize_t)
    cpdef bytes get(self, bytes field)
    cpdef Py_ssize_t rank(self, bytes field) except -1
    @cython.locals(fields=list, values=list, index=Py_ssize_t, at=Py_ssize_t)
    cpdef tuple at(self, Py_ssize_t rank)
    @cython.locals(found=list, fields=list, index=Py_ssize_t, start=Py_ssize_t)
    cpdef list fields_after(self, bytes low, bytes high, Py_ssize_t count)
    @cython.locals(fields=list, values=list, index=Py_ssize_t, at=Py_ssize_t, count=Py_ssize_t)
    cpdef bytes swap(self, bytes field, bytes value)
    @cython.locals(chunks=list, low=Py_ssize_t, middle=Py_ssize_t, high=Py_ssize_t)
    cdef Py_ssize_t _chunk_of(self, bytes field) except -1
    @cython.locals(taken=ChunkedMap)
    cpdef ChunkedMap take(self, bytes low, bytes high)
    cpdef put_back(self, ChunkedMap taken)
    @cython.locals(counts=list, index=Py_ssize_t, count=Py_ssize_t)
    cdef tuple _position(self, Py_ssize_t rank)
