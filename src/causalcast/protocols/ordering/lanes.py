"""Vectors of counts packed into one integer each, compared and joined in a few operations whatever their length.

Each count has a lane of `width` bits, in the order of the machine's bytes. The top bit of a lane, its guard, is free:
subtracting one vector from another that has all guards set borrows nowhere beyond a lane, and leaves a guard set where
the minuend was not the smaller. Lanes begin with 8 bits; their owner repacks into twice the width when a count reaches
`limit`.

Source of the technique: Knuth, The Art of Computer Programming, volume 4A, section 7.1.3, multibyte processing.

Among 128 members a message has about 80 predecessors, and joining their vectors would otherwise dominate its cost.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from functools import lru_cache
from sys import byteorder
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from causalcast.protocols.ordering.meter import Meter

_FORMATS: Final = {8: "B", 16: "H", 32: "I", 64: "Q"}


class Lanes:
    """How vectors of `size` counts are packed: counts must be below `limit`."""

    __slots__ = (
        "_bytes",
        "_head",
        "_pack",
        "_unpack",
        "guard",
        "limit",
        "mask",
        "shifts",
        "size",
        "units",
        "width",
        "words",
    )

    def __init__(self, size: int, width: int = 8) -> None:
        self.size = size
        self.width = width
        self.limit = 1 << (width - 1)
        self.guard = sum(self.limit << (width * lane) for lane in range(size))
        """The top bit of every lane."""
        lanes = range(size) if byteorder == "little" else range(size - 1, -1, -1)
        self.shifts = tuple(width * lane for lane in lanes)
        """Where the lane of each count begins."""
        self.mask = 2 * self.limit - 1
        """The bits of the lowest lane."""
        self.units = tuple(1 << shift for shift in self.shifts)
        """For each count, what makes it larger by one."""
        self.words = -(-size * width // 64)
        """64-bit words of a packed vector."""
        self._bytes = size * width // 8
        layout = struct.Struct(f"={size}{_FORMATS[width]}")
        self._pack: Callable[..., bytes] = layout.pack
        self._unpack: Callable[[bytes], tuple[int, ...]] = layout.unpack
        self._head: Callable[[bytes], tuple[int, ...]] = struct.Struct(f"={size // 2}{_FORMATS[width]}").unpack_from

    def __reduce__(self) -> tuple[type[Lanes], tuple[int, int]]:
        return Lanes, (self.size, self.width)

    def wider(self) -> Lanes:
        """Lanes for larger counts."""
        return Lanes(self.size, 2 * self.width)

    def pack(self, counts: Iterable[int]) -> int:
        """The counts as one integer."""
        return int.from_bytes(self._pack(*counts), byteorder)

    def unpack(self, vector: int) -> tuple[int, ...]:
        """The counts of a packed vector."""
        return self._unpack(vector.to_bytes(self._bytes, byteorder))

    def head(self, vector: int) -> tuple[int, ...]:
        """The counts of the first half."""
        return self._head(vector.to_bytes(self._bytes, byteorder))

    def converter(self, target: Lanes, sources: Iterable[int | None]) -> Callable[[int], int]:
        """Return a function that packs a vector anew for `target`, whose lanes must be at least as wide.

        `sources` has, for each count of the result, its index in the given vector, or `None` for a count of 0.
        Lanes that move equally far move together, so inserting or removing a count costs a few operations.
        """
        masks: defaultdict[int, int] = defaultdict(int)
        for shift, source in zip(target.shifts, sources, strict=True):
            if source is not None:
                masks[shift - self.shifts[source]] |= self.mask << self.shifts[source]

        def converted(vector: int) -> int:
            result = 0
            for distance, mask in masks.items():
                result |= (vector & mask) << distance if distance >= 0 else (vector & mask) >> -distance
            return result

        return converted

    def join(self, vector: int, others: Iterable[int]) -> int:
        """In each lane the largest count of all."""
        guard = self.guard
        shift = self.width - 1
        raised = vector | guard
        for other in others:
            larger = (raised - other) & guard
            if larger != guard:
                mask = larger - (larger >> shift)
                vector = other ^ ((vector ^ other) & mask)
                raised = vector | guard
        return vector

    def covers(self, vector: int, other: int) -> bool:
        """Whether no count of `other` is larger than that of `vector`."""
        return ((vector | self.guard) - other) & self.guard == self.guard

    def meet(self, one: int, other: int) -> int:
        """In each lane the smaller count."""
        larger = ((one | self.guard) - other) & self.guard
        return one ^ ((one ^ other) & (larger - (larger >> (self.width - 1))))


@lru_cache(maxsize=8)
def narrowest(size: int) -> Lanes:
    """The lanes with which vectors of `size` counts begin. They never change, so processes share them."""
    return Lanes(size)


class Minima:
    """In each lane the smallest count of some vectors, kept up as they change (a tournament of log2 n rounds).

    Invariant: `_tree[i]` is the minimum of `_tree[2 * i]` and `_tree[2 * i + 1]`, lane by lane. The vectors are its
    leaves, from `_first` on.
    """

    __slots__ = ("_first", "_lanes", "_meter", "_tree")

    def __init__(self, lanes: Lanes, vectors: Mapping[int, int], meter: Meter, slots: int) -> None:
        """`vectors` by slot, of so many `slots`; the others take no part."""
        nobody = lanes.guard - (lanes.guard >> (lanes.width - 1))
        tree = [nobody] * slots + [vectors.get(slot, nobody) for slot in range(slots)]
        for index in range(slots - 1, 0, -1):
            tree[index] = tree[2 * index] and lanes.meet(tree[2 * index], tree[2 * index + 1])
        self._first = slots
        self._lanes = lanes
        self._meter = meter
        self._tree = tree

    def put(self, slot: int, vector: int) -> bool:
        """Change one vector; returns whether that changed the smallest counts."""
        tree = self._tree
        lanes = self._lanes
        guard = lanes.guard
        shift = lanes.width - 1
        index = self._first + slot
        tree[index] = vector
        while index > 1:
            self._meter.count += 2 * lanes.words
            # `Lanes.meet`, which is often one of the two.
            other = tree[index ^ 1]
            index >>= 1
            if not other or (larger := ((vector | guard) - other) & guard) == guard:
                vector = other
            else:
                vector ^= (vector ^ other) & (larger - (larger >> shift))
            if vector == tree[index]:
                return False
            tree[index] = vector
        return True

    def rise(self, slot: int, vector: int, column: int, count: int) -> bool:
        """As `put`, where the vector of `slot` is the one before with one more in `column`, which makes it `count`."""
        tree = self._tree
        lanes = self._lanes
        index = self._first + slot
        tree[index] = vector
        while index > 1:
            self._meter.count += 2 * lanes.words
            if tree[index ^ 1] >> lanes.shifts[column] & lanes.mask < count:
                return False
            index >>= 1
            # In this lane the smaller of both was that one.
            tree[index] += lanes.units[column]
        return True

    def replace(self, slot: int, vector: int) -> None:
        """As `put`, of a vector that changes in no lane in which it is among the smallest."""
        self._tree[self._first + slot] = vector

    def beside(self, slot: int, column: int) -> int:
        """The count in `column` of the sibling of `slot`. While the count of `slot` is above it, no minimum changes."""
        lanes = self._lanes
        return self._tree[self._first + slot ^ 1] >> lanes.shifts[column] & lanes.mask

    def of(self, slot: int) -> int:
        """The vector of a slot."""
        return self._tree[self._first + slot]

    @property
    def lowest(self) -> int:
        """The smallest counts."""
        return self._tree[1]
