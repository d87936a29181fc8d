"""PC-broadcast (Nédelec 2018) and CPTCast (Dias 2020): causal broadcast over an overlay of partial views.

A member is connected to a few neighbours and does not know the others. Messages carry no causal metadata. They are
delivered in the order of their arrival, which is causal as long as every link is FIFO and a new link is used only once
it is *safe*: everything that was sent before has reached its other end. `runtime.hosts.overlay` runs both protocols.

* `stacks` is the entry point for the registry.
* `pc` and `cptcast` are the two dissemination layers. `prc`, `plumtree` and `flood` are their predecessors in the
  literature, which the laboratory compares with them.
* `safelinks` has what the causal layers share. `search` finds a safe path to a new neighbour, and `pruning` keeps a
  broadcast tree free of cycles.
* `path` is the ordering layer, which only numbers messages.
* `membership` maintains the partial views, and `history` records what has been delivered.
"""
