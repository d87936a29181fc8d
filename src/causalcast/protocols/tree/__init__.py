"""Causal multicast over a tree: LoCaMu (Santos 2019), and the systems that it is compared with.

A topic of `locamu` names its scope, as in `doors@hq.1`, and all nodes of that scope carry it. With `routed=true`,
`routing` sends it only to the root and towards subscribers.

Near nodes keep durable links, so a false suspicion costs traffic and loses nothing. A node suspects another only
while it waits for an acknowledgement, since a node that nobody needs may as well be down.
"""
