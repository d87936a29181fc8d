"""The membership layers of the overlays. Each maintains a member's partial view, and opens and closes its links.

`partial_view` has their common base. `hyparview` serves CPTCast, and `spray` serves PC-broadcast. `arcs` is the part
that Spray shares with `cyclon`. `circulant` is a fixed overlay for experiments. They tell the dissemination layer of
each neighbour that comes or goes, and never look into a broadcast.
"""
