"""The shape of a tree, read from paths: `hq.2.door` is a child of `hq.2`, which is a child of the root `hq`.

Two paths tell their distance and who lies between them, so no node needs a map of the tree.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final, TypeAlias

from causalcast.model import InvalidNameError, ProcessId

Path: TypeAlias = str

CACHED_PAIRS: Final = 65_536

HERE: Final = "@."
"""The topic whose messages never leave their publisher, which only writes them to its journal."""
UP: Final = "@.."
"""The topic that only its publisher's ancestors receive. No node has the path `..`, so it cannot name a subtree."""
LABELLED: Final = "@/"
"""The start of a topic that holds a label (a broadcast's routing key), see `labels`.

It cannot name a subtree, as it has a slash.
"""


def parent(path: Path) -> Path:
    """The path one hop nearer to the root; empty for the root."""
    return path.rpartition(".")[0]


def lineage(path: Path) -> Iterator[Path]:
    """Yield `path`, and then each path above it up to the root."""
    while path:
        yield path
        path = parent(path)


def is_within(path: Path, top: Path) -> bool:
    """Whether a node is `top` or lies below it."""
    return f"{path}.".startswith(f"{top}.")


@lru_cache(CACHED_PAIRS)
def distance(one: Path, other: Path) -> int:
    """Return the number of hops between two nodes of the tree."""
    first = one.split(".")
    second = other.split(".")
    hops = len(first) + len(second)
    for step, same in zip(first, second, strict=False):
        if step != same:
            break
        hops -= 2
    return hops


@lru_cache(CACHED_PAIRS)
def fork(one: Path, other: Path) -> Path:
    """Return the lowest common ancestor of two nodes, which may be one of them."""
    while one and not is_within(other, one):
        one = parent(one)
    return one


def is_sideways(one: Path, other: Path, f: int) -> bool:
    """Whether two nodes lie on different branches, and a detour around f nodes can pass above their common ancestor.

    With f = 1, `hq.g.a` and `hq.g.b` qualify, since `hq` stands in for `hq.g`. `hq.g` and `hq.h` do not.
    """
    top = fork(one, other)
    return top not in {one, other} and top.count(".") >= f


def on_way(start: Path, node: Path, end: Path) -> bool:
    """Whether the tree path from `start` to `end`, both included, passes `node`."""
    return distance(start, node) + distance(node, end) == distance(start, end)


@lru_cache(CACHED_PAIRS)
def between(start: Path, end: Path) -> frozenset[Path]:
    """The nodes on the tree path from `start` to `end`, without these two."""
    ancestors = {*lineage(start), *lineage(end)} - {start, end}
    return frozenset(node for node in ancestors if on_way(start, node, end))


@lru_cache(CACHED_PAIRS)
def hops_to_scope(path: Path, topic: str) -> int:
    """The hops from a node to the subtree to which a topic `NAME@PATH` is limited; 0 for an unlimited topic."""
    _, at, top = topic.rpartition("@")
    return 0 if not at or is_within(path, top) else distance(path, top)


class Layout:
    """A complete tree that is laid out from a list of all names, as the simulator and the model checker need it.

    Names with dots are their own paths. Names without fill a tree level by level, `children` below each node.
    Raises `InvalidNameError` unless the names form one tree.
    """

    def __init__(self, names: tuple[ProcessId, ...], children: int) -> None:
        self.paths: dict[ProcessId, Path] = {name: name for name in names}
        if not any("." in name for name in names):
            for index, name in enumerate(names[1:]):
                self.paths[name] = f"{self.paths[names[index // children]]}.{name}"
        self.edges: dict[ProcessId, list[ProcessId]] = {name: [] for name in names}
        named = {path: name for name, path in self.paths.items()}
        for path in sorted(named, key=len)[1:]:
            if parent(path) not in named:
                raise InvalidNameError(f"{path!r} has no parent in the tree: name the nodes as in hq, hq.1, hq.1.a")
            self.edges[named[path]].append(named[parent(path)])
            self.edges[named[parent(path)]].append(named[path])

    def within(self, name: ProcessId, hops: int) -> dict[ProcessId, Path]:
        """Return the other nodes at most `hops` away, nearest first, in time proportional to their number."""
        found = {}
        ring = [name]
        while ring and hops:
            ring = [peer for each in ring for peer in self.edges[each] if peer != name and peer not in found]
            found.update({peer: self.paths[peer] for peer in ring})
            hops -= 1
        return found


layout: Final = lru_cache(4)(Layout)
"""Returns a cached `Layout`, so that all nodes of a simulation share one."""
