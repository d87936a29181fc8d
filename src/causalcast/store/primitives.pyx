"""This is `primitives.py` in terms of C, where its functions are described.

Every range is first cut to its data, and `len` refuses `None`, so no argument can lead a pointer outside an object.
"""

import struct

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.limits cimport LLONG_MIN
from libc.string cimport memcmp, memcpy, memset
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

cdef extern from "Python.h":
    ctypedef struct PyByteArrayObject:
        Py_ssize_t ob_alloc
    str PyUnicode_New(Py_ssize_t size, Py_UCS4 greatest)
    unsigned char* PyUnicode_1BYTE_DATA(str text)

COMPILED = True
NO_INTEGER = LLONG_MIN

cdef enum:
    MAX_DIGITS = 20  # of 64 bits, with a sign
    MAX_SHORT_DIGITS = 18
    MAX_COUNT_DIGITS = 6  # longer counts are left to the parser, which knows the limits
    MAX_IDLE_BYTES = 65536  # a buffer keeps so much room


cdef inline const unsigned char* _start(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef inline Py_ssize_t _cut(bytes data, Py_ssize_t* start, Py_ssize_t stop) except -1:
    """Return the size of a range within `data`, and move `start` into it."""
    cdef Py_ssize_t size = len(data)
    if start[0] < 0 or stop < 0:
        raise IndexError(f"the range from {start[0]} to {stop} has a negative end")
    stop = min(stop, size)
    start[0] = min(start[0], stop)
    return stop - start[0]


cdef inline int _decimal(char* end, long long value) noexcept:
    """Write digits backward from `end`, and return their number."""
    cdef u64 rest = 0 - <u64>value if value < 0 else <u64>value
    cdef int size = 0
    while rest or not size:
        size += 1
        end[-size] = 48 + rest % 10
        rest //= 10
    if value < 0:
        size += 1
        end[-size] = 45
    return size


cdef inline int _require_fit(u64 value, int size) except -1:
    if not 0 <= size <= 8 or (size < 8 and value >> 8 * size):
        raise OverflowError(f"{value} does not fit {size} bytes")
    return 0


cdef inline void _write_number(unsigned char* target, u64 value, int size) noexcept:
    while size:
        size -= 1
        target[size] = value & 255
        value >>= 8


cdef class Buffer:
    def __dealloc__(self):
        PyMem_Free(self.data)

    cdef unsigned char* grow(self, Py_ssize_t more) except NULL:
        cdef void* larger
        if self.size + more >= self.room:
            larger = PyMem_Realloc(self.data, self.size + more + 4096)
            if not larger:
                raise MemoryError
            self.data, self.room = <unsigned char*>larger, self.size + more + 4096
        self.size += more
        return self.data + self.size - more

    cpdef int append(self, unsigned char value) except -1:
        self.grow(1)[0] = value
        return 0

    cpdef int extend(self, bytes data) except -1:
        cdef Py_ssize_t size = len(data)
        memcpy(self.grow(size), _start(data), size)
        return 0

    cpdef int span(self, bytes data, Py_ssize_t start, Py_ssize_t stop) except -1:
        cdef Py_ssize_t size = _cut(data, &start, stop)
        memcpy(self.grow(size), _start(data) + start, size)
        return 0

    cpdef int counted(self, bytes data) except -1:
        if len(data) > 255:
            raise OverflowError(f"{len(data)} bytes cannot be counted in one")
        self.append(len(data))
        return self.extend(data)

    cpdef int number(self, u64 value, int size) except -1:
        _require_fit(value, size)
        _write_number(self.grow(size), value, size)
        return 0

    cpdef bytes take(self):
        cdef Py_ssize_t size = self.size
        self.size = 0
        data = PyBytes_FromStringAndSize(<char*>self.data, size)
        if self.room > MAX_IDLE_BYTES:
            PyMem_Free(self.data)
            self.data, self.room = NULL, 0
        return data


cdef object _other_clock = None


def use_clock(read):
    global _other_clock
    _other_clock = read


cpdef double clock() noexcept:
    cdef timespec now
    if _other_clock is not None:
        return _other_clock()
    clock_gettime(CLOCK_MONOTONIC, &now)
    return now.tv_sec + now.tv_nsec * 1e-9


cpdef bytes big_endian(u64 value, int size):
    cdef unsigned char packed[8]
    _require_fit(value, size)
    _write_number(packed, value, size)
    return PyBytes_FromStringAndSize(<char*>packed, size)


cpdef bytes pack_score(double value):
    cdef u64 bits
    memcpy(&bits, &value, 8)
    return big_endian(bits, 8)


cpdef double score(bytes data, Py_ssize_t start) except? -1:
    cdef double value
    if not 0 <= start <= len(data) - 8:
        raise struct.error(f"no score at {start} in {len(data)} bytes")
    cdef u64 bits = number(data, start, start + 8)
    memcpy(&value, &bits, 8)
    return value


cpdef bytes joined(bytes first, bytes second):
    cdef Py_ssize_t before = len(first), size = len(second)
    both = PyBytes_FromStringAndSize(NULL, before + size)
    memcpy(PyBytes_AS_STRING(both), _start(first), before)
    memcpy(PyBytes_AS_STRING(both) + before, _start(second), size)
    return both


cpdef u64 number(bytes data, Py_ssize_t start, Py_ssize_t stop) except? 1:
    cdef Py_ssize_t at, size = _cut(data, &start, stop)
    cdef u64 value = 0
    for at in range(start, start + size):
        value = value << 8 | _start(data)[at]
    return value


cpdef int compare(bytes data, Py_ssize_t start, Py_ssize_t stop, bytes other) except -2:
    cdef Py_ssize_t size = _cut(data, &start, stop), theirs = len(other)
    cdef Py_ssize_t order = memcmp(_start(data) + start, _start(other), min(size, theirs))
    if not order:
        order = size - theirs
    return (order > 0) - (order < 0)


cpdef u64 murmur(bytes data, u64 seed) except? 1:
    cdef Py_ssize_t at, size = len(data)
    cdef u64 factor = 0xC6A4A7935BD1E995ULL, word = 0
    cdef u64 state = seed ^ <u64>size * factor
    for at in range(size):
        word |= <u64>_start(data)[at] << 8 * (at & 7)
        if at & 7 == 7:
            word *= factor
            state, word = (state ^ (word ^ word >> 47) * factor) * factor, 0
    if size & 7:
        state = (state ^ word) * factor
    state = (state ^ state >> 47) * factor
    return state ^ state >> 47


def bitwise(int operation, bytes first, bytes second):
    if len(first) < len(second):
        first, second = second, first
    cdef Py_ssize_t size = len(first), shared = len(second), at
    cdef bytes result = PyBytes_FromStringAndSize(NULL, size)
    cdef unsigned char* target = <unsigned char*>PyBytes_AS_STRING(result)
    cdef const unsigned char* longer = _start(first)
    cdef const unsigned char* shorter = _start(second)
    if operation == 0:
        for at in range(shared):
            target[at] = longer[at] & shorter[at]
        memset(target + shared, 0, size - shared)
        return result
    if operation == 1:
        for at in range(shared):
            target[at] = longer[at] | shorter[at]
    else:
        for at in range(shared):
            target[at] = longer[at] ^ shorter[at]
    memcpy(target + shared, longer + shared, size - shared)
    return result


def total_length(list strings):
    cdef Py_ssize_t total = 0
    cdef bytes each
    for each in strings:
        total += len(each)
    return total


def varying_columns(list rows):
    cdef bytes first = rows[0], row, column
    cdef Py_ssize_t width = len(first), count = len(rows), offset, index
    cdef bytearray differences = bytearray(width)
    cdef unsigned char* differs = <unsigned char*>PyByteArray_AS_STRING(differences)
    for row in rows:
        if len(row) != width:
            return None
        for offset in range(width):
            differs[offset] |= _start(row)[offset] ^ _start(first)[offset]
    columns = {}
    for offset in range(width):
        if differs[offset]:
            column = PyBytes_FromStringAndSize(NULL, count)
            for index in range(count):
                PyBytes_AS_STRING(column)[index] = _start(rows[index])[offset]
            columns[offset] = column
    return columns


def table_rows(bytes first, Py_ssize_t count, dict columns):
    cdef Py_ssize_t width = len(first), offset, index
    cdef bytes row, column
    cdef list rows = []
    for index in range(count):
        row = PyBytes_FromStringAndSize(NULL, width)  # without content it is a new object, even for one byte
        memcpy(PyBytes_AS_STRING(row), _start(first), width)
        rows.append(row)
    for offset, column in columns.items():
        if not 0 <= offset < width or len(column) != count:
            raise ValueError(f"the column at {offset} does not fit {count} rows of {width} bytes")
        for index in range(count):
            PyBytes_AS_STRING(rows[index])[offset] = _start(column)[index]
    return rows


cdef inline long long _short_integer(const unsigned char* digits, Py_ssize_t size) noexcept:
    cdef Py_ssize_t at
    cdef long long value = 0
    cdef bint negative = size > 0 and digits[0] == 45
    if not 0 < size - negative <= MAX_SHORT_DIGITS or (digits[negative] == 48 and size > 1):
        return LLONG_MIN
    for at in range(negative, size):
        if not 48 <= digits[at] <= 57:
            return LLONG_MIN
        value = value * 10 + (digits[at] - 48)
    return -value if negative else value


cpdef long long short_integer(bytes text) except? -1:
    return _short_integer(_start(text), len(text))


cpdef bytes with_digits(bytes data, value):
    cdef char text[MAX_DIGITS]
    cdef int overflow
    cdef long long small = PyLong_AsLongLongAndOverflow(value, &overflow)
    if overflow:
        return data + b"%d" % value
    cdef Py_ssize_t before = len(data), size = _decimal(text + MAX_DIGITS, small)
    both = PyBytes_FromStringAndSize(NULL, before + size)
    memcpy(PyBytes_AS_STRING(both), _start(data), before)
    memcpy(PyBytes_AS_STRING(both) + before, text + MAX_DIGITS - size, size)
    return both


cpdef bytes increased(bytes data, Py_ssize_t start, Py_ssize_t stop, long long amount):
    cdef char text[MAX_DIGITS]
    cdef Py_ssize_t size = _cut(data, &start, stop)
    size = _decimal(text + MAX_DIGITS, _short_integer(_start(data) + start, size) + amount)
    return PyBytes_FromStringAndSize(text + MAX_DIGITS - size, size)


cpdef str prefixed(str letter, bytes key):
    cdef Py_ssize_t at, size = len(key)
    cdef Py_UCS4 first = letter[0]
    cdef unsigned char seen = 0
    if first > 127 or len(letter) > 1:
        raise ValueError(f"{letter!r} is not one ASCII letter")
    for at in range(size):
        seen |= _start(key)[at]
    name = PyUnicode_New(size + 1, 255 if seen > 127 else 127)
    PyUnicode_1BYTE_DATA(name)[0] = <unsigned char>first
    memcpy(PyUnicode_1BYTE_DATA(name) + 1, _start(key), size)
    return name


cdef inline char* _grown(bytearray output, Py_ssize_t more) except NULL:
    cdef Py_ssize_t size = len(output)
    if size + more >= (<PyByteArrayObject*>output).ob_alloc and size + more < MAX_IDLE_BYTES:
        PyByteArray_Resize(output, 2 * (size + more) - 1)  # it would grow by an eighth, and keeps up to twice its size
    PyByteArray_Resize(output, size + more)
    return PyByteArray_AS_STRING(output) + size


cdef inline char* _line(bytearray output, char mark, long long value, Py_ssize_t more) except NULL:
    """Add a line and room for `more` bytes, and return where that begins."""
    cdef char text[MAX_DIGITS]
    cdef int size = _decimal(text + MAX_DIGITS, value)
    cdef char* target = _grown(output, size + 3 + more)
    target[0] = mark
    memcpy(target + 1, text + MAX_DIGITS - size, size)
    memcpy(target + 1 + size, b"\r\n", 2)
    return target + size + 3


cpdef int add_bytes(bytearray output, bytes data) except -1:
    cdef Py_ssize_t size = len(data)
    memcpy(_grown(output, size), _start(data), size)
    return 0


cpdef int add_line(bytearray output, unsigned char mark, value) except -1:
    cdef int overflow
    cdef long long small = PyLong_AsLongLongAndOverflow(value, &overflow)
    if overflow:
        return add_bytes(output, b"%c%d\r\n" % (mark, value))
    _line(output, mark, small, 0)
    return 0


cpdef int add_bulk(bytearray output, bytes data) except -1:
    cdef Py_ssize_t size = len(data)
    cdef char* target = _line(output, 36, size, size + 2)
    memcpy(target, _start(data), size)
    memcpy(target + size, b"\r\n", 2)
    return 0


cdef inline Py_ssize_t _count(const unsigned char* data, Py_ssize_t* at, Py_ssize_t end, char mark) noexcept:
    """Return the number in a line such as `$12` and move `at` past it, or return -1."""
    cdef Py_ssize_t first = at[0] + 1, stop = first, count = 0
    if first >= end or data[first - 1] != mark:
        return -1
    while stop < end and stop - first < MAX_COUNT_DIGITS and 48 <= data[stop] <= 57:
        count = count * 10 + (data[stop] - 48)
        stop += 1
    if stop == first or stop + 2 > end or data[stop] != 13 or data[stop + 1] != 10:
        return -1
    if data[first] == 48 and stop > first + 1:
        return -1
    at[0] = stop + 2
    return count


cpdef bytes split_requests(bytes data, list requests):
    cdef Py_ssize_t at = 0, done = 0, end = len(data), count, size
    cdef const unsigned char* text = _start(data)
    cdef bytes word = b""
    while True:
        count = _count(text, &at, end, 42)
        if count <= 0:
            break
        arguments = []
        while count:
            size = _count(text, &at, end, 36)
            if not 0 <= size <= end - at - 2:
                return data[done:]
            if arguments:
                arguments.append(PyBytes_FromStringAndSize(<const char*>text + at, size))
            else:
                # A pipeline often repeats its command, whose name then needs no new object and no new hash.
                if size != len(word) or memcmp(text + at, _start(word), size):
                    word = PyBytes_FromStringAndSize(<const char*>text + at, size)
                arguments.append(word)
            at += size + 2
            count -= 1
        requests.append(arguments)
        done = at
    return data[done:]
