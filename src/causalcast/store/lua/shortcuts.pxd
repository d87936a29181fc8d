# What the shortcuts use of `lua.h` of Lua 5.1. The functions are those of the interpreter in lupa.

ctypedef void* State
ctypedef int (*Function)(State) noexcept nogil

cdef enum:
    LUA_MULTRET = -1
    LUA_GLOBALSINDEX = -10002
    LUA_TNIL = 0
    LUA_TBOOLEAN = 1
    LUA_TNUMBER = 3
    LUA_TSTRING = 4
    LUA_TTABLE = 5

cdef struct Api:
    void (*call)(State, int, int) noexcept nogil
    int (*checkstack)(State, int) noexcept nogil
    void (*createtable)(State, int, int) noexcept nogil
    int (*gettop)(State) noexcept nogil
    void (*insert)(State, int) noexcept nogil
    void* (*newuserdata)(State, size_t) noexcept nogil
    int (*next)(State, int) noexcept nogil
    void (*pushboolean)(State, int) noexcept nogil
    void (*pushcclosure)(State, Function, int) noexcept nogil
    void (*pushlstring)(State, const unsigned char*, size_t) noexcept nogil
    void (*pushnil)(State) noexcept nogil
    void (*pushnumber)(State, double) noexcept nogil
    void (*pushvalue)(State, int) noexcept nogil
    int (*rawequal)(State, int, int) noexcept nogil
    void (*rawgeti)(State, int, int) noexcept nogil
    void (*rawset)(State, int) noexcept nogil
    void (*rawseti)(State, int, int) noexcept nogil
    void (*replace)(State, int) noexcept nogil
    void (*settop)(State, int) noexcept nogil
    int (*toboolean)(State, int) noexcept nogil
    const unsigned char* (*tolstring)(State, int, size_t*) noexcept nogil
    double (*tonumber)(State, int) noexcept nogil
    int (*type)(State, int) noexcept nogil
