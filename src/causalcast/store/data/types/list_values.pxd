cimport cython

from causalcast.store.data.types.chunks cimport ChunkedMap
from causalcast.store.data.types.values cimport Ordered, Value

@cython.no_gc
cdef class List(Ordered):
    cdef public dict pushed
