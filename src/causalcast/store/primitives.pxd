cimport cython

# Cython slices `bytes` through a slice object, which costs three times as much as the copy. In each module that
# cimports this one, a range that begins within the data is copied directly. CPython keeps all other cases.
cdef extern from *:
    """
    static inline PyObject* causalcast_slice(PyObject* data, Py_ssize_t start, Py_ssize_t stop) {
        if (PyBytes_CheckExact(data) && 0 <= start && start <= stop && start <= PyBytes_GET_SIZE(data))
            return PyBytes_FromStringAndSize(PyBytes_AS_STRING(data) + start, Py_MIN(stop, PyBytes_GET_SIZE(data)) - start);
        return PySequence_GetSlice(data, start, stop);
    }
    #define PySequence_GetSlice causalcast_slice
    """

ctypedef unsigned long long u64

@cython.final
cdef class Buffer:
    cdef unsigned char* data
    cdef Py_ssize_t size, room
    cdef unsigned char* grow(self, Py_ssize_t more) except NULL
    cpdef int append(self, unsigned char value) except -1
    cpdef int extend(self, bytes data) except -1
    cpdef int span(self, bytes data, Py_ssize_t start, Py_ssize_t stop) except -1
    cpdef int counted(self, bytes data) except -1
    cpdef int number(self, u64 value, int size) except -1
    cpdef bytes take(self)

cpdef double clock() noexcept
cpdef bytes pack_score(double value)
cpdef double score(bytes data, Py_ssize_t start) except? -1
cpdef bytes joined(bytes first, bytes second)
cpdef u64 number(bytes data, Py_ssize_t start, Py_ssize_t stop) except? 1
cpdef int compare(bytes data, Py_ssize_t start, Py_ssize_t stop, bytes other) except -2
cpdef u64 murmur(bytes data, u64 seed) except? 1
cpdef long long short_integer(bytes text) except? -1
cpdef bytes big_endian(u64 value, int size)
cpdef bytes with_digits(bytes data, value)
cpdef bytes increased(bytes data, Py_ssize_t start, Py_ssize_t stop, long long amount)
cpdef str prefixed(str letter, bytes key)
cpdef int add_bytes(bytearray output, bytes data) except -1
cpdef int add_line(bytearray output, unsigned char mark, value) except -1
cpdef int add_bulk(bytearray output, bytes data) except -1
cpdef bytes split_requests(bytes data, list requests)
