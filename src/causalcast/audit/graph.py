"""Cycles in large directed graphs, by arrays and without recursion."""

from typing import Any

import numpy as np

from causalcast.audit.arrays import Ints


def order_of(nodes: int, before: Ints, after: Ints) -> tuple[list[int], list[int]]:
    """Sort a graph's nodes topologically (Kahn), so that each edge from `before[i]` to `after[i]` goes forward.

    Returns the sorted nodes, and the nodes that lie on or behind a cycle. The second list is empty exactly if the graph
    has no cycle. Costs O(nodes + edges).
    """
    starts, heads = rows_of(nodes, before, after)
    waiting = np.bincount(after, minlength=nodes).tolist()
    ready = [node for node in range(nodes) if waiting[node] == 0]
    first = starts.tolist()
    target = heads.tolist()
    at = 0
    while at < len(ready):
        node = ready[at]
        at += 1
        for i in range(first[node], first[node + 1]):
            head = target[i]
            waiting[head] -= 1
            if waiting[head] == 0:
                ready.append(head)
    return ready, [node for node in range(nodes) if waiting[node] > 0]


def rows_of(nodes: int, before: Ints, after: Ints) -> tuple[Ints, Ints]:
    """Return the edges by their first node: those of node `i` lead to `heads[starts[i]:starts[i + 1]]`."""
    order = np.argsort(before, kind="stable")
    starts = np.zeros(nodes + 1, dtype=np.int64)
    np.cumsum(np.bincount(before, minlength=nodes), out=starts[1:])
    return starts, after[order]


def cycle(nodes: int, before: Ints, after: Ints) -> list[int]:
    """Return the nodes of a short cycle in the order of its edges, or an empty list if the graph has no cycle.

    Every node that cannot be sorted has a predecessor that cannot be sorted either, so a walk backwards ends in a
    cycle. A breadth-first search then finds the shortest cycle through the node at which the walk closed.
    """
    _, left = order_of(nodes, before, after)
    if not left:
        return []
    inside = np.zeros(nodes, dtype=bool)
    inside[left] = True
    keep = inside[before] & inside[after]
    before = before[keep]
    after = after[keep]
    back: dict[int, int] = dict(zip(after.tolist(), before.tolist(), strict=True))
    node = left[0]
    seen = set[int]()
    while node not in seen:
        seen.add(node)
        node = back[node]
    return _shortest(nodes, before, after, node)


def path_between(nodes: int, before: Ints, after: Ints, start: int, end: int) -> list[int]:
    """Return the nodes of a shortest path of at least one edge, both ends included, or nothing."""
    starts, heads = rows_of(nodes, before, after)
    came: dict[int, int] = {}
    frontier = [start]
    while frontier and end not in came:
        following: list[int] = []
        for node in frontier:
            for head in heads[starts[node] : starts[node + 1]].tolist():
                if head not in came:
                    came[head] = node
                    following.append(head)
        frontier = following
    if end not in came:
        return []
    path = [end]
    while len(path) == 1 or path[-1] != start:
        path.append(came[path[-1]])
    return path[::-1]


def _shortest(nodes: int, before: Ints, after: Ints, node: int) -> list[int]:
    found: Any = path_between(nodes, before, after, node, node)
    return [int(each) for each in found[:-1]]
