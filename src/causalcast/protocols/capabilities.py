"""The features that an application can use on a real network. `Stack.capabilities` lists a stack's features.

Error messages, `causalcast stacks` and the manual's table are all made from this list and that property.
"""

from typing import Final, Literal, TypeAlias

Capability: TypeAlias = Literal[
    "peers",
    "join",
    "leave",
    "journal",
    "advertise",
    "topics",
    "unsubscribe",
    "subscribers",
    "tags",
    "stability",
    "link-health",
    "evict",
    "auto-evict",
    "state",
    "merge",
    "replicated",
    "calls",
    "multicast",
]

CAPABILITIES: Final[dict[Capability, str]] = {
    "peers": "list of `peers`",
    "join": "members that `join`",
    "leave": "members that `leave`",
    "journal": "restarts from a `journal`",
    "advertise": "address to `advertise`",
    "topics": "topics: `topic` labels a message",
    "unsubscribe": "topics that a member can leave: `unsubscribe`",
    "subscribers": "topics that are delivered only to their subscribers: iterating a `Topic`",
    "tags": "tags that compare",
    "stability": "`Stable` events",
    "link-health": "measured links: `link_health`",
    "evict": "eviction by `evict`",
    "auto-evict": "eviction by rule: `evict_after`, `grace_period`, `backlog_limit`",
    "state": "replicated state: `apply`, `give_state`, `resync`",
    "merge": "state with a function that merges it: `apply` with `merge`, which a `journal` saves",
    "replicated": "counts of who has a message: `replicated`, `stored`",
    "calls": "calls between members",
    "multicast": "multicast: `multicast`, `hold`",
}
"""The description of each capability, worded to follow "the stack has no" in an error message."""

INSTEAD: Final[dict[Capability, tuple[Capability, str]]] = {
    "join": ("peers", "list the members in `peers`"),
    "leave": ("peers", "`close` instead of leaving"),
    "journal": ("merge", "give `apply` and `merge=`, whose state a journal can save"),
    "state": ("merge", "give `apply` together with `merge=`"),
    "subscribers": ("unsubscribe", "use `causalcast.Bus`, whose subscriptions can be iterated"),
    "replicated": ("stability", "wait for `Stable`"),
    "multicast": ("subscribers", "publish to a topic"),
}
"""For each capability that a stack may lack: a substitute capability, and advice on how to use it instead."""
