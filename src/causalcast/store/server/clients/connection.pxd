cimport cython

from causalcast.store.data.replication.replica cimport SiteReplica
from causalcast.store.engine.client cimport Client
from causalcast.store.engine.engine cimport Engine
from causalcast.store.engine.statistics cimport Statistics
from causalcast.store.primitives cimport clock
from causalcast.store.resp cimport RequestParser, encode_into

@cython.locals(engine=Engine, batch=bytearray, touched=list, due=list, short_cuts=dict, ends=double, args=list,
               batch_bytes=Py_ssize_t, unread_bytes=Py_ssize_t, _=Py_ssize_t)
cdef tuple _answer(ClientConnection client, requests, bytearray output)

@cython.final
cdef class ClientConnection(Client):
    cdef public Py_ssize_t deferred_bytes
    cdef public bint pipeline_wrote
    cdef object _site, _replies, _loop, _task, _timer, _waits_in, _waits_since
    cdef public object _transport, _requests
    cdef object _config, _users, _clients, _waiting, _writer
    cdef SiteReplica _replica
    cdef Statistics _statistics
    cdef RequestParser _parser
    cdef bytearray _input, _output, _unsent
    cdef Py_ssize_t _handed_bytes
    cdef object _cut_short, _dismissal
    cdef bint _closing, _congested, _ended, _finite, _paused, _scheduled, _stalled, _timed_out
    @cython.locals(statistics=Statistics, waiting=Py_ssize_t, is_behind=bint)
    cpdef data_received(self, bytes data)
    @cython.locals(may_run=bint, now=object)
    cpdef _run(self)
    cdef _execute(self)
    cpdef bytes take_output(self)
    cpdef write(self, bytes data)
    @cython.locals(statistics=Statistics)
    cdef _send(self, bytes data)
