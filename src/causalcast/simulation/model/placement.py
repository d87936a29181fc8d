"""Divides processes among regions in proportion to the regions' weights."""

import random
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate

from causalcast.simulation.model.portable import choose


def in_order(weights: Mapping[str, int], count: int) -> list[str]:
    """Return the regions of `count` processes, dealt in turns. The last turn follows the largest remainder method."""
    turns, rest = divmod(count, sum(weights.values()))
    seats, remainders = _quotas(weights, rest)
    seats.update(sorted(remainders, key=lambda name: -remainders[name])[: rest - seats.total()])
    return [name for turn in (*[weights] * turns, seats) for name in weights for _ in range(turn[name])]


def drawn(weights: Mapping[str, int], count: int, source: random.Random) -> list[str]:
    """Do what `in_order` does, but shuffle each turn, and draw the regions whose shares are rounded up."""
    weights = dict(sorted(weights.items()))  # so that the order of the rows has no effect
    total = sum(weights.values())
    turns, rest = divmod(count, total)
    found = []
    for _ in range(turns):
        left = dict(weights)
        for _ in range(total):
            found.append(_draw(left, source))
            left[found[-1]] -= 1
    seats, remainders = _quotas(weights, rest)
    last = list(seats.elements())
    while len(last) < rest:
        last.append(_draw(remainders, source))
        del remainders[last[-1]]
    return found + (choose(source, last, rest) if seats.total() else last)


def contiguous(weights: Mapping[str, int], count: int, *, as_tree: bool) -> list[str]:
    """Give each region consecutive processes, or `as_tree` those that are adjacent in a binary heap."""
    names = list(weights)
    ends = list(accumulate(weights.values()))
    walk = _left_to_right(0, count) if as_tree else range(count)
    found = {process: names[bisect_right(ends, step * ends[-1] // count)] for step, process in enumerate(walk)}
    return [found[process] for process in range(count)]


def filling(weights: Mapping[str, int], occupied: Iterable[str], source: random.Random | None) -> Iterator[str]:
    """Yield without end the region that is furthest below its share. Ties go by `source`, or else by the rows."""
    counts = Counter(occupied)
    total = sum(weights.values())
    while True:
        processes = counts.total() + 1
        deficits = {name: weight * processes - counts[name] * total for name, weight in weights.items()}
        largest = max(deficits.values())
        tied = [name for name, deficit in deficits.items() if deficit == largest]
        name = tied[0] if source is None else choose(source, sorted(tied), 1)[0]
        counts[name] += 1
        yield name


def _quotas(weights: Mapping[str, int], count: int) -> tuple[Counter[str], dict[str, int]]:
    """Return the whole part and the remainder of each region's share of `count`."""
    total = sum(weights.values())
    whole = Counter({name: count * weight // total for name, weight in weights.items()})
    return whole, {name: count * weight % total for name, weight in weights.items()}


def _draw(weights: Mapping[str, int], source: random.Random) -> str:
    ends = list(accumulate(weights.values()))
    return list(weights)[bisect_right(ends, int(source.random() * ends[-1]))]


def _left_to_right(node: int, count: int) -> Iterator[int]:
    """Walk a binary heap of `count` nodes in order. Of 7 nodes, that gives 3, 1, 4, 0, 5, 2, 6."""
    if node < count:
        yield from _left_to_right(2 * node + 1, count)
        yield node
        yield from _left_to_right(2 * node + 2, count)
