"""The clock of a large topic, in blocks of origins.

How many messages of one origin are in the past of each message does not depend on the other origins. So the driver only
sorts the immediate dependencies topologically (into a `TopologicalOrder`, at linear cost, spooled to disk). Each
executor follows them for a block of origins, and the checks read the blocks that they need from the shared folder.

The checks run by process, not by block. A task for each block would need all deliveries, which are as large as the
clock, and several checks compare columns of different blocks.
"""

import tempfile
from array import array
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, override

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints, starts_of
from causalcast.audit.broadcasts.causality.closure_many_origins import Predecessors
from causalcast.audit.engine.base import StageEngine
from causalcast.audit.engine.depot import Stored, store

type Cells = NDArray[np.int32]

LARGE: Final = 2**28
"""Cells (messages times origins, 4 bytes each) from which on a clock of many origins is made in blocks."""
BLOCK: Final = 2**26
"""The most cells of a block, unless a single origin needs more."""
SPARSE: Final = 8
"""The mean number of dependencies of a message up to which the replay keeps them all, for its quick test of order."""


@dataclass(frozen=True, slots=True)
class TopologicalOrder:
    """Spans of consecutive messages of one origin, each span after all messages that it depends on.

    Span `i` is the messages `first[i]:end[i]`. Only its first message has dependencies on other origins, which are
    `causes[edges[i]:edges[i + 1]]`. `starts` and `owner` are as in `TopicClock`.
    """

    starts: Ints
    owner: Cells
    first: Ints
    end: Ints
    edges: Ints
    causes: Cells

    def block(self, origins: range) -> Cells:
        """Return the rows of `TopicClock.past` for some origins. Costs (messages + dependencies) x origins."""
        # Until the end a message counts itself, so that a dependency is one row.
        reach = np.zeros((self.owner.size, len(origins)), dtype=np.int32)
        for first, end, low, high in zip(self.first, self.end, self.edges, self.edges[1:], strict=False):
            origin = int(self.owner[first])
            start = self.starts[origin]
            row = reach[self.causes[low:high]].max(axis=0, initial=0)
            reach[first:end] = np.maximum(row, reach[first - 1]) if first > start else row
            if origin in origins:
                reach[first:end, origin - origins.start] = np.arange(first - start + 1, end - start + 1)
        past = np.empty(reach.shape[::-1], dtype=np.int32)
        for at in range(0, len(reach), 1024):  # in tiles that fit the processor's cache
            past[:, at : at + 1024] = reach[at : at + 1024].T
        for i, origin in enumerate(origins):
            past[i, self.starts[origin] : self.starts[origin + 1]] -= 1
        return past

    def predecessors(self) -> Predecessors | None:
        """Return all edges of the order, or `None` if they are too many to keep in memory."""
        if self.causes.size > SPARSE * self.owner.size:
            return None
        own = np.flatnonzero(self.owner[1:] == self.owner[:-1])
        effect = np.concatenate((np.repeat(self.first, np.diff(self.edges)), own + 1))
        return Predecessors(effect.astype(np.int32), np.concatenate((self.causes, own)).astype(np.int32))


class Sorting:
    """Makes a `TopologicalOrder`.

    A cycle is broken at the same edge as in `closure.close`, so both give the same findings. `contradictions` lists
    those edges.
    """

    def __init__(self, starts: Ints, owner: Cells, dependencies: Iterable[tuple[Ints, Ints]]) -> None:
        """Take the dependencies of each origin in turn: rising messages, and the message that each depends on."""
        self._starts = starts
        self._owner = owner
        sizes = np.zeros(owner.size, dtype=np.int64)

        def counted() -> Iterator[Ints]:
            for effect, cause in dependencies:
                np.add.at(sizes, effect, 1)
                yield cause

        self._causes = _spooled(counted())
        self._edges = starts_of(sizes)
        self._heads = np.union1d(np.flatnonzero(sizes), starts)
        self._next = starts[:-1].copy()
        """The first message of each origin that is not scheduled."""
        self._postponed: dict[int, Cells] = {}
        """By origin, the dependencies that were removed from a message to break a cycle. Its next message gets them."""
        self._spans = array("q")
        self.contradictions: dict[tuple[int, int], tuple[int, int]] = {}

    def schedule(self) -> TopologicalOrder:
        causes = _spooled(self._in_order())
        first, end, sizes = np.array(self._spans, dtype=np.int64).reshape(-1, 3).T.copy()
        return TopologicalOrder(self._starts, self._owner, first, end, starts_of(sizes), causes)

    def _in_order(self) -> Iterator[Cells]:
        """Schedule span after span, and yield the dependencies of each."""
        ends = self._starts[1:]
        awaited = np.full(ends.size, -1, dtype=np.int64)
        ready = deque(range(ends.size))
        while ready or (awaited >= 0).any():
            cycle = not ready
            origin = int((awaited >= 0).argmax()) if cycle else ready.popleft()
            first = int(self._next[origin])
            causes = self._causes[self._edges[first] : self._edges[first + 1]]
            if origin in self._postponed:
                causes = np.union1d(causes, self._postponed[origin])
            late = causes[causes >= self._next[self._owner[causes]]]
            if late.size and not cycle:
                awaited[origin] = late[late.size // 2]
                continue
            awaited[origin] = -1
            self._postponed.pop(origin, None)
            end = int(self._heads[np.searchsorted(self._heads, first, "right")])
            if cycle:
                causes = self._break_cycle(origin, causes, late)
                end = first + 1
            self._spans.extend((first, end, causes.size))
            yield causes
            self._next[origin] = end
            woken = np.flatnonzero((awaited >= first) & (awaited < end))
            awaited[woken] = -1
            ready.extend(woken.tolist())
            if end < ends[origin]:
                ready.append(origin)

    def _break_cycle(self, origin: int, causes: Cells, late: Cells) -> Cells:
        """Return the dependencies of an origin's next message, each lowered to a message that is scheduled."""
        self._postponed[origin] = late
        for cause in {int(self._owner[cause]): cause for cause in np.sort(late).tolist()}.values():
            self.contradictions.setdefault((origin, cause), (int(self._next[origin]), cause))
        owners = self._owner[causes]
        lowered: Cells = np.minimum(causes, self._next[owners] - 1)  # type: ignore[assignment]
        return lowered[lowered >= self._starts[owners]]


class BlockedPast:
    """`TopicClock.past` in blocks, indexed like the array: by an origin, a slice or an array, and by messages.

    Without a shared folder, a process that needs a block computes it and keeps it in a temporary file.
    """

    def __init__(self, schedule: TopologicalOrder, engine: StageEngine | None) -> None:
        self._origins = range(schedule.starts.size - 1)
        self._width = max(1, BLOCK // schedule.owner.size)
        self._blocks = [self._origins[at : at + self._width] for at in self._origins[:: self._width]]
        self._schedule = store(schedule, engine.folder if engine else None)
        self._stored: list[Stored[Cells]] = []
        self._mapped: dict[int, Cells] = {}
        if engine is not None and engine.folder is not None:
            stage = partial(_compute, self._schedule, engine.folder)
            self._stored = engine.run(f"Computing the clock in {len(self._blocks)} blocks", stage, self._blocks).results

    @override
    def __getstate__(self) -> dict[str, Any]:
        return self.__dict__ | {"_mapped": {}}

    def __getitem__(self, key: Any) -> Cells:
        origins, messages = key if isinstance(key, tuple) else (key, slice(None))
        width = self._width
        if isinstance(origins, slice):
            low, high, _ = origins.indices(len(self._origins))
            firsts = range(low - low % width, high, width)
            return np.concatenate([self._block(at // width)[max(low - at, 0) : high - at, messages] for at in firsts])
        if np.ndim(origins) == 0:
            found: Cells = self._block(origins // width)[origins % width, messages]
            return found
        origins, messages = np.broadcast_arrays(origins, messages)
        found = np.empty(origins.shape, dtype=np.int32)
        number = origins // width
        for each in np.unique(number).tolist():
            mine = number == each
            found[mine] = self._block(each)[origins[mine] % width, messages[mine]]
        return found

    def _block(self, number: int) -> Cells:
        if number not in self._mapped:
            origins = self._blocks[number]
            self._mapped[number] = (
                self._stored[number].get()
                if self._stored
                else _spooled([self._schedule.get().block(origins)]).reshape(len(origins), -1)
            )
        return self._mapped[number]


def _compute(schedule: Stored[TopologicalOrder], folder: Path, origins: range) -> Iterator[Stored[Cells]]:
    yield store(schedule.get().block(origins), folder)


def _spooled(parts: Iterable[Ints | Cells]) -> Cells:
    """Return arrays joined into one, which is mapped from a temporary file. The file goes when the result does."""
    with tempfile.TemporaryFile(prefix="causalcast-") as file:
        for part in parts:
            file.write(np.ascontiguousarray(part, dtype=np.int32).data)
        file.flush()
        return np.asarray(np.memmap(file, np.int32, "r")) if file.tell() else np.zeros(0, dtype=np.int32)
