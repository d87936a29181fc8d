cimport cython

from causalcast.store.data.types.values cimport Value

@cython.no_gc
cdef class Hash(Value):
    pass

@cython.no_gc
cdef class Set(Value):
    pass
