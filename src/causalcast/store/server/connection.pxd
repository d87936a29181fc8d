cimport cython

from causalcast.store.engine.client cimport Client
from causalcast.store.engine.engine cimport Engine
from causalcast.store.primitives cimport clock
from causalcast.store.resp cimport RequestParser, encode_into

@cython.locals(engine=Engine, batch=bytearray, touched=list, due=list, runs=dict, ends=double, args=list,
               batch_bytes=Py_ssize_t, unread_bytes=Py_ssize_t, _=Py_ssize_t)
cdef tuple _answer(Client client, requests, bytearray output)
