"""Broadcast to all members over VCube's trees (de Araujo 2019, chapter 4). `vcube.stacks` combines these layers.

`vcube_tree` uses one tree for each source, and `single_tree` one for all. `repaired_tree` survives crashes.
`aggregating_tree` is causal aggregation, which `aggregating_repair` makes crash-tolerant and `bundling_tree` varies.
`aggregation` is the ordering layer above these three.
"""
