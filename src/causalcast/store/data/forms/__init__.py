"""The forms in which one key is kept.

`key` is the general form, which gives each write its meaning. A small key that meets no conflict has a short form, such
as those of `packed` and `counters`. A short form stands for the `Key` that the same writes would make.

A short form is a single `bytes` object, which is also its row in the journal. A row keeps its last timestamps, at
about 25 bytes each, which spares a second write at stability. A conflict expands a short form, and settling packs it
again. A test checks that a site with short forms stays equal to a site without them.
"""
