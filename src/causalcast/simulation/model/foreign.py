"""Formats of published networks and traces that the simulator does not read: their names, and how to convert them."""

import re
from typing import Final

from causalcast.simulation.model.distributions import InvalidModelError

CHURN_ADVICE: Final = (
    "Convert recorded churn to a .csv file with the columns time_s, process and event (join, leave or crash), "
    "with the run's names for the processes, and with overlapping outages of a process merged"
)

_BEGINNING: Final = 4096
"""Characters within which a format is recognized."""
_GRAPH_ADVICE: Final = (
    "For an overlay, convert it with NetworkX: g = nx.convert_node_labels_to_integers(nx.Graph(nx.{read})); "
    "g.remove_edges_from(list(nx.selfloop_edges(g))); nx.write_adjlist(g, 'overlay.txt'). "
    "For `regions`, save the latencies of its shortest paths as a square table"
)
_GRAPHS: Final = (
    ("GML", re.compile(r"^[ \t]*graph\s*\[\s", re.MULTILINE), "read_gml(FILE, label='id')"),
    ("GraphML", re.compile(r"<graphml\b"), "read_graphml(FILE)"),
)


def refuse_graph_formats(path: object, text: str) -> None:
    """Raise `InvalidModelError` if `text` is GML or GraphML, as the graphs of Shadow and the Topology Zoo are."""
    for name, signature, read in _GRAPHS:
        if signature.search(text[:_BEGINNING]):
            raise InvalidModelError(f"{path} is {name}, which is not read. {_GRAPH_ADVICE.format(read=read)}")


def is_json(text: str) -> bool:
    """Whether `text` begins as a JSON object does, or as an array of objects or arrays."""
    return re.match(r'\s*(\{\s*"|\[\s*[\[{])', text) is not None
