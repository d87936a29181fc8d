"""LoCaMu (Santos 2019): causal multicast over a tree, by nodes that know only their neighbours.

A topic names its scope, as in `doors@hq.1`, and all nodes of that scope carry it. With `routed=true`, a message goes
only to the root and towards subscribers. `runtime.hosts.locamu` and the simulator drive the process.

* `process` is the entry point. It has the stack, the topics, and the snapshot of a node.
* `locamu` is the dissemination layer, with the paper's algorithm. `routing` extends it with routes that follow
  subscriptions, and `labels` with scopes that the receivers choose.
* `neighbourhood` is the membership layer: the neighbours, suspicions, joins and replacements. `leaving` decides when a
  node can leave without losing a message, and `orphans` records the messages of a node that has no ancestor left.
* `messages` has the wire format, `shape` the arithmetic of paths, and `runs` and `row_index` two data structures.

Neighbours keep durable links, so a false suspicion costs traffic and loses nothing. A node suspects another only
while it waits for an acknowledgement, since a node that nobody needs may as well be down.
"""
