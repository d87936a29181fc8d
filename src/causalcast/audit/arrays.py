"""Helpers for NumPy columns: ranges of consecutive numbers, and rows grouped or sorted by several columns.

The audit keeps many small lists as one long column and an array `starts`: list `i` is `column[starts[i]:starts[i +
1]]`. These functions work on all such lists at once, without a loop in Python.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

type Ints = NDArray[np.int64]
type Bools = NDArray[np.bool_]

AT_ONCE: Final = 2**22
"""The most cells of a temporary matrix, such as one process's messages by all origins."""


def expand(parts: list[tuple[Ints, Ints]]) -> Ints:
    """Return every number of some ranges once, sorted. Each part has the first and last numbers of its ranges."""
    first = np.concatenate([a for a, _ in parts])
    last = np.concatenate([b for _, b in parts])
    order = np.argsort(first, kind="stable")
    first = first[order]
    last = np.maximum.accumulate(last[order])
    head = np.ones(first.size, dtype=bool)
    head[1:] = first[1:] > last[:-1] + 1
    at = np.flatnonzero(head)
    last = last[np.append(at[1:], first.size) - 1]
    first = first[at]
    sizes = last - first + 1
    ends = np.cumsum(sizes)
    numbers: Ints = np.arange(int(ends[-1])) + np.repeat(first - (ends - sizes), sizes)
    return numbers


def spans(numbers: Ints) -> list[tuple[int, int]]:
    """Return the first and last value of each range of consecutive values in a sorted array."""
    if numbers.size == 0:
        return []
    heads = np.flatnonzero(np.r_[True, np.diff(numbers) > 1])
    ends = np.append(heads[1:], numbers.size) - 1
    return list(zip(numbers[heads].tolist(), numbers[ends].tolist(), strict=True))


def merge(spans: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Join ranges that touch or overlap."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(spans):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return merged


def range_members(first: Ints, sizes: Ints) -> Ints:
    """Return the numbers of several ranges, range after range: `sizes[i]` numbers from `first[i]` on."""
    ends = np.cumsum(sizes)
    found: Ints = np.arange(int(ends[-1]) if ends.size else 0) + np.repeat(first - (ends - sizes), sizes)
    return found


def starts_of(sizes: Ints) -> Ints:
    """Return the index at which each part of the given sizes begins, followed by the end of the last part."""
    return np.concatenate((np.zeros(1, dtype=np.int64), np.cumsum(sizes, dtype=np.int64)))


def heads_of(*columns: Ints) -> NDArray[np.bool_]:
    """Mark the rows that differ from the row before in any of the columns."""
    heads = np.zeros(columns[0].size, dtype=bool)
    heads[:1] = True
    for column in columns:
        heads[1:] |= column[1:] != column[:-1]
    return heads


def equal_ranges(*columns: Ints) -> Iterator[slice]:
    """Yield a slice for each range of neighbouring rows that are equal in all columns."""
    heads = np.flatnonzero(heads_of(*columns)).tolist()
    yield from (slice(first, last) for first, last in pairwise([*heads, columns[0].size]))


def keys_of(*columns: Ints) -> Ints:
    """Return a number for each row: numbers compare as the rows do, column after column.

    The columns are laid side by side in 63 bits where they fit, and are replaced by their ranks where they do not.
    """
    if columns[0].size == 0:
        return np.zeros(0, dtype=np.int64)
    key, reach = _from_zero(columns[0])
    for column in columns[1:]:
        following, width = _from_zero(column)
        if reach * width >= _LARGEST:
            key, reach = _ranks(key)
        if reach * width >= _LARGEST:
            following, width = _ranks(following)
        if reach == 1:
            key = following
        elif width > 1:
            key *= width
            key += following
        reach *= width
    return key


_LARGEST: Final = 2**63


def _from_zero(column: Ints) -> tuple[Ints, int]:
    """Return a column shifted to begin at 0, and a number above all its values."""
    low = int(column.min())
    high = int(column.max())
    if high - low >= _LARGEST:
        return _ranks(column)
    if low == high:
        return np.zeros(column.size, dtype=np.int64), 1
    return np.subtract(column, low, dtype=np.int64), high - low + 1


def _ranks(column: Ints) -> tuple[Ints, int]:
    values, ranks = np.unique(column, return_inverse=True)
    return ranks.astype(np.int64), int(values.size)


def order_of(*columns: Ints) -> Ints:
    """Return the stable order of the rows, by the first column, then the next."""
    key = keys_of(*columns)
    if bool((key[1:] >= key[:-1]).all()):
        return np.arange(key.size)
    return np.argsort(key, kind="stable")


def portions(size: int, width: int) -> Iterator[slice]:
    """Split `size` columns of `width` cells into slices of at most `AT_ONCE` cells, and at least one column."""
    step = max(AT_ONCE // max(width, 1), 1)
    return (slice(start, start + step) for start in range(0, size, step))
