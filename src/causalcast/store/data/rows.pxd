from causalcast.store.primitives cimport big_endian, joined, number, u64

cdef u64 NEVER, HORIZON_LAG
cdef Py_ssize_t EPOCH_AT, ORIGIN_AT

cpdef bytes compact_header(bytes stamp, u64 deadline)
cpdef bint is_settled(bytes stamp, u64 epoch) except -1
cpdef bytes compact_stamp(bytes row)
cpdef u64 compact_deadline(bytes row) except? 1
