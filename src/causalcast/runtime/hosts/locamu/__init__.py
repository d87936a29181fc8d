"""This package hosts LoCaMu. `host` runs a node, `mesh` keeps its links, and `search` finds nodes that have moved."""
