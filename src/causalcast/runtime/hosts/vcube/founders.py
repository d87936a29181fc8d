"""A table of founders tells apart two groups that were founded under the same names.

A founder's identity is its bare name. If b and c lose their state while they are cut off from a, they found a second
group, and number their publications from 1 again. A later process can reach both groups without meeting b or c, and
would pass the publications of one for those of the other. So each member remembers the founders of its group, also
those that have successors, and each hello carries them. Two members whose tables contradict each other get no link.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from causalcast.runtime.limits import HELLO_LIMIT

if TYPE_CHECKING:
    from collections.abc import Sequence

_TABLE_BYTES: Final = HELLO_LIMIT // 2
"""The room in a hello. Beyond 512 names the fingerprints get shorter, and only the first 2,048 names have one."""
_FINGERPRINT_BYTES: Final = 4


def _width(names: int) -> int:
    return max(1, min(_FINGERPRINT_BYTES, _TABLE_BYTES // names))


@dataclass(frozen=True, slots=True)
class Founders:
    """By slot, a fingerprint of the founder's incarnation, or 0 if none is known. Each operation is linear."""

    fingerprints: tuple[int, ...]

    @classmethod
    def of(cls, incarnations: Sequence[int]) -> Founders:
        """Return the table of `incarnations`, which are given by slot, with 0 for an unknown one."""
        largest = (1 << 8 * _width(len(incarnations))) - 1
        return cls(tuple(each % largest + 1 if each else 0 for each in incarnations[:_TABLE_BYTES]))

    @classmethod
    def decode(cls, data: bytes, names: int) -> Founders:
        """Undo `encode` for a group of so many `names`. Slots that `data` lacks are unknown."""
        width = _width(names)
        starts = range(0, min(names, _TABLE_BYTES) * width, width)
        return cls(tuple(int.from_bytes(data[start : start + width]) for start in starts))

    def encode(self) -> bytes:
        """Return the table as hellos and journals have it."""
        width = _width(len(self.fingerprints))
        return b"".join(each.to_bytes(width) for each in self.fingerprints)

    @property
    def known(self) -> int:
        """How many founders the table has."""
        return sum(map(bool, self.fingerprints))

    def completed_by(self, other: Founders) -> Founders:
        """Return this table, with its unknown slots filled from `other`."""
        return Founders(tuple(own or its for own, its in zip(self.fingerprints, other.fingerprints, strict=True)))

    def disputed_slot(self, other: Founders) -> int | None:
        """Return a slot for which the two tables have different founders, or `None`."""
        pairs = enumerate(zip(self.fingerprints, other.fingerprints, strict=True))
        return next((slot for slot, (own, its) in pairs if own and its and own != its), None)

    def yields_to(self, other: Founders) -> bool:
        """Return whether the holder of this table is the one to be evicted in a dispute with `other`.

        The second group has fewer founders, since it lacks those that kept their state. Only spare names that start in
        it can change that. A tie is broken arbitrarily, but alike on both sides.
        """
        return (self.known, self.fingerprints) < (other.known, other.fingerprints)
