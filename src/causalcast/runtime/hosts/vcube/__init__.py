"""This package hosts VCube-PS, and the other stacks on a hypercube.

`cube` and `sparse_mesh` serve all of these stacks. The other modules are for `vcube-ps`, whose names are fixed while
the incarnations that have them come and go. Begin with `host`.
"""
