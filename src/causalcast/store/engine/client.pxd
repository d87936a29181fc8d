from causalcast.store.data.database cimport Database

cdef class Client:
    cdef dict __dict__
    cdef public object engine, user, last, muted, woken_by, watched, tag, active, placed
    cdef public Database db
    cdef public list queued
    cdef public long long id, queued_bytes
    cdef public bint authenticated, resp3, doomed, patient, disturbed, scripted, subscribed, wrote, no_touch
