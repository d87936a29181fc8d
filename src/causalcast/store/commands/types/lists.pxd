cimport cython

from causalcast.store.data.database cimport Database
from causalcast.store.engine.client cimport Client
from causalcast.store.numbers cimport integer

@cython.locals(db=Database)
cdef Py_ssize_t _insert(Client client, bytes key, Py_ssize_t size, Py_ssize_t index, list elements) except -1
@cython.locals(db=Database, size=Py_ssize_t)
cdef Py_ssize_t _push(Client client, bytes key, list elements, bint right) except -1
cdef _remove(Database db, bytes key, dict positions, str event)
