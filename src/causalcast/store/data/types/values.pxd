cimport cython

from causalcast.store.data.types.groups cimport cell_type_of, index, is_of_group, lease_of
from causalcast.store.data.types.chunks cimport ChunkedMap
from causalcast.store.primitives cimport number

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
cdef class Hash(Value):
    pass

@cython.no_gc
cdef class Set(Value):
    pass

@cython.no_gc
cdef class SortedSet(Value):
    cdef public object order
    cdef _swap(self, bytes field, value)

@cython.no_gc
cdef class Ordered(Value):
    @cython.locals(items=ChunkedMap)
    cdef _swap(self, bytes field, value)

@cython.no_gc
cdef class List(Ordered):
    cdef public dict pushed

@cython.no_gc
cdef class StreamValue(Ordered):
    cdef public Py_ssize_t first
    cdef public dict tops, by_name
    cdef public bytes laneless_end
    cdef dict _lanes
    cpdef dict lanes(self)
    cpdef cell(self, bytes field)
    cpdef assign(self, bytes field, value, observed, context)
    @cython.locals(items=ChunkedMap)
    cdef _swap(self, bytes field, value)
    cdef _index_entry(self, bytes field, bytes old, bytes new)
