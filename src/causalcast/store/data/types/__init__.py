"""The types of values: what a string, hash, set, sorted set, list or stream consists of.

Each of the `values` maps fields to `cells`. `hash_values`, `sorted_set_values`, `list_values` and `stream_values` have
the collections, and `kinds` lists all types.

The fields of a list are `list_positions`. A stream has consumer `groups`,
each with a position (`group_positions`). Long lists and streams keep their elements in `chunks`. The fields of a hash
may have `field_deadlines`, and a string may be a `hyperloglog`.

A HyperLogLog's cached count is not written back if there are other sites, since a concurrent addition would make that
count wrong.

A consumer group has a position for each lane. A single last-delivered ID would skip the entries of other sites that
arrive below it. So each entry names its *lane*, one site's ascending series of IDs, at a cost of 5 bytes. A read
assigns the whole position, and concurrent positions are joined. A generation number lets XGROUP SETID beat the reads
that it has not seen. That spares a cursor for each CREATE and SETID, and the merging of these cursors once they are
stable. XREAD uses the same positions, kept by the connection. XACK leaves a mark until it is stable, since removing
only what it has seen would let finished work return.

A consumer's two times share one field. The time of its last entry is written only where it differs from that of its
last read, and only in format 3. So the fields that earlier formats have stored keep their meaning.
"""
