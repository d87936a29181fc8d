"""This package hosts the stacks whose members are fixed, such as `tcb` and the broadcasts on a hypercube.

Begin with `host`. `suspicion` is the failure detector. In a large hypercube a member connects to few others:
`sparse_mesh` keeps these links, and `liveness_gossip` floods what the missing connections would have shown. VCube-PS
extends the four roles of this package.
"""
