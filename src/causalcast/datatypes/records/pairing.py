"""This module finds the items of a list again after a class has sorted the list, and perhaps changed some fields.

Items are paired by as many fields as agree. Suppose that the tasks (15, done, 0) and (11, open, 0) come back sorted and
numbered, as (11, open, 0) and (15, done, 1). Both lists have the same pairs of hour and state, so these two fields
identify a task, and only the number of one task has changed.
"""

from collections import Counter, defaultdict, deque
from typing import Any, TypeAlias

_Row: TypeAlias = dict[object, str]


def in_order_of(given: list[Any], found: list[Any]) -> list[Any]:
    """Return the items of `found`, each at the position of its counterpart in `given`, which is equally long.

    Items that cannot be told apart keep their order. The cost is O(items * fields ** 2).
    """
    rows = [_row(item) for item in (*given, *found)]
    size = len(given)
    fields = [name for name in rows[0] if all(name in row for row in rows)] if rows else []
    best: list[int] = [0] * len(rows)
    most = 0
    tried: set[object] = set()
    for first in fields:
        if first in tried:
            continue
        labels, agreeing = _labels(rows, size, list(dict.fromkeys((first, *fields))))
        tried.update(agreeing)
        if len(agreeing) > most:
            best = labels
            most = len(agreeing)
    by_label = defaultdict[int, deque[Any]](deque)
    for label, item in zip(best[size:], found, strict=True):
        by_label[label].append(item)
    return [by_label[label].popleft() for label in best[:size]]


def _labels(rows: list[_Row], size: int, fields: list[object]) -> tuple[list[int], list[object]]:
    """Label the rows by their values, using each field that leaves the first `size` rows with the labels of the rest.

    Returns the labels, and the fields that were used.
    """
    labels = [0] * len(rows)
    agreeing = []
    for name in fields:
        numbers: dict[tuple[int, str], int] = {}
        finer = [numbers.setdefault((label, row[name]), len(numbers)) for label, row in zip(labels, rows, strict=True)]
        if Counter(finer[:size]) == Counter(finer[size:]):
            labels = finer
            agreeing.append(name)
    return labels, agreeing


def _row(item: object) -> _Row:
    """Return the fields of a model, a dict or a tuple as texts. Any other value has one field."""
    if isinstance(item, dict):
        return {name: repr(value) for name, value in item.items()}
    return dict(enumerate(map(repr, item if isinstance(item, list) else [item])))
