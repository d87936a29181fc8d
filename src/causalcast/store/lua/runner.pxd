cimport cython

from causalcast.store.engine.client cimport Client
from causalcast.store.primitives cimport clock
from causalcast.store.table cimport Command

@cython.final
cdef class _ScriptRun:
    cdef public Client client
    cdef public object abort, last_error
    cdef public bint read_only, exempt, timed_out
    cdef public double cpu_limit, next_check

@cython.locals(args=list)
cdef tuple _request(engine, tuple values)

@cython.final
cdef class Scripts:
    cdef dict __dict__
    cdef _ScriptRun _run
    cdef Client _scripted
    cdef public object _engine, _config, _places, _lua, _codecs, _enter
    cdef public dict cache, _allowances
    cdef public bint hurried
    @cython.locals(client=Client, run=_ScriptRun)
    cpdef run(self, Client caller, script, list keys, list arguments, bint read_only)
    @cython.locals(allowance=double, began=double, seconds=double, now=double)
    cdef _execute(self, script, _ScriptRun run, list keys, list arguments)
    cdef _check(self, Command entry, list args)
