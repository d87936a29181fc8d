"""Causal multicast over a tree: LoCaMu (Santos 2019), and the systems that it is compared with.

A topic of `locamu` names its scope, as in `doors@hq.1`. Routes that followed subscriptions would have to change at
all near nodes at once. Otherwise a bypassed node and its stand-in would disagree on who is owed a message.

Near nodes keep durable links, so a false suspicion costs traffic and loses nothing. A node suspects another only
while it waits for an acknowledgement, since a node that nobody needs may as well be down.
"""
