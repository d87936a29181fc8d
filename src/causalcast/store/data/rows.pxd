from causalcast.store.primitives cimport Buffer, number, part, u64

cdef u64 NEVER

cpdef bytes compact_row(Buffer work, bytes stamp, u64 deadline, bytes value)
cpdef bytes compact_stamp(bytes row)
cpdef u64 compact_deadline(bytes row) except? 1
