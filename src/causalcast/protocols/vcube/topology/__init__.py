"""The virtual hypercube (de Araujo 2019, section 2.4), which all protocols of `vcube` use.

`hypercube` has the arithmetic of clusters and trees. `membership` is the layer that knows which members are suspected,
and `diagnosis` adds VCube's own failure detector to it. `waves` sends a message down a tree and collects the
acknowledgements. A tree depends only on its root and on the suspicions, so no member stores or negotiates one.
"""
