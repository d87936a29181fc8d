cimport cython

from causalcast.store.primitives cimport short_integer

cdef long long NO_INTEGER

@cython.locals(number="long long")
cpdef long long integer(bytes text, str error=*, long long least=*, long long most=*) except? -1
