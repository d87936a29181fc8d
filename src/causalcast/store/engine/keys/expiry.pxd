cdef class Expiry:
    cdef dict __dict__
