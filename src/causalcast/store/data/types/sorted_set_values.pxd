cimport cython

from causalcast.store.data.types.values cimport Value

@cython.no_gc
cdef class SortedSet(Value):
    cdef public object order
    cdef _swap(self, bytes field, value)
