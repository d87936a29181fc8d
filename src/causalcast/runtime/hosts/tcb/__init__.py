"""This package hosts `tcb-dynamic`, whose members come and go.

`host` connects the protocol to links, journal and application. Two facts have one owner each: `stage` tells where this
member stands in its group, and `reachability` tells whether and how a peer can be reached. The other parts are:

* `bootstrap` founds or joins a group, over a `contact_line`. `admission` is the contact's side of a join, and
  `transfer` sends the state.
* `flow_control` decides whom a sender waits for, and `handover` what a leaver waits for.
* `ack_waiters` keeps the callers that wait for acknowledgements, and `ack_requests` asks for those.
  `deferral` lets the others wait for a heartbeat while no member uses stability.
* `fork_detector` compares histories with other members, and `rivals` deals with another group of the same name.
* `rejoin` finds an evicted member its donor, and `lost` lists the messages that it gives up.
* `holding` takes up and drops topics, and `calls` carries requests between two members.
* `rpc_server` passes each request of another process to the part that owns its subject.
* `founders` shows a fixed roster to programs that expect one.
* `snapshots` decides when the journal gets a snapshot, and `recovery` takes a journal up again.
* `outgoing` gathers the messages of a burst into one frame. It decides nothing that a replay must repeat.

A part may query the protocol, but changes it only through `TCBHost.perform`, with an input that the journal keeps.
So a replay needs only `recovery`. No part assigns a field of the host.

Most parts see the host as a `core.MemberCore`. The five that begin, end or store an incarnation get the whole host:
`bootstrap`, `admission`, `rejoin`, `snapshots` and `recovery`. They use up to 18 of its names, so a narrower interface
would only turn attributes into callbacks.
"""
