"""A table of initial members (founders) tells apart two groups that were bootstrapped under the same names.

A founder's identity is its bare name. If b and c lose their state during a partition from a, they bootstrap a second
group, and number their publications from 1 again. A later process can reach both groups without meeting b or c, and
would pass the publications of one for those of the other. So each member remembers the founders of its group, also
those that have successors. `admission` has the rule that uses these tables.

A group can also use a name that never had a founder: a spare name starts with a suffix, or is evicted. Such a name is
*closed*. Its entry is a fixed value, which contradicts any founder's as another fingerprint would.

A founder's fingerprint is also the suffix of its name in message ids, since every member has the entry before any of
that founder's publications. A founder of release 0.7.0 or earlier keeps its plain ids, so the table marks the founders
that have a suffix. A table that such a release has stored has no marks. A member that learns of a founder only from
that table shows plain ids, until it has a link to a member that knows the mark.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

_TABLE_BYTES: Final = 2048
"""The size limit in bytes of the table of initial members, which is half of a handshake's limit.

Beyond 512 names the fingerprints get shorter, and only the first 2,048 names have one.
"""
_FINGERPRINT_BYTES: Final = 4
_MARK: Final = 1 << 15
"""In an update of the table of initial members, the flag on the index of a member whose message ids have a suffix."""


def _width(names: int) -> int:
    return max(1, min(_FINGERPRINT_BYTES, _TABLE_BYTES // names))


def _largest(names: int) -> int:
    """Return the largest incarnation fingerprint. It also marks a name that is in use, but not by an initial member."""
    return (1 << 8 * _width(names)) - 1


@dataclass(frozen=True)
class Founders:
    """By slot, a fingerprint of the initial member's incarnation, or 0 if unknown. Each operation is linear."""

    fingerprints: tuple[int, ...]
    marks: int = 0
    """A bit set of the roster indexes of the initial members whose message ids have a suffix."""

    @classmethod
    def of(cls, incarnations: Sequence[int]) -> Founders:
        """Return the table of `incarnations`, which are given by slot, with 0 for an unknown one."""
        largest = _largest(len(incarnations))
        return cls(tuple(each % largest + 1 if each else 0 for each in incarnations[:_TABLE_BYTES]))

    @classmethod
    def decode(cls, data: bytes, names: int) -> Founders:
        """Decode a table for a group with `names` member names. Slots that `data` lacks are unknown."""
        width = _width(names)
        starts = range(0, min(names, _TABLE_BYTES) * width, width)
        fingerprints = tuple(int.from_bytes(data[start : start + width]) for start in starts)
        return cls(fingerprints, int.from_bytes(data[starts.stop :]) % (1 << len(fingerprints)))

    def encode(self) -> bytes:
        """Return the table in the binary form that handshakes and journals contain."""
        return self._encoded

    @cached_property
    def _encoded(self) -> bytes:
        if not self.known:
            return b""
        width = _width(len(self.fingerprints))
        marks = self.marks.to_bytes((self.marks.bit_length() + 7) // 8)
        return b"".join(each.to_bytes(width) for each in self.fingerprints) + marks

    @property
    def suffixes(self) -> dict[int, int]:
        """By roster index, the message id suffix of each initial member that has one."""
        return {slot: each for slot, each in enumerate(self.fingerprints) if self.marks >> slot & 1}

    def with_mark(self, slot: int) -> Founders:
        """Return a copy of this table that marks the initial member at `slot`, if known, as having an id suffix."""
        return Founders(self.fingerprints, self.marks | bool(self.at(slot)) << slot)

    @property
    def known(self) -> int:
        """How many entries of the table of initial members are known."""
        return len(self.fingerprints) - self.fingerprints.count(0)

    def at(self, slot: int) -> int:
        """Return the fingerprint of the initial member at `slot`, or 0."""
        return self.fingerprints[slot] if slot < len(self.fingerprints) else 0

    def news_since(self, earlier: Founders) -> list[tuple[int, int]]:
        """Return the index and fingerprint of each initial member that has changed since the table `earlier`."""
        marks = self.marks & ~earlier.marks
        pairs = enumerate(zip(self.fingerprints, earlier.fingerprints, strict=True))
        marked = ((slot, own, its, marks >> slot & 1) for slot, (own, its) in pairs)
        return [(slot + _MARK * mark, own) for slot, own, its, mark in marked if own != its or mark]

    @classmethod
    def from_news(cls, news: Iterable[tuple[int, int]], names: int) -> Founders:
        """Return a table with only the entries of the update `news`. Raises `ValueError` for an invalid entry."""
        fingerprints = [0] * min(names, _TABLE_BYTES)
        marks = 0
        for marked_slot, fingerprint in news:
            mark, slot = divmod(marked_slot, _MARK)
            if slot >= len(fingerprints) or fingerprint >> 8 * _width(names):
                raise ValueError(f"{fingerprint} at slot {slot} is not an initial member among {names} names")
            fingerprints[slot] = fingerprint
            marks |= mark << slot
        return cls(tuple(fingerprints), marks)

    def completed_by(self, other: Founders) -> Founders:
        """Return a copy of this table of initial members, with its unknown entries filled from `other`."""
        if other == self:
            return self
        pairs = zip(self.fingerprints, other.fingerprints, strict=True)
        return Founders(tuple(own or its for own, its in pairs), self.marks | other.marks)

    def with_closed(self, slots: Collection[int]) -> Founders:
        """Return a copy of this table that marks the unknown entries `slots` as used, but not by an initial member."""
        closed = _largest(len(self.fingerprints))
        entries = tuple(closed if slot in slots else 0 for slot in range(len(self.fingerprints)))
        return self.completed_by(Founders(entries))

    def disputed_slot(self, other: Founders) -> int | None:
        """Return a roster index at which this table and `other` have different initial members, or `None`."""
        pairs = enumerate(zip(self.fingerprints, other.fingerprints, strict=True))
        return next((slot for slot, (own, its) in pairs if own and its and own != its), None)

    def is_foreign_to(self, other: Founders) -> bool:
        """Return whether this table and `other` both list initial members, but none in common."""
        pairs = zip(self.fingerprints, other.fingerprints, strict=True)
        closed = _largest(len(self.fingerprints))
        return bool(self.known and other.known) and not any(0 < own == its < closed for own, its in pairs)

    @property
    def rank(self) -> tuple[int, tuple[int, ...]]:
        """The tie-breaker between partitions of equal size: the one that knows more initial members wins.

        That partition is usually the older one.
        """
        return self.known, self.fingerprints
