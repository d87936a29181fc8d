cimport cython

from causalcast.store.data.types.chunks cimport ChunkedMap
from causalcast.store.data.types.groups cimport cell_type_of, index, is_of_group, lease_of
from causalcast.store.data.types.values cimport Ordered, Value
from causalcast.store.primitives cimport number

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
