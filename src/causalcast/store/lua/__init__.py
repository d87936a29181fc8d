"""Lua 5.1 for EVAL and functions: the sandbox, the libraries that Redis adds, and the conversion of values.

The time limit of a script also interrupts a pattern match, a sort or a library call. The limit is checked less often
in a loop that joins or compares strings of many megabytes. Converting a result of a million elements takes up to two
seconds more. Trials happen one at a time, and different scripts take turns; `total_forks` in INFO counts them.
"""
