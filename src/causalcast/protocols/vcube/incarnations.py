"""A member that returns without its state is a new incarnation: it keeps its slot, and is a new publisher.

The *epoch* of an incarnation is the second at which it began, and 32 random bits. An initial member's epoch is 0. The
incarnation with the larger epoch owns the slot. The random bits are the suffix of the identity, so no clock makes two
publishers share a counter.

Barriers and counters name a publisher by its *column*: its suffix and its slot. An initial member's column is its slot.
"""

import re
from functools import lru_cache
from typing import Final

from causalcast.model import ProcessId, ProtocolViolationError, Roster
from causalcast.model.roster import SUFFIX_BITS

SLOT_BITS: Final = 20
SLOT_MASK: Final = (1 << SLOT_BITS) - 1
NOTICE_BITS: Final = 31
_IDENTITY: Final = re.compile(r"(.+)\+([0-9a-f]{8})")


def column_of(slot: int, epoch: int) -> int:
    """Return the integer that identifies, as a publisher, the incarnation with `epoch` of the member at `slot`."""
    return epoch % (1 << SUFFIX_BITS) << SLOT_BITS | slot


def first_notice(epoch: int) -> int:
    """Return the sequence number at which the incarnation `epoch` starts numbering its subscription notices.

    It is above the numbers of the member's earlier incarnations.
    """
    return epoch >> SUFFIX_BITS << NOTICE_BITS


def is_notice(number: int) -> bool:
    """Return whether the subscription change `number` was announced, rather than implied by a member's restart."""
    return number % (1 << NOTICE_BITS) > 0


def origin_of(column: int, roster: Roster) -> ProcessId:
    """Return the identity of a publisher."""
    if column <= SLOT_MASK:
        return roster.names[column]
    return f"{roster.names[column & SLOT_MASK]}+{column >> SLOT_BITS:08x}"


class Columns(dict[str, int]):
    """Maps a publisher's identity to its integer key (column). Raises `ProtocolViolationError` for a non-member."""

    def __missing__(self, origin: ProcessId) -> int:
        match = _IDENTITY.fullmatch(origin)
        if match is None or self.get(match[1], SLOT_MASK) >= SLOT_MASK:
            raise ProtocolViolationError(f"{origin!r} is not a member of this group")
        return self.setdefault(origin, column_of(self[match[1]], int(match[2], 16)))


@lru_cache(maxsize=8)
def columns_of(roster: Roster) -> Columns:
    """Return the map from publisher identities to integer keys, which all processes of a group share."""
    return Columns(roster.slots)


class Counters(dict[int, int]):
    """A counter for each publisher, by the publisher's integer key (column). A missing entry reads as 0."""

    __slots__ = ()

    def __missing__(self, column: int) -> int:
        return 0
