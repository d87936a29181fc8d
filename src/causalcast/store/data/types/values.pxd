cimport cython

from causalcast.store.data.types.chunks cimport ChunkedMap

@cython.no_gc
cdef class Value:
    cdef public object items, expiring
    cdef public dict unsettled
    cdef public set outdated
    cdef public long long size
    cdef list _pool
    cpdef cell(self, bytes field)
    cpdef Py_ssize_t patches(self, bytes field) except -1
    cpdef assign(self, bytes field, value, observed, context)
    cpdef show(self, bytes field, value)
    cdef _swap(self, bytes field, value)
    cpdef refresh(self)

@cython.no_gc
cdef class String(Value):
    pass

@cython.no_gc
cdef class Ordered(Value):
    @cython.locals(items=ChunkedMap)
    cdef _swap(self, bytes field, value)
