cdef list _SPREAD
cdef double _PARTS

cdef long long _interleaved(long long column, long long row) except -1
cdef long long _part(double degrees, double most) except? -1
cpdef double score_of(double longitude, double latitude) except -1
