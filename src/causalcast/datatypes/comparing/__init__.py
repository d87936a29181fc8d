"""This package finds out whether members hold equal data, while they go on writing.

`comparison` is the protocol, without I/O. `comparer` runs it on a group, and `digests` gives it a replica's values.
"""
