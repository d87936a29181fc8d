cimport cython

from causalcast.store.data.groups cimport Position
from causalcast.store.data.runs cimport Runs
from causalcast.store.data.values cimport Stream

@cython.locals(lanes=dict, ends=dict, ids=Runs)
cpdef dict ends_of(Stream stream)
@cython.locals(ids=list, found=list, index=Runs, items=Runs, left=Py_ssize_t)
cpdef list unread(Stream stream, Position position, Py_ssize_t count)
cpdef deliver(Stream stream, Position position, list ids)
