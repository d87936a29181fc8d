"""This package has the homes: keys whose writes all run at one site.

At a client's site, `routing` finds the home of a request, and `forwarding` decides what the client sees meanwhile.
`asking` sends the request, by a `direct` call if it can, and `pending` has it until its answer comes. At the home,
`serving` runs requests and `staging` makes entries of them. At both sites, `pacing` keeps bulk data out of the way.

In an exact store, `reading` lets a read see all earlier writes, and `key_uses` says which prefixes can be freed.

`directory` keeps the table of homes, `patterns` orders its rows, and `changes` decides on its versions. `terms` is the
protocol of a home, and `handover` moves a home. `witnesses` keeps a restored site from voting, and `dropped` has the
entries that such a site may have decided nevertheless. `contention` finds keys that lack a home, and `library_homes`
knows those of common libraries. `parts` makes all of these.

Every voter votes for every entry. Votes of only a majority would save messages, but one slow disk would then delay
each write.

A new table of homes waits for the timeline's horizon, in place of Raft's joint consensus. That needs every site. But
it also covers keys that were ordinary a moment ago, and a new list of sites can begin with an empty log.

A restarted voter waits for one of the sites that it could reach last. No rule can tell a restored snapshot from a
crash without the sites to which the voter has talked. Waiting for all of them would stop a home whenever one site is
dead and another restarts.

A read of an exact store does not go through the log, which would cost two syncs, and would send every reply to all
sites. A leader lease would make reads free, but would rest on clocks, and a silent site would stop all writes until
its lease ends.

A new leader converts the 10,000 TTLs that end soonest to its own clock, if the clocks differ by 20 ms or more.
"""
