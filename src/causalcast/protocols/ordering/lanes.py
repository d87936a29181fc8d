"""Vectors of counts packed into one integer each, compared and joined in a few operations whatever their length.

Each count has a lane of `width` bits, in the order of the machine's bytes. The top bit of a lane, its guard, is free:
subtracting one vector from another that has all guards set borrows nowhere beyond a lane, and leaves a guard set where
the minuend was not the smaller. Lanes begin with 8 bits; their owner repacks into twice the width when a count reaches
`limit`.

Source of the technique: Knuth, The Art of Computer Programming, volume 4A, section 7.1.3, multibyte processing.

Among 128 members a message has about 80 predecessors, and joining their vectors would otherwise dominate its cost.
"""

import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from sys import byteorder
from typing import Final, override

from causalcast.protocols.ordering.meter import Meter

_FORMATS: Final = {8: "B", 16: "H", 32: "I", 64: "Q"}


class Lanes:
    """The layout that packs a vector of `size` counts into one integer. Each count must be below `limit`."""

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
        """A mask of the top bit of every count's bit field (lane) in a packed vector."""
        lanes = range(size) if byteorder == "little" else range(size - 1, -1, -1)
        self.shifts = tuple(width * lane for lane in lanes)
        """The bit offset of each count in a packed vector."""
        self.mask = 2 * self.limit - 1
        """The mask that extracts the lowest count from a packed vector."""
        self.units = tuple(1 << shift for shift in self.shifts)
        """For each count, the integer to add to a packed vector to increment that count."""
        self.words = -(-size * width // 64)
        """The size of a packed vector in 64-bit words."""
        self._bytes = size * width // 8
        layout = struct.Struct(f"={size}{_FORMATS[width]}")
        self._pack: Callable[..., bytes] = layout.pack
        self._unpack: Callable[[bytes], tuple[int, ...]] = layout.unpack
        self._head: Callable[[bytes], tuple[int, ...]] = struct.Struct(f"={size // 2}{_FORMATS[width]}").unpack_from

    @override
    def __reduce__(self) -> tuple[type[Lanes], tuple[int, int]]:
        return Lanes, (self.size, self.width)

    def wider(self) -> Lanes:
        """Return a layout with twice as many bits per count."""
        return Lanes(self.size, 2 * self.width)

    def pack(self, counts: Iterable[int]) -> int:
        """Pack the vector `counts` into one integer."""
        return int.from_bytes(self._pack(*counts), byteorder)

    def unpack(self, vector: int) -> tuple[int, ...]:
        """The counts of a packed vector."""
        return self._unpack(vector.to_bytes(self._bytes, byteorder))

    def head(self, vector: int) -> tuple[int, ...]:
        """Unpack only the first half of the counts of a packed vector."""
        return self._head(vector.to_bytes(self._bytes, byteorder))

    def converter(self, target: Lanes, sources: Iterable[int | None]) -> Callable[[int], int]:
        """Return a function that repacks a vector for the layout `target`, which needs at least as many bits per count.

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
        """Return the element-wise maximum of the packed vectors `vector` and `others`."""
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
        """Return the element-wise minimum of two packed vectors."""
        larger = ((one | self.guard) - other) & self.guard
        return one ^ ((one ^ other) & (larger - (larger >> (self.width - 1))))


@lru_cache(maxsize=8)
def narrowest(size: int) -> Lanes:
    """Return the initial 8-bit layout for vectors of `size` counts. Layouts are immutable, so processes share them."""
    return Lanes(size)


class Minima:
    """The element-wise minimum of n packed vectors, updated through a tournament tree in log2 n steps.

    Invariant: `_tree[i]` is the minimum of `_tree[2 * i]` and `_tree[2 * i + 1]`, lane by lane. The vectors are its
    leaves, from `_first` on.
    """

    __slots__ = ("_first", "_lanes", "_meter", "_tree")

    def __init__(self, lanes: Lanes, vectors: Mapping[int, int], meter: Meter, slots: int) -> None:
        """Build a tournament tree with `slots` leaves that tracks the element-wise minimum of the packed `vectors`.

        `vectors` is keyed by leaf index. A leaf without a vector does not affect the minimum.
        """
        nobody = lanes.guard - (lanes.guard >> (lanes.width - 1))
        tree = [nobody] * slots + [vectors.get(slot, nobody) for slot in range(slots)]
        for index in range(slots - 1, 0, -1):
            tree[index] = tree[2 * index] and lanes.meet(tree[2 * index], tree[2 * index + 1])
        self._first = slots
        self._lanes = lanes
        self._meter = meter
        self._tree = tree

    def put(self, slot: int, vector: int) -> bool:
        """Replace the vector at the leaf index `slot`, and return whether the minimum of all vectors has changed."""
        tree = self._tree
        lanes = self._lanes
        guard = lanes.guard
        shift = lanes.width - 1
        index = self._first + slot
        tree[index] = vector
        while index > 1:
            self._meter.count += 2 * lanes.words
            # Take the element-wise minimum of two sibling vectors. This inlines `Lanes.meet`, with a shortcut for the
            # common case that the unchanged sibling is the minimum.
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
        """Replace the vector at the leaf `slot`, in which only the entry `column` has grown, by one, to `count`.

        Return whether the overall minimum has changed. This is a fast path of `put`.
        """
        tree = self._tree
        lanes = self._lanes
        index = self._first + slot
        tree[index] = vector
        while index > 1:
            self._meter.count += 2 * lanes.words
            if tree[index ^ 1] >> lanes.shifts[column] & lanes.mask < count:
                return False
            index >>= 1
            # In the tree of minima, the incremented child had the smaller count, so its parent's count rises by one.
            tree[index] += lanes.units[column]
        return True

    def replace(self, slot: int, vector: int) -> None:
        """Replace the vector at the leaf `slot` without updating the tree of minima.

        The caller must ensure that no minimum changes.
        """
        self._tree[self._first + slot] = vector

    def beside(self, slot: int, column: int) -> int:
        """Return the entry `column` of the vector at the sibling of the leaf `slot`.

        While the leaf's own entry is larger, raising it changes no minimum.
        """
        lanes = self._lanes
        return self._tree[self._first + slot ^ 1] >> lanes.shifts[column] & lanes.mask

    def of(self, slot: int) -> int:
        """Return the packed version vector that is stored at the leaf index `slot` of the tournament tree."""
        return self._tree[self._first + slot]

    @property
    def lowest(self) -> int:
        """The element-wise minimum of all vectors, packed."""
        return self._tree[1]
