cimport cython

from causalcast.store.data.types.groups cimport GroupPosition
from causalcast.store.data.types.chunks cimport ChunkedMap
from causalcast.store.data.types.stream_values cimport StreamValue

@cython.locals(lanes=dict, ends=dict, ids=ChunkedMap)
cpdef dict ends_of(StreamValue stream)
@cython.locals(ids=list, found=list, index=ChunkedMap, items=ChunkedMap, left=Py_ssize_t)
cpdef list unread(StreamValue stream, GroupPosition position, Py_ssize_t count)
cpdef deliver(StreamValue stream, GroupPosition position, list ids)
