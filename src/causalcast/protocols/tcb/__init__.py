"""TCB (Younes 2023) with members that join, leave and are evicted: the default stack, `tcb-dynamic`.

`README.md` in this directory specifies the protocol. `runtime.hosts.tcb` and the simulator drive it. The thesis's
algorithm for a fixed group, which is the stack `tcb`, is in `ordering.fixed_tcb`.

The modules, from the top down. An import contract keeps this order.

* Entry points: `stack` is the entry in the registry, and `protocol` is what a host may call.
* The core: `ordering` tags and delivers dots (numbered messages) and detects their causal stability. `membership`, with
  `joins` and `evictions`, acts on the dots that change the membership. These four call each other, because a change of
  members is a dot: the ordering delivers the dot to the membership, and the membership answers with dots of its own.
* `votes` counts majorities, and `forks` compares two histories.
* Packages that know nothing of the core: `snapshots` serialises a process and installs a joiner's state, `multicast`
  sends payloads to some members only, and `delivery` handles spans, pages, gaps, relays and the host's events.
* `state` is shared by all these modules: `members` lists the members, and the `ledger` says which dots this process
  has. The ledger consists of the `graph` of unstable dots, the `vectors` of what each member has, the own `contexts`,
  the `phantoms` of idle members, the `backlog` for unreachable members, and the digests of stable dots.
* `wire` has the formats of messages, spans and digests.

A dot is kept until every member is known to have it. Nothing here uses a clock, a socket or randomness.
"""
