cimport cython

cdef tuple _PLAIN_BEGINNINGS

@cython.final
cdef class ValueLoader:
    cdef object _part, _horizon
    cdef bint _is_stream
    cdef list _fields, _rows, _decoded_fields, _decoded_values, _scattered_fields, _scattered_rows, _singles
    cdef Py_ssize_t _row_bytes
    @cython.locals(is_element=bint)
    cpdef add(self, bytes field, bytes row)
    @cython.locals(order=list, other_fields=list, other_rows=list, index=Py_ssize_t)
    cdef tuple _insert_runs(self, list fields, list plain_rows)

@cython.final
cdef class RowLoader:
    cdef object _begin_value, _set_short_form
    cdef dict _values
    @cython.locals(prefix=str, row_name=str, loader=ValueLoader, index=Py_ssize_t, colon=Py_ssize_t)
    cpdef add_all(self, list row_names, list contents)
    @cython.locals(loader=ValueLoader)
    cdef ValueLoader _loader_of(self, str prefix)
