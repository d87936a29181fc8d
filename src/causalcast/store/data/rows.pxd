from causalcast.store.primitives cimport Buffer, number, part, u64

cdef u64 NEVER, HORIZON_LAG
cdef Py_ssize_t EPOCH_AT, ORIGIN_AT

cpdef bytes compact_row(Buffer work, bytes stamp, u64 deadline, bytes value)
cpdef bint is_settled(bytes stamp, u64 epoch) except -1
cpdef bytes compact_stamp(bytes row)
cpdef u64 compact_deadline(bytes row) except? 1
