"""Lua 5.1 for EVAL and functions: the sandbox, the libraries that Redis adds, and the conversion of values."""
