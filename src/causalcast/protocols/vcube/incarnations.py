"""A member that returns without its state is a new incarnation: it keeps its slot, and is a new publisher.

The *epoch* of an incarnation is the second at which it began, and 32 random bits. A founder's epoch is 0. The larger
epoch has the slot. The random bits are the suffix of the identity, so no clock makes two publishers share a counter.

Barriers and counters name a publisher by its *column*: its suffix and its slot. A founder's column is its slot.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from causalcast.model import ProtocolViolationError
from causalcast.model.roster import SUFFIX_BITS

if TYPE_CHECKING:
    from causalcast.model import ProcessId, Roster

SLOT_BITS: Final = 20
SLOT_MASK: Final = (1 << SLOT_BITS) - 1
NOTICE_BITS: Final = 31
_IDENTITY: Final = re.compile(r"(.+)\+([0-9a-f]{8})")


def column_of(slot: int, epoch: int) -> int:
    """Return the column of an incarnation of the member at `slot`."""
    return epoch % (1 << SUFFIX_BITS) << SLOT_BITS | slot


def first_notice(epoch: int) -> int:
    """Return the number after which `epoch` numbers its notices. So they overrule those of earlier epochs."""
    return epoch >> SUFFIX_BITS << NOTICE_BITS


def is_notice(number: int) -> bool:
    """Return whether a change with this `number` was made by a notice, and is not just the beginning of an epoch."""
    return number % (1 << NOTICE_BITS) > 0


def origin_of(column: int, roster: Roster) -> ProcessId:
    """Return the identity of a publisher."""
    if column <= SLOT_MASK:
        return roster.names[column]
    return f"{roster.names[column & SLOT_MASK]}+{column >> SLOT_BITS:08x}"


class Columns(dict[str, int]):
    """The column of each identity. It raises `ProtocolViolationError` for a non-member."""

    def __missing__(self, origin: ProcessId) -> int:
        match = _IDENTITY.fullmatch(origin)
        if match is None or self.get(match[1], SLOT_MASK) >= SLOT_MASK:
            raise ProtocolViolationError(f"{origin!r} is not a member of this group")
        return self.setdefault(origin, column_of(self[match[1]], int(match[2], 16)))


@lru_cache(maxsize=8)
def columns_of(roster: Roster) -> Columns:
    """Return one table for all processes of a group."""
    return Columns(roster.slots)


class Counters(dict[int, int]):
    """A counter for each column, 0 at first."""

    __slots__ = ()

    def __missing__(self, column: int) -> int:
        return 0
