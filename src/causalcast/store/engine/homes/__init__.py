"""This package has the homes: keys whose writes all run at one site.

At a client's site, `routing` finds the home of a request, and `forwarding` decides what the client sees meanwhile.
`asking` sends the request, by a `direct` call if it can, and `pending` has it until its answer comes. At the home,
`serving` runs requests and `staging` makes entries of them. At both sites, `pacing` keeps bulk data out of the way.

In an exact store, `reading` lets a read see all earlier writes, and `key_uses` says which prefixes can be freed.

`directory` keeps the table of homes, and `patterns` orders its rows. `terms` is the protocol of a home, and `handover`
moves a home. `witnesses` keeps a restored site from voting. `contention` finds keys that lack a home, and
`library_homes` knows those of common libraries. `parts` makes all of these.
"""
