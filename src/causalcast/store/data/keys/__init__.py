"""All keys of a site.

The `keyspace` applies operations to the keys, which lie in `shards`. `storage` writes the keys that changed to the
group's rows, and reads them with the help of `loading`. `large` removes and moves large values in short steps.
`pushes` adds long pushes, and `pushed_rows` stores them. `unsettled` counts the memory that waits for stability.
"""
