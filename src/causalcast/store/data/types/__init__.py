"""The types of values: what a string, hash, set, sorted set, list or stream consists of.

Each of the `values` maps fields to `cells`. `hash_values`, `sorted_set_values`, `list_values` and `stream_values` have
the collections, and `kinds` lists all types.

The fields of a list are `list_positions`. A stream has consumer `groups`,
each with a position (`group_positions`). Long lists and streams keep their elements in `chunks`. The fields of a hash
may have `field_deadlines`, and a string may be a `hyperloglog`.
"""
