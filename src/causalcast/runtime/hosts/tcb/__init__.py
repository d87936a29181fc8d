"""This package hosts TCB, the stack `tcb-dynamic`, whose members join and leave.

`host` connects the protocol to links, journal and application. Each role builds on further modules:

| Role | Module | Its job |
|---|---|---|
| `membership` | `stage` | derives where this member stands in its group |
| | `bootstrap`, `contact_line` | bootstrap a group, or join one |
| | `admission`, `transfer` | are the contact's side of a join, and send the state |
| | `seed_lines` | opens the connections over which a restarted seed joins |
| | `fork_detector`, `split_brain` | compare histories, and resolve a split brain |
| | `rejoin` | finds the member from which an evicted one copies the state |
| `liveness` | `reachability` | finds out whether and how a peer can be reached |
| `flow` | | decides whom a sender waits for |
| `departure` | `handover`, `lost` | say what a leaver waits for, and list what an eviction has lost |

Only TCB has `acknowledgements` with `ack_requests` and `ack_waiters`, `calls`, `multicast` and `holding`. `timers` and
`deferral` let phantoms wait for a heartbeat. `rpc_server` passes each request of another process to the component that
handles it. `outgoing` gathers a burst into one frame. `snapshots` decides when the journal gets a snapshot, and
`recovery` resumes a journal.

A component may query the protocol, but changes it only with an input that the journal records, mostly through
`TCBHost.perform`. Many components see the host as a `core.MemberCore`. The roles, and the components that begin, end or
store an incarnation, get the whole host, because a narrower interface would only turn its attributes into callbacks.
"""
