"""This package reads and writes RDB, the format of Redis's snapshots and DUMP payloads, without input or output.

`model` has the values, `reading` and `writing` the two directions, and `packed` the compact containers that lie within
strings. It knows nothing of the store, and also reads what the store cannot keep.

The reader is our own, because `rdbtools` does not support the encodings of Redis 7.
"""
