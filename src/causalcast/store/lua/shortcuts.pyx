# cython: cdivision=True
"""The shortcuts of `cjson` and `cmsgpack`, which `shortcuts.py` explains.

Lua raises an error by a jump, at any allocation and at any look at the clock. So no function that Lua calls has a
Python object, and all their memory is Lua's: its limit bounds that memory, and its collector frees it.

A function that returns `bint` returns false for anything unusual. The shortcut then drops what it has made, and calls
the function of Lua instead. No shortcut changes its arguments. Recursion ends at `MAX_DEPTH`.
"""

import os

import lupa.lua51

from libc.math cimport fabs, floor, isfinite, isnan, signbit, trunc
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport strtod
from libc.string cimport memchr, memcpy, strcmp, strncmp
from posix.dlfcn cimport RTLD_NOW, dlopen, dlsym

ctypedef const unsigned char* Bytes

cdef enum:
    # The upvalues of every shortcut: the function that it stands for, the sandbox's `check_time`, and `cjson.null`.
    GENERAL = LUA_GLOBALSINDEX - 1
    CHECK_TIME = LUA_GLOBALSINDEX - 2
    JSON_NULL = LUA_GLOBALSINDEX - 3
    UPVALUES = 3

    STEPS_PER_CHECK = 1000  # a step is a value, or so many bytes:
    BYTES_PER_STEP = 32
    MAX_DEPTH = 200  # of tables, which bounds the stack of C
    SLOTS_PER_TABLE = 8  # of Lua's stack, with room for a look at the clock
    FIRST_BYTES = 512
    MAX_NUMBER_BYTES = 32  # of a printed number
    MAX_COUNT = 2147483647

cdef double TWO_63 = 9223372036854775808.0
cdef Api lua


def library():
    cdef void* interpreter = dlopen(os.fsencode(lupa.lua51.__file__), RTLD_NOW)
    cdef Api found
    cdef void** slots = <void**>&found
    if interpreter == NULL:
        return None
    # in the order of `Api`
    names = b"""call checkstack createtable gettop insert newuserdata next pushboolean pushcclosure pushlstring
        pushnil pushnumber pushvalue rawequal rawgeti rawset rawseti replace settop toboolean tolstring tonumber type"""
    for index, name in enumerate(names.split()):
        slots[index] = dlsym(interpreter, b"lua_" + name)
        if slots[index] == NULL:
            return None
    memcpy(&lua, &found, sizeof(Api))
    return os.fsencode(__file__)


# One call


cdef struct Call:
    State state
    int arguments  # their number; the slot behind them keeps `output` alive
    size_t steps  # since the last look at the clock
    Bytes at  # the next byte of the input, which is a string of Lua and so has a zero at its `end`
    Bytes end
    unsigned char* output
    size_t size
    size_t room
    unsigned char first_output[FIRST_BYTES]


cdef inline void _begin(Call* call, State state) noexcept nogil:
    call.state = state
    call.arguments = lua.gettop(state)
    call.steps = 0
    call.output = call.first_output
    call.size = 0
    call.room = FIRST_BYTES
    lua.pushnil(state)


cdef inline bint _read_from(Call* call, int argument) noexcept nogil:
    """Take an argument as the input, if it is a string."""
    cdef size_t size = 0
    if argument > call.arguments or lua.type(call.state, argument) != LUA_TSTRING:
        return False
    call.at = lua.tolstring(call.state, argument, &size)
    call.end = call.at + size
    return True


cdef bint _count(Call* call, int argument, size_t* count) noexcept nogil:
    """Read an argument that is a number and not negative, without its fraction. An absent argument counts as 0."""
    cdef double number = 0
    if argument <= call.arguments:
        if lua.type(call.state, argument) != LUA_TNUMBER:
            return False
        number = lua.tonumber(call.state, argument)
    if not 0 <= number < MAX_COUNT:
        return False
    count[0] = <size_t>number
    return True


cdef int _give_up(State state, int arguments) noexcept nogil:
    """Call the function that the shortcut stands for, and return the number of its results."""
    lua.settop(state, arguments)
    lua.pushvalue(state, GENERAL)
    lua.insert(state, 1)
    lua.call(state, arguments, LUA_MULTRET)
    return lua.gettop(state)


cdef inline void _spend(Call* call, size_t size) noexcept nogil:
    """Count the work on a value of so many bytes. No hook runs within a function of C."""
    call.steps += 1 + size // BYTES_PER_STEP
    if call.steps > STEPS_PER_CHECK:
        call.steps = 0
        lua.pushvalue(call.state, CHECK_TIME)
        lua.call(call.state, 0, 0)


cdef void _grow(Call* call, size_t size) noexcept nogil:
    cdef size_t room = max(2 * call.room, call.size + size + FIRST_BYTES)
    cdef unsigned char* output = <unsigned char*>lua.newuserdata(call.state, room)
    memcpy(output, call.output, call.size)
    lua.replace(call.state, call.arguments + 1)
    call.output = output
    call.room = room


cdef inline unsigned char* _extend(Call* call, size_t size) noexcept nogil:
    """Lengthen the output, and return its new bytes."""
    if size > call.room - call.size:
        _grow(call, size)
    call.size += size
    return call.output + call.size - size


cdef inline void _add(Call* call, const void* data, size_t size) noexcept nogil:
    memcpy(_extend(call, size), data, size)


cdef inline void _add_byte(Call* call, unsigned char byte) noexcept nogil:
    _extend(call, 1)[0] = byte


cdef inline void _add_integer(Call* call, uint64_t bits, size_t size) noexcept nogil:
    """Add the last `size` bytes of an integer, the highest first."""
    cdef unsigned char* output = _extend(call, size)
    cdef size_t index
    for index in range(size):
        output[size - 1 - index] = bits >> 8 * index & 0xFF


cdef inline int _return_output(Call* call) noexcept nogil:
    lua.pushlstring(call.state, call.output, call.size)
    return 1


cdef inline bint _has(Call* call, size_t size) noexcept nogil:
    return size <= <size_t>(call.end - call.at)


cdef inline uint64_t _take_integer(Call* call, size_t size) noexcept nogil:
    """Read up to 8 bytes, the highest first. The input must have them."""
    cdef uint64_t bits = 0
    cdef size_t index
    for index in range(size):
        bits = bits << 8 | call.at[index]
    call.at += size
    return bits


cdef inline double _signed(uint64_t bits, size_t size) noexcept nogil:
    """Return the integer whose two's complement is the last `size` bytes of `bits`."""
    return <double>(<int64_t>(bits << 64 - 8 * size) >> 64 - 8 * size)


cdef inline uint64_t _bits_of_float(double number, size_t size) noexcept nogil:
    cdef float single = <float>number
    cdef uint32_t single_bits
    cdef uint64_t bits
    memcpy(&single_bits, &single, 4)
    memcpy(&bits, &number, 8)
    return single_bits if size == 4 else bits


cdef inline bint _push_float(Call* call, uint64_t bits, size_t size) noexcept nogil:
    cdef uint32_t single_bits = <uint32_t>bits
    cdef float single
    cdef double number
    memcpy(&single, &single_bits, 4)
    memcpy(&number, &bits, 8)
    if size == 4:
        number = single
    lua.pushnumber(call.state, number)
    return not isnan(number)


cdef size_t _count_keys(Call* call, int table, bint until_other, double* last_index) noexcept nogil:
    """Count the keys of a table, and find the greatest. `last_index` is -1 if some key is no positive integer.

    With `until_other`, the count ends at such a key.
    """
    cdef State state = call.state
    cdef size_t count = 0
    cdef double key
    last_index[0] = 0
    lua.pushnil(state)
    while lua.next(state, table):
        count += 1
        key = lua.tonumber(state, -2) if lua.type(state, -2) == LUA_TNUMBER else 0
        if key < 1 or key != floor(key) or not isfinite(key):
            last_index[0] = -1
        elif 0 <= last_index[0] < key:
            last_index[0] = key
        if until_other and last_index[0] < 0:
            lua.settop(state, -3)
            break
        lua.settop(state, -2)
    return count


# cjson, with its default settings


cdef enum:
    SPARSE_RATIO = 2
    SPARSE_SAFE = 10
    MAX_EXACT_DIGITS = 15  # an integer of so many digits is exact as a double

cdef const char* ESCAPE_LETTERS = "\"\\/bfnrt"
cdef const char* ESCAPED_BYTES = "\"\\/\b\f\n\r\t"
cdef size_t ESCAPES = 8


cdef void _encode_escape(Call* call, unsigned char byte) noexcept nogil:
    cdef const char* found = <const char*>memchr(ESCAPED_BYTES, byte, ESCAPES)
    cdef char text[8]
    if found:
        _add_byte(call, c'\\')
        _add_byte(call, ESCAPE_LETTERS[found - ESCAPED_BYTES])
    else:
        _add(call, text, snprintf(text, sizeof(text), "\\u%04x", <int>byte))
    _spend(call, 0)


cdef void _encode_string(Call* call, int index) noexcept nogil:
    cdef size_t size, at
    cdef size_t added = 0
    cdef Bytes text = lua.tolstring(call.state, index, &size)
    _add_byte(call, c'"')
    for at in range(size):
        if text[at] < 32 or text[at] in b'"\\/\x7f':
            _add(call, text + added, at - added)
            _encode_escape(call, text[at])
            added = at + 1
    _add(call, text + added, size - added)
    _add_byte(call, c'"')
    _spend(call, size)


cdef bint _encode_number(Call* call, double number) noexcept nogil:
    cdef char text[MAX_NUMBER_BYTES]
    cdef size_t start = MAX_NUMBER_BYTES
    cdef uint64_t rest
    if number != trunc(number) or fabs(number) >= 1e14:
        _add(call, text, snprintf(text, sizeof(text), "%.14g", number))
        return isfinite(number)
    rest = <uint64_t>fabs(number)
    while rest or start == MAX_NUMBER_BYTES:  # the same digits, several times faster
        start -= 1
        text[start] = c'0' + rest % 10
        rest //= 10
    if signbit(number):
        _add_byte(call, c'-')
    _add(call, &text[start], MAX_NUMBER_BYTES - start)
    return True


cdef bint _encode_array(Call* call, int table, int length, int depth) noexcept nogil:
    cdef int index
    for index in range(length):
        _add_byte(call, c',' if index else c'[')
        lua.rawgeti(call.state, table, index + 1)
        if not _encode(call, table + 1, depth + 1):
            return False
        lua.settop(call.state, table)
    _add_byte(call, c']')
    return True


cdef bint _encode_object(Call* call, int table, int depth) noexcept nogil:
    cdef State state = call.state
    cdef int key = table + 1
    cdef bint is_first = True
    _add_byte(call, c'{')
    lua.pushnil(state)
    while lua.next(state, table):
        if not is_first:
            _add_byte(call, c',')
        is_first = False
        if lua.type(state, key) == LUA_TSTRING:
            _encode_string(call, key)
        else:
            _add_byte(call, c'"')
            if lua.type(state, key) != LUA_TNUMBER or not _encode_number(call, lua.tonumber(state, key)):
                return False
            _add_byte(call, c'"')
        _add_byte(call, c':')
        if not _encode(call, key + 1, depth + 1):
            return False
        lua.settop(state, key)
    _add_byte(call, c'}')
    return True


cdef bint _encode(Call* call, int top, int depth) noexcept nogil:
    """Add the value at the `top` of the stack to the output."""
    cdef State state = call.state
    cdef int kind = lua.type(state, top)
    cdef double last_index
    cdef size_t count
    _spend(call, 0)
    if kind == LUA_TSTRING:
        _encode_string(call, top)
        return True
    if kind == LUA_TNUMBER:
        return _encode_number(call, lua.tonumber(state, top))
    if kind == LUA_TBOOLEAN:
        if lua.toboolean(state, top):
            _add(call, b"true", 4)
        else:
            _add(call, b"false", 5)
        return True
    if kind != LUA_TTABLE:
        _add(call, b"null", 4)
        return kind == LUA_TNIL or lua.rawequal(state, top, JSON_NULL)
    if depth > MAX_DEPTH or not lua.checkstack(state, SLOTS_PER_TABLE):
        return False
    count = _count_keys(call, top, True, &last_index)
    if last_index <= 0:
        return _encode_object(call, top, depth)
    if last_index > count * SPARSE_RATIO and last_index > SPARSE_SAFE:
        return False
    return _encode_array(call, top, <int>last_index, depth)


cdef int _json_encode(State state) noexcept nogil:
    cdef Call call
    _begin(&call, state)
    if call.arguments != 1:
        return _give_up(state, call.arguments)
    lua.pushvalue(state, 1)
    return _return_output(&call) if _encode(&call, lua.gettop(state), 1) else _give_up(state, call.arguments)


cdef inline bint _is_digit(unsigned char byte) noexcept nogil:
    return c'0' <= byte <= c'9'


cdef inline unsigned char _peek(Call* call) noexcept nogil:
    """Pass white space, and return the next byte. At the end of the input that is zero."""
    cdef Bytes start = call.at
    while call.at[0] in b" \n\t\r":
        call.at += 1
    if call.at != start:
        _spend(call, call.at - start)
    return call.at[0]


cdef inline bint _skip(Call* call, unsigned char byte) noexcept nogil:
    """Pass white space, and a byte other than zero if that comes next."""
    if _peek(call) != byte:
        return False
    call.at += 1
    return True


cdef inline bint _skip_word(Call* call, const char* word, size_t size) noexcept nogil:
    if strncmp(<const char*>call.at, word, size):
        return False
    call.at += size
    return True


cdef inline bint _skip_digits(Call* call) noexcept nogil:
    cdef Bytes start = call.at
    while _is_digit(call.at[0]):
        call.at += 1
    return call.at > start


cdef bint _decode_unit(Call* call, uint32_t* unit) noexcept nogil:
    """Read the `u` and the four digits of an escape."""
    cdef unsigned char digit
    cdef int _
    if not _skip_word(call, "u", 1):
        return False
    unit[0] = 0
    for _ in range(4):
        digit = call.at[0]
        if not (_is_digit(digit) or c'a' <= (digit | 32) <= c'f'):
            return False
        unit[0] = 16 * unit[0] + (digit - c'0' if _is_digit(digit) else (digit | 32) - c'a' + 10)
        call.at += 1
    return True


cdef bint _decode_escape(Call* call) noexcept nogil:
    """Add what stands behind a backslash to the output, in UTF-8."""
    cdef const char* found = <const char*>memchr(ESCAPE_LETTERS, call.at[0], ESCAPES)
    cdef uint32_t point, low
    cdef int following
    if found:
        _add_byte(call, ESCAPED_BYTES[found - ESCAPE_LETTERS])
        call.at += 1
        return True
    if not _decode_unit(call, &point):
        return False
    if 0xD800 <= point <= 0xDFFF:
        if not (point < 0xDC00 and _skip_word(call, "\\", 1) and _decode_unit(call, &low) and 0xDC00 <= low <= 0xDFFF):
            return False
        point = 0x10000 + (point - 0xD800) * 0x400 + low - 0xDC00
    following = (point >= 0x80) + (point >= 0x800) + (point >= 0x10000)
    _add_byte(call, ((0xFF80 >> following & 0xFF) if following else 0) | point >> 6 * following)
    while following:
        following -= 1
        _add_byte(call, 0x80 | (point >> 6 * following & 0x3F))
    return True


cdef bint _decode_string(Call* call) noexcept nogil:
    """Push the string whose opening quote has been read."""
    cdef Bytes start
    call.size = 0
    while True:
        start = call.at
        while call.at[0] and call.at[0] not in b'"\\':
            call.at += 1
        _add(call, start, call.at - start)
        _spend(call, call.at - start)
        if not call.at[0]:
            return False
        call.at += 1
        if call.at[-1] == c'"':
            return _return_output(call)
        if not _decode_escape(call):
            return False


cdef bint _decode_number(Call* call) noexcept nogil:
    cdef Bytes start = call.at
    cdef bint is_negative = _skip_word(call, "-", 1)
    cdef Bytes digit = call.at
    cdef double number = 0
    cdef char* stop
    if not _skip_digits(call):
        return False
    if call.at - digit <= MAX_EXACT_DIGITS and call.at[0] not in b".eE":
        while digit < call.at:
            number = 10 * number + (digit[0] - c'0')
            digit += 1
        lua.pushnumber(call.state, -number if is_negative else number)
        return True
    if _skip_word(call, ".", 1) and not _skip_digits(call):
        return False
    if call.at[0] in b"eE":
        call.at += 2 if call.at[1] in b"+-" else 1
        if not _skip_digits(call):
            return False
    lua.pushnumber(call.state, strtod(<const char*>start, &stop))
    _spend(call, call.at - start)
    return <Bytes>stop == call.at


cdef bint _decode_table(Call* call, bint is_object, int depth) noexcept nogil:
    """Push the table whose opening bracket has been read."""
    cdef State state = call.state
    cdef unsigned char closing = c'}' if is_object else c']'
    cdef int count = 0
    if depth > MAX_DEPTH or not lua.checkstack(state, SLOTS_PER_TABLE):
        return False
    lua.createtable(state, 0, 0)  # room for the keys would change their order
    if _skip(call, closing):
        return True
    while True:
        if is_object and not (_skip(call, c'"') and _decode_string(call) and _skip(call, c':')):
            return False
        if not _decode(call, depth + 1):
            return False
        count += 1
        if is_object:
            lua.rawset(state, -3)
        else:
            lua.rawseti(state, -2, count)
        if not _skip(call, c','):
            return _skip(call, closing)


cdef bint _decode(Call* call, int depth) noexcept nogil:
    """Push the next value of the input."""
    cdef unsigned char first = _peek(call)
    _spend(call, 0)
    if first in b'"{[':
        call.at += 1
        return _decode_string(call) if first == c'"' else _decode_table(call, first == c'{', depth)
    if first == c'n':
        lua.pushvalue(call.state, JSON_NULL)
        return _skip_word(call, "null", 4)
    if first in b"tf":
        lua.pushboolean(call.state, first == c't')
        return _skip_word(call, "true", 4) or _skip_word(call, "false", 5)
    return _decode_number(call)


cdef int _json_decode(State state) noexcept nogil:
    cdef Call call
    _begin(&call, state)
    if call.arguments == 1 and _read_from(&call, 1) and _decode(&call, 1) and not _peek(&call) and call.at == call.end:
        return 1
    return _give_up(state, call.arguments)


# cmsgpack


cdef enum:
    MAX_PACKED_DEPTH = 16


cdef inline void _pack_coded(Call* call, unsigned char code, uint64_t bits, size_t size) noexcept nogil:
    _add_byte(call, code)
    _add_integer(call, bits, size)


cdef inline void _pack_length(Call* call, unsigned char code, size_t length) noexcept nogil:
    """Add a length of 16 or 32 bits, behind the code for 16 bits or the one after it."""
    _pack_coded(call, code + (length > 0xFFFF), length, 4 if length > 0xFFFF else 2)


cdef bint _pack_number(Call* call, double number) noexcept nogil:
    cdef size_t size
    cdef int64_t integer
    cdef int power  # of two, which is the size
    if number != floor(number) or number >= TWO_63 or number < -TWO_63:
        size = 4 if <double><float>number == number else 8
        _pack_coded(call, 0xCA if size == 4 else 0xCB, _bits_of_float(number, size), size)
        return not isnan(number)
    integer = <int64_t>number
    if -32 <= integer < 128:
        _add_byte(call, integer & 0xFF)
    elif integer > 0:
        power = (integer >> 8 != 0) + (integer >> 16 != 0) + (integer >> 32 != 0)
        _pack_coded(call, 0xCC + power, integer, 1 << power)
    else:
        power = (integer >> 7 != -1) + (integer >> 15 != -1) + (integer >> 31 != -1)
        _pack_coded(call, 0xD0 + power, integer, 1 << power)
    return True


cdef void _pack_string(Call* call, int index) noexcept nogil:
    cdef size_t size
    cdef Bytes text = lua.tolstring(call.state, index, &size)
    if size < 32:
        _add_byte(call, 0xA0 + size)
    elif size < 256:
        _pack_coded(call, 0xD9, size, 1)
    else:
        _pack_length(call, 0xDA, size)
    _add(call, text, size)
    _spend(call, size)


cdef bint _pack_table(Call* call, int table, int depth) noexcept nogil:
    cdef State state = call.state
    cdef int top = lua.gettop(state)
    cdef double last_index
    cdef int index
    if not lua.checkstack(state, SLOTS_PER_TABLE):
        return False
    cdef int count = _count_keys(call, table, False, &last_index)
    cdef bint is_array = last_index == count
    if count < 16:
        _add_byte(call, (0x90 if is_array else 0x80) + count)
    else:
        _pack_length(call, 0xDC if is_array else 0xDE, count)
    if is_array:
        for index in range(count):
            lua.rawgeti(state, table, index + 1)
            if not _pack(call, top + 1, depth + 1):
                return False
            lua.settop(state, top)
        return True
    lua.pushnil(state)
    while lua.next(state, table):
        if not (_pack(call, top + 1, depth + 1) and _pack(call, top + 2, depth + 1)):
            return False
        lua.settop(state, top + 1)
    return True


cdef bint _pack(Call* call, int index, int depth) noexcept nogil:
    """Add the value at an index of the stack to the output."""
    cdef int kind = lua.type(call.state, index)
    _spend(call, 0)
    if kind == LUA_TNUMBER:
        return _pack_number(call, lua.tonumber(call.state, index))
    if kind == LUA_TTABLE and depth < MAX_PACKED_DEPTH:
        return _pack_table(call, index, depth)
    if kind == LUA_TSTRING:
        _pack_string(call, index)
    else:
        _add_byte(call, 0xC2 + lua.toboolean(call.state, index) if kind == LUA_TBOOLEAN else 0xC0)
    return True


cdef int _msgpack_pack(State state) noexcept nogil:
    cdef Call call
    cdef int argument
    _begin(&call, state)
    for argument in range(1, call.arguments + 1):
        if not _pack(&call, argument, 0):
            return _give_up(state, call.arguments)
    return _return_output(&call) if call.arguments else _give_up(state, 0)


cdef bint _unpack_string(Call* call, size_t size) noexcept nogil:
    if not _has(call, size):
        return False
    lua.pushlstring(call.state, call.at, size)
    call.at += size
    _spend(call, size)
    return True


cdef bint _unpack_table(Call* call, bint is_map, size_t length, int depth) noexcept nogil:
    cdef State state = call.state
    cdef size_t index
    if depth > MAX_DEPTH or not lua.checkstack(state, SLOTS_PER_TABLE):
        return False
    lua.createtable(state, 0, 0)  # room for the keys would change their order
    for index in range(length):
        if not is_map:
            lua.pushnumber(state, index + 1)
        elif not _unpack(call, depth + 1) or lua.type(state, -1) == LUA_TNIL:
            return False
        if not _unpack(call, depth + 1):
            return False
        lua.rawset(state, -3)
    return True


cdef inline size_t _width(unsigned char code) noexcept nogil:
    """Return the size of the number or length behind a code, or 0 if the code has none."""
    if code in (0xC4, 0xCC, 0xD0, 0xD9):
        return 1
    if code in (0xC5, 0xCD, 0xD1, 0xDA, 0xDC, 0xDE):
        return 2
    if code in (0xC6, 0xCA, 0xCE, 0xD2, 0xDB, 0xDD, 0xDF):
        return 4
    return 8 if code in (0xCB, 0xCF, 0xD3) else 0


cdef bint _unpack_coded(Call* call, unsigned char code, int depth) noexcept nogil:
    cdef size_t width = _width(code)
    if not (width and _has(call, width)):
        return False
    cdef uint64_t bits = _take_integer(call, width)
    if code >= 0xDC:
        return _unpack_table(call, code >= 0xDE, bits, depth)
    if code <= 0xC6 or code >= 0xD9:
        return _unpack_string(call, bits)
    if code <= 0xCB:
        return _push_float(call, bits, width)
    lua.pushnumber(call.state, _signed(bits, width) if code >= 0xD0 else <double>bits)
    return True


cdef bint _unpack(Call* call, int depth) noexcept nogil:
    """Push the next value of the input."""
    if not _has(call, 1):
        return False
    cdef unsigned char code = _take_integer(call, 1)
    _spend(call, 0)
    if code < 0x80 or code >= 0xE0:
        lua.pushnumber(call.state, <signed char>code)
    elif code < 0xA0:
        return _unpack_table(call, code < 0x90, code & 15, depth)
    elif code < 0xC0:
        return _unpack_string(call, code & 31)
    elif code == 0xC0:
        lua.pushnil(call.state)
    elif code in (0xC2, 0xC3):
        lua.pushboolean(call.state, code == 0xC3)
    else:
        return _unpack_coded(call, code, depth)
    return True


cdef int _unpack_some(Call* call, size_t limit, size_t offset) noexcept nogil:
    """Do what `read_some` of `cmsgpack.lua` does."""
    cdef State state = call.state
    cdef bint reads_all = not (limit or offset)
    cdef size_t count = 0
    if not (_read_from(call, 1) and _has(call, offset)):
        return _give_up(state, call.arguments)
    cdef Bytes start = call.at
    call.at += offset
    while _has(call, 1) and (reads_all or count < limit):
        if not (lua.checkstack(state, SLOTS_PER_TABLE) and _unpack(call, 0)):
            return _give_up(state, call.arguments)
        count += 1
    if not reads_all:
        lua.pushnumber(state, call.at - start if _has(call, 1) else -1)
        lua.insert(state, call.arguments + 2)
    return lua.gettop(state) - call.arguments - 1


cdef int _msgpack_unpack(State state) noexcept nogil:
    cdef Call call
    _begin(&call, state)
    return _unpack_some(&call, 0, 0)


cdef int _msgpack_unpack_one(State state) noexcept nogil:
    cdef Call call
    cdef size_t offset
    _begin(&call, state)
    return _unpack_some(&call, 1, offset) if _count(&call, 2, &offset) else _give_up(state, call.arguments)


cdef int _msgpack_unpack_limit(State state) noexcept nogil:
    cdef Call call
    cdef size_t limit, offset
    _begin(&call, state)
    if call.arguments > 1 and _count(&call, 2, &limit) and _count(&call, 3, &offset):
        return _unpack_some(&call, limit, offset)
    return _give_up(state, call.arguments)


# For the sandbox


cdef Function _named(const char* name) noexcept nogil:
    if not strcmp(name, "cjson.decode"): return _json_decode
    if not strcmp(name, "cjson.encode"): return _json_encode
    if not strcmp(name, "cmsgpack.pack"): return _msgpack_pack
    if not strcmp(name, "cmsgpack.unpack"): return _msgpack_unpack
    if not strcmp(name, "cmsgpack.unpack_limit"): return _msgpack_unpack_limit
    if not strcmp(name, "cmsgpack.unpack_one"): return _msgpack_unpack_one
    return NULL


cdef public int causalcast_shortcut(void* state) noexcept nogil:
    """Given the name of a function and the upvalues, return its shortcut to Lua, or nothing if it has none."""
    cdef Function function = _named(<const char*>lua.tolstring(state, 1, NULL))
    if function == NULL:
        return 0
    lua.settop(state, 1 + UPVALUES)
    lua.pushcclosure(state, function, UPVALUES)
    return 1
