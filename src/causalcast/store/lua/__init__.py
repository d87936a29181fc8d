"""Lua 5.1 for EVAL and functions: the sandbox, the libraries that Redis adds, and the conversion of values.

The time limit of a script also interrupts a pattern match, a sort or a library call. The limit is checked less often
in a loop that joins or compares strings of many megabytes. Converting a result of a million elements takes up to two
seconds more. Trials happen one at a time, and different scripts take turns; `total_forks` in INFO counts them.

A script that runs too long is rolled back. Redis's BUSY state would keep a batch open, and no message of another site
could be applied meanwhile.

The script libraries `cjson`, `cmsgpack`, `struct` and `bit` are written in Lua, where the hook and the allocator
bound them as they bound the script. Building Lua tables from the result of msgspec through lupa would use up its
advantage. In Lua alone, a document of 4 MB takes about a second. So the compiled core adds *shortcuts* to `cjson`
and `cmsgpack`: functions of C that work on Lua's own stack, take their memory from Lua, and look at the clock. They
handle only ordinary arguments, and pass all others to the function in Lua, which remains the definition. A fuzzer
compares the two. `struct` and `bit` have none, since Lua makes hundreds of thousands of their calls within the limit.
"""
