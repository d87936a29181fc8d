cimport cython

from causalcast.store.data.runs cimport Runs

@cython.locals(lanes=dict, ends=dict, ids=Runs)
cpdef dict ends_of(stream)
@cython.locals(ids=list, found=list, index=Runs, items=Runs, low=bytes, high=bytes, end=bytes, field=bytes, entry=bytes, left=Py_ssize_t)
cpdef list unread(stream, position, Py_ssize_t count)
cpdef deliver(stream, position, list ids)
