"""This package runs a client's request at another site. Homes and places both use it.

At the client's site, `requests` builds the request, adds what follows in the client's pipeline, and sends scripts when
the other site lacks them. `calls` carries a request to one site. There, `execution` gives it a client, its scripts and
its check of WATCH. `draining` lets the requests that are under way end before the site does. `taking` puts
back what the `pops` of a client that has gone have taken.
"""
