cimport cython

@cython.final
@cython.no_gc
cdef class Run:
    cdef public list fields, values
    cdef public Py_ssize_t count
    cdef public bytes data
    cpdef tuple columns(self)

@cython.final
@cython.no_gc
cdef class Runs:
    cdef list _runs, _bounds, _open
    cdef Py_ssize_t _length
    @cython.locals(run=Run, fields=list, values=list, at=Py_ssize_t)
    cpdef bytes get(self, bytes field)
    @cython.locals(run=Run, rank=Py_ssize_t)
    cpdef Py_ssize_t rank(self, bytes field) except -1
    @cython.locals(run=Run, fields=list, values=list, number=Py_ssize_t, at=Py_ssize_t)
    cpdef tuple at(self, Py_ssize_t rank)
    @cython.locals(run=Run, fields=list, values=list, number=Py_ssize_t, at=Py_ssize_t)
    cpdef bytes swap(self, bytes field, bytes value)
    cdef Py_ssize_t _run_of(self, bytes field) except -1
    @cython.locals(first=Run, last=Run)
    cdef tuple _position(self, Py_ssize_t rank)
