"""All keys of a site.

The `keyspace` applies operations to the keys, which lie in `shards`. `storage` writes the keys that changed to the
group's rows, and reads them with the help of `loading`. `large` removes and moves large values in short steps, and
`unsettled` counts the memory that waits for stability.
"""
