"""The cell: a number or a string that can be assigned, added to and patched."""

import math
from bisect import bisect_right
from collections.abc import Callable
from functools import reduce
from itertools import groupby, takewhile
from operator import itemgetter
from typing import Any, ClassVar, Self, override

import msgspec

from causalcast.datatypes.core.base import PACKED_ENTRIES, DataType, encode
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.timeline import Context, Timestamp, dot_of, epoch_of, series_of
from causalcast.datatypes.core.values import checked_integer, checked_number, checked_text, refusal

ASSIGN, PATCH = range(2)
MAX_OFFSET = 1 << 24
"""The greatest offset of a range: a few bytes sent make every member allocate that much padding."""
CHECKPOINT_DISTANCES = (4096, 256, 16)
"""A replay keeps the values it had this many patches before the end, where the next late patch is likely to fall."""
_STALE = ...
_BIG_INTEGER = 1  # MessagePack extension: sums may outgrow its 64 bits


class RunningSum(msgspec.Struct, array_like=True, gc=False):
    """The additions of one author in one epoch. Of `count` additions the first `removed_count` are removed."""

    last: Timestamp
    count: int
    total: Any
    removed_count: int = 0
    removed_total: Any = 0
    first: int = 0
    """The counter of the batch that began it. An author that removes its own sum begins another in the same series."""

    @property
    def live(self) -> bool:
        """Whether some of the additions are not removed."""
        return self.count > self.removed_count


class _StoredCell(msgspec.Struct, array_like=True, gc=False):
    base: Any
    assigned: list[tuple[Timestamp, Any]] = []
    sums: list[RunningSum] = []
    patches: list[tuple[Timestamp, Any]] = []


_decode = msgspec.msgpack.Decoder(_StoredCell, ext_hook=lambda _, digits: int(bytes(digits))).decode


class Cell(DataType):
    """A variable. An operation is *live* unless an assignment or a reset has seen it.

    The value is the last live assignment in arbitration order, plus the live additions, then the live patches in
    arbitration order. An addition that has seen a live patch comes after it: its author sends it as a patch while
    that one is unsettled. `None` is no value. An edit that does not fit the value, such as an addition to a string
    that was assigned concurrently, has no effect.

    Additions take constant space for each author and epoch. Patches are kept until they are settled, and the first
    read after one has arrived out of order replays them from the last checkpoint before it. Subclasses may replace
    `plus`, `patched` and `replayed`.
    """

    code: ClassVar[str] = "c"
    title: ClassVar[str] = "cell"
    saved_whole: ClassVar[bool] = True

    cached: Any = None
    """The value, or `_STALE`. A settled cell has nothing else."""
    assigned: list[tuple[Timestamp, Any]] = msgspec.field(default_factory=list)
    """The live assignments that are not settled. There are several only if they are concurrent."""
    sums: dict[bytes, RunningSum] = msgspec.field(default_factory=dict)
    """The unsettled additions, by `Context.series`."""
    base: Any = None
    """The settled value beneath `sums` and `patches`, while there are any."""
    patches: list[tuple[Timestamp, Any]] = msgspec.field(default_factory=list)
    """The live patches that are not settled, in arbitration order."""
    checkpoints: tuple[tuple[int, Any], ...] = ()
    """Ascending numbers of patches, each with the value after so many. Only a cache."""

    @property
    def value(self) -> Any:
        """The current value. It is computed only if `cached` is stale."""
        if self.cached is _STALE:
            value = self._summed(self._start(), self.sums) if self.sums else self._start()
            self.cached = self._replay(value) if self.patches else value
        return self.cached

    @staticmethod
    def plus(value: Any, amount: int) -> Any:
        """Return the value after an addition; total and pure."""
        if value is None:
            return amount
        return value if isinstance(value, (str, bytes)) else value + amount

    @staticmethod
    def patched(value: Any, patch: Any) -> Any:
        """Return the value after a patch.

        A patch is a float to add, or `(offset, part)` to write. An `offset` of `None` stands for the end.
        """
        if isinstance(patch, float):
            if isinstance(value, (str, bytes)):
                return value
            total = (value or 0) + patch
            return 0.0 if math.isnan(total) else total  # opposite infinities
        offset, part = patch
        if value is None:
            value = part[:0]
        if type(value) is not type(part):
            return value
        if offset is None:
            return value + part
        padding = "\0" if isinstance(part, str) else b"\0"
        return value[:offset].ljust(offset, padding) + part + value[offset + len(part) :]

    def replayed(self, value: Any, patches: list[tuple[Timestamp, Any]]) -> Any:
        """Return the value after several patches. Consecutive appends copy it once."""
        for appends, alike in groupby(map(itemgetter(1), patches), _is_append):
            if appends:
                parts = [part for _, part in alike]
                value = parts[0][:0] if value is None else value
                if fitting := [part for part in parts if type(part) is type(value)]:
                    value += value[:0].join(fitting)
            else:
                value = reduce(self._edited, alike, value)
        return value

    def addition(self, amount: float) -> Any:
        """Return the operation that adds `amount`. Floats are patches, since their sum depends on the order."""
        if self.patches or isinstance(amount, float) or isinstance(self.value, float):
            return PATCH, amount
        return amount

    @override
    def apply(self, operation: Any, context: Context) -> None:
        if type(operation) is int:
            self.add(operation, context)
        elif operation[0] == ASSIGN:
            self.assign(operation[1], operation[2], context)
        elif operation[0] == PATCH:
            self.patch(operation[1], context)
        else:
            raise ValueError(f"unknown operation {operation!r:.40}")

    @staticmethod
    @override
    def is_ordered_by_clock(operation: Any) -> bool:
        return isinstance(operation, tuple | list) and operation[0] == PATCH

    def assign(self, value: Any, observed: Any, context: Context) -> None:
        """Replace what `context` has seen by `value`."""
        self._remove(observed, context)
        self.assigned.append((context.timestamp, value))
        self.cached = _STALE

    def add(self, amount: int, context: Context) -> None:
        """Add to the author's running sum. An author whose cell has `patches` must use `patch` instead."""
        if self.patches:
            self.settle(context.horizon)  # the patches that the author had settled come first
            self.checkpoints = ()
        running = self.sums.get(context.series)
        if running is None:
            self._keep_base()
            self.sums[context.series] = RunningSum(context.timestamp, 1, amount, 0, 0, context.counter)
        else:
            running.last = context.timestamp
            running.count += 1
            running.total += amount
        if type(self.cached) is int and not self.patches:
            self.cached += amount
        else:
            self.cached = _STALE

    def patch(self, patch: Any, context: Context) -> None:
        """Edit the value. An integer is added; anything else goes to `patched`."""
        self._keep_base()
        patches = self.patches
        at = bisect_right(patches, context.timestamp, key=itemgetter(0)) if context.missed else len(patches)
        while at < len(patches) and context.saw(patches[at][0]):  # of the same batch, under another label
            at += 1
        patches.insert(at, (context.timestamp, patch))
        while self.checkpoints and self.checkpoints[-1][0] > at:
            self.checkpoints = self.checkpoints[:-1]
        if at == len(patches) - 1 and self.cached is not _STALE:
            self.cached = self._edited(self.cached, patch)
        else:
            self.cached = _STALE

    def defer(self) -> None:
        """Leave the patches that follow to the next read, which applies them together."""
        self._keep_base()
        self.cached = _STALE

    def retract(self, value: Any) -> None:
        """Take back the last of several patches; `value` is the value before it."""
        self.patches.pop()
        self.cached = value
        self.checkpoints = ()

    @override
    def observed(self) -> Any:
        if not self.sums:
            return None
        return {series: (running.count, str(running.total)) for series, running in self.sums.items()}

    @override
    def reset(self, observed: Any, context: Context) -> None:
        self._remove(observed, context)
        self.cached = _STALE

    def discard(self, unwanted: Callable[[Timestamp], bool]) -> None:
        """Drop unsettled operations by their timestamps. A running sum goes whole and must not be continued."""
        self._keep_base()
        self.assigned = [entry for entry in self.assigned if not unwanted(entry[0])]
        self.patches = [entry for entry in self.patches if not unwanted(entry[0])]
        self.sums = {series: running for series, running in self.sums.items() if not unwanted(running.last)}
        self.cached = _STALE
        self.checkpoints = ()

    def timestamps(self) -> list[Timestamp]:
        """Return the timestamps of the live operations that are not settled; of a running sum, the last."""
        sums = [running.last for running in self.sums.values() if running.live]
        return [timestamp for timestamp, _ in self.assigned + self.patches] + sums

    @override
    def settle(self, horizon: int) -> bool:
        if self.assigned:
            # A reset may still come that has seen everything here but an unsettled assignment.
            if any(epoch_of(timestamp) > horizon for timestamp, _ in self.assigned):
                return False
            self.base = self._start()
            self.assigned = []
        if self.sums:
            done = [series for series, running in self.sums.items() if epoch_of(running.last) <= horizon]
            self.base = self._summed(self.base, {series: self.sums.pop(series) for series in done})
        if self.patches and not any(running.live for running in self.sums.values()):
            folded = list(takewhile(lambda entry: epoch_of(entry[0]) <= horizon, self.patches))
            self.base = self.replayed(self.base, folded)
            self.checkpoints = ()
            del self.patches[: len(folded)]
        if self.sums or self.patches:
            return False
        self.cached = self.value
        self.base = None
        return True

    @override
    def read(self) -> Any:
        return self.value

    @override
    def exists(self) -> bool:
        return self.value is not None

    @override
    def compact(self) -> bool:
        return len(self.patches) <= PACKED_ENTRIES

    def copy(self) -> Self:
        """Return an independent cell with the same state."""
        sums = {series: msgspec.structs.replace(running) for series, running in self.sums.items()}
        return msgspec.structs.replace(self, assigned=self.assigned[:], sums=sums, patches=self.patches[:])

    @override
    def saving(self, operation: Any) -> Any:
        sums = {series: msgspec.structs.replace(running) for series, running in self.sums.items()}
        return self.cached, self.assigned[:], sums, self.base, self.patches, len(self.patches)

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        self.cached, self.assigned, self.sums, self.base, self.patches, count = saved
        del self.patches[count:]  # a member's own operations only append to the list, or replace it
        self.checkpoints = ()

    @override
    def dump(self) -> bytes:
        if not (self.assigned or self.sums or self.patches):
            return encode((_widened(self.value),))
        sums = [
            (each.last, each.count, _widened(each.total), each.removed_count, _widened(each.removed_total), each.first)
            for each in self.sums.values()
        ]
        return encode((_widened(self.base), self.assigned, sums, self.patches))

    @classmethod
    @override
    def load(cls, data: bytes) -> Self:
        stored = _decode(data)
        if not (stored.assigned or stored.sums or stored.patches):
            return cls(stored.base)
        sums = {series_of(running.last): running for running in stored.sums}
        return cls(_STALE, stored.assigned, sums, stored.base, stored.patches)

    def _keep_base(self) -> None:
        """Before a settled cell takes an operation, keep its value in `base`."""
        if not (self.assigned or self.sums or self.patches):
            self.base = self.value

    def _remove(self, observed: Any, context: Context) -> None:
        """Remove the operations that `context` has seen. `observed` says how much of each running sum that is."""
        self.base = None
        self.checkpoints = ()
        if context.missed:
            self.assigned = [entry for entry in self.assigned if not context.saw(entry[0])]
            self.patches = [entry for entry in self.patches if not context.saw(entry[0])]
        else:
            self.assigned = []
            self.patches = []
        if not self.sums:
            return
        # Another's sum stays until it is settled, even if nothing of it is live: its author may continue it.
        for series, running in list(self.sums.items()):
            author = dot_of(running.last)[0]
            if author == context.origin:
                del self.sums[series]
            elif context.saw(running.last):
                running.removed_count = running.count
                running.removed_total = running.total
            elif observed and series in observed and running.first <= context.missed[author]:
                count, total = observed[series]
                if count > running.removed_count:
                    running.removed_count = count
                    running.removed_total = int(total)

    def _replay(self, start: Any) -> Any:
        """Return `start` after all patches, going on from the last checkpoint and keeping new ones."""
        patches = self.patches
        kept = list(self.checkpoints)
        done, value = kept[-1] if kept else (0, start)
        for distance in CHECKPOINT_DISTANCES:
            # Aligned, so that a checkpoint lasts until the end has moved on by its distance.
            if (stop := (len(patches) // distance - 1) * distance) > done:
                value = self.replayed(value, patches[done:stop])
                done = stop
                kept.append((done, value))
        self.checkpoints = tuple(
            (count, each)
            for count, each in kept
            if any(count % d == 0 and len(patches) - count < 2 * d for d in CHECKPOINT_DISTANCES)
        )
        return self.replayed(value, patches[done:])

    def _start(self) -> Any:
        """Return the value beneath the additions and patches: the winning assignment, or else `base`."""
        return max(self.assigned)[1] if self.assigned else self.base

    def _summed(self, value: Any, sums: dict[bytes, RunningSum]) -> Any:
        # Series sort by epoch, so a float is rounded alike however many of them a member has settled.
        for series in sorted(sums):
            running = sums[series]
            if running.live:
                value = self.plus(value, running.total - running.removed_total)
        return value

    def _edited(self, value: Any, patch: Any) -> Any:
        return self.plus(value, patch) if type(patch) is int else self.patched(value, patch)


class SharedCell(Shared[Cell]):
    """A number or a string. Of concurrent assignments the last counts; concurrent edits all apply to it."""

    __slots__ = ()

    @property
    @override
    def value(self) -> int | float | str | bytes | None:
        """The current value, or None."""
        value: int | float | str | bytes | None = self._state().value
        return value

    def set(self, value: float | str | bytes) -> None:
        """Assign a number or a string."""
        if isinstance(value, str):
            value = checked_text(value, "a cell's value")
        elif isinstance(value, (int, float)):
            value = checked_number(value, "a cell's value")
        elif isinstance(value, bytes):
            value = bytes(memoryview(value))
        else:
            raise refusal(value, "a cell's value", "a number, a str or bytes; a register holds other values")
        self._document.write(self._path, (ASSIGN, value, self._state().observed()))

    def increment(self, amount: float = 1) -> None:
        """Add to the number; an empty cell counts as 0."""
        cell = self._state()
        if isinstance(cell.value, (str, bytes)):
            raise refusal(cell.value, "incremented", "set() to assign a number first")
        self._document.write(self._path, cell.addition(checked_number(amount, "an amount")))

    def append(self, part: str | bytes) -> None:
        """Append to the string."""
        self._patch(None, part)

    def set_range(self, offset: int, part: str | bytes) -> None:
        """Overwrite the string from `offset` on. A shorter string is padded with NUL first."""
        offset = checked_integer(offset, "an offset")
        if not 0 <= offset <= MAX_OFFSET:
            raise refusal(offset, "an offset", f"0 to {MAX_OFFSET:,}")
        self._patch(offset, part)

    def clear(self) -> None:
        """Remove the value. Concurrent assignments and edits stay."""
        self._reset()

    def _patch(self, offset: int | None, part: str | bytes) -> None:
        part = bytes(memoryview(part)) if isinstance(part, bytes) else checked_text(part, "part of a string")
        value = self.value
        if value is not None and type(value) is not type(part):
            raise refusal(part, f"written into a value of type {type(value).__name__}", "set() to replace the value")
        self._document.write(self._path, (PATCH, (offset, part)))


def _is_append(patch: Any) -> bool:
    return not isinstance(patch, (int, float)) and patch[0] is None


def _widened(value: Any) -> Any:
    too_big = type(value) is int and value.bit_length() > 63
    return msgspec.msgpack.Ext(_BIG_INTEGER, b"%d" % value) if too_big else value
