cimport cython

@cython.final
cdef class Command:
    cdef dict __dict__
    cdef public str name
    cdef public Py_ssize_t arity
    cdef public object run
    cdef public bint reads, writes, replicates, denyoom, runs_scripts, contends, local, one_key
    cdef public bint no_multi, noscript, needs_backlog
    cpdef list keys(self, list arguments)

cpdef Command find(list arguments)
