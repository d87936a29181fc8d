"""This package runs a client's request at another site. Homes and places both use it.

At the client's site, `requests` builds the request, adds what follows in the client's pipeline, and sends scripts when
the other site lacks them. `calls` carries a request to one site. There, `execution` gives it a client, its scripts and
its check of WATCH. `draining` lets the requests that are under way end before the site does. `taking` puts
back what the `pops` of a client that has gone have taken.

While a link is saturated, its queue beyond 64 MiB goes to the backlog, and writers do not wait for it. `home-timeout`
is extended by up to two minutes, and bulk writers are slowed so that locks do not wait behind them.

A pop that has been forwarded waits for its reply, even past its timeout. If its client disconnects, the site puts the
element back. At a place, the element is lost if the holder crashes or is unreachable for over a minute.
"""
