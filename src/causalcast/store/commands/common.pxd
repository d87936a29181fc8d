cimport cython

from causalcast.store.data.database cimport Database
from causalcast.store.engine.client cimport Client
from causalcast.store.numbers cimport integer

@cython.locals(at=Py_ssize_t)
cpdef dict pairs(list arguments, Py_ssize_t start)
