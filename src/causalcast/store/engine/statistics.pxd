cimport cython

@cython.final
cdef class Usage:
    cdef public long long calls, rejected, failed
    cdef public double seconds

@cython.final
cdef class Statistics:
    cdef dict __dict__
    cdef public object commands
    cdef public dict monitors
    cdef public long long lookups, misses, reads, writes, input_bytes, output_bytes
