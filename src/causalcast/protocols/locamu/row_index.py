"""An index from each topic to its rows, where a row is the sequence of one origin's messages in one topic.

`routing` owns it, so that a subscription does not scan the rows of all other topics. It may list more rows than exist,
and is not stored.
"""

from causalcast.protocols.locamu.locamu import TreeLog
from causalcast.protocols.locamu.messages import Row


class RowIndex:
    """By topic, the message streams that a node has seen, has reported, or was told that a neighbour keeps.

    The index may list further streams, and is not stored. It is ordered by origin, so a replay is deterministic.
    """

    def __init__(self) -> None:
        self._origins: dict[str, set[str]] = {}
        self._size = 0

    def add(self, row: Row) -> None:
        """Add the stream `row` to the index, unless it is already listed."""
        origins = self._origins.setdefault(row[1], set())
        self._size += row[0] not in origins
        origins.add(row[0])

    def of(self, topic: str) -> list[Row]:
        """Return the message streams of `topic`, ordered by origin."""
        return [(origin, topic) for origin in sorted(self._origins.get(topic, ()))]

    def rebuild(self, log: TreeLog) -> None:
        """Rebuild the index so that it lists exactly the message streams of `log`. O(streams x neighbours)."""
        rows = set(log.seen)
        for link in log.links.values():
            rows.update(link.shown or ())
            rows.update(row for row, (_, keeps) in (link.told or {}).items() if keeps)
        self._origins = {}
        self._size = 0
        for row in rows:
            self.add(row)

    def prune(self, log: TreeLog) -> None:
        """Rebuild the index if more than half of its streams no longer exist."""
        if self._size > 2 * len(log.seen):
            self.rebuild(log)
