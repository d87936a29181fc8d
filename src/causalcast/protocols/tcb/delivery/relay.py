"""A relay is a second way for an origin's dots and phantoms to a member, through a third member that has them.

The third member keeps a `RelayCursor`, which only reads its ledger. The receiver treats each dot and phantom as if it
had come from the origin's own link. That is safe because both are numbered and wait for their context, so neither the
route nor a second copy matters. A relay is therefore no part of anybody's state: it may end at any moment, and it
begins again from what the receiver has delivered. The host decides when one is needed, and carries it.

A *collector* is a member that relays the phantoms of all members, and no dots, to all. Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import RawDot
from causalcast.protocols.tcb.delivery.repair import batch_of
from causalcast.protocols.tcb.wire.messages import Dotted, Spoken, column_of, columns_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from causalcast.model import ProcessId
    from causalcast.protocols.tcb.state.ledger import DotLedger

RELAYED_WEIGHT: Final = 256 * 1024
"""Weight of the dots in one batch (see `DOT_WEIGHT`); the last dot may go beyond."""


class AlikePhantoms(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Phantoms that have one context. In a quiet group all have."""

    context: tuple[RawDot, ...]
    digest: int
    speakers: list[tuple[str, int, int]]
    """The origin, the count of dots and the number of each phantom."""

    def unfolded(self) -> list[Spoken]:
        """Return the phantoms."""
        return [Spoken(origin, dots, number, self.context, self.digest) for origin, dots, number in self.speakers]


def _grouped(phantoms: Iterable[Spoken]) -> tuple[AlikePhantoms, ...]:
    groups: dict[tuple[frozenset[RawDot], int], AlikePhantoms] = {}
    for phantom in phantoms:
        group = AlikePhantoms(phantom.context, phantom.digest, [])
        group = groups.setdefault((frozenset(phantom.context), phantom.digest), group)
        group.speakers.append((phantom.origin, phantom.dots, phantom.number))
    return tuple(groups.values())


class RelayedBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The next dots of some origins, in causal order, and their latest phantoms. Journals store it."""

    dots: tuple[Dotted, ...] = ()
    phantoms: tuple[AlikePhantoms, ...] = ()


class RelayCursor:
    """What one receiver has been given of `origins`. A batch costs O(members), and O(1) for each dot."""

    def __init__(self, ledger: DotLedger, origins: Collection[ProcessId], delivered: Mapping[str, int]) -> None:
        """`delivered` has the receiver's counts by column. Without `origins` this is the cursor of a collector."""
        self._ledger = ledger
        self._origins = frozenset(origins)
        self._given = {column: delivered.get(column, 0) for origin in origins for column in columns_of(origin)}
        self._spoken: dict[ProcessId, int] = {}
        """By origin, the number of the last phantom that was given."""

    @property
    def has_news(self) -> bool:
        """Whether `next` has something. This costs O(origins)."""
        delivered = self._ledger.delivered
        has_dots = any(delivered.get(column, 0) > count for column, count in self._given.items())
        return has_dots or bool(self._new_phantoms())

    def next(self) -> RelayedBatch:
        """Return the next batch. A phantom comes only behind all dots, since it would wait for them anyway."""
        delivered = self._ledger.delivered
        given = {column: count for column, count in self._given.items() if column in delivered}
        dots, more = batch_of(self._ledger.beyond(delivered | given, delivered) if given else (), RELAYED_WEIGHT)
        if more:
            self._given.update((column_of(dot), dot.counter) for dot in dots)
            return RelayedBatch(dots)
        self._given.update((column, max(count, delivered[column])) for column, count in given.items())
        phantoms = self._new_phantoms()
        self._spoken = {name: phantom.number for name, phantom in self._ledger.phantoms.latest.items()}
        return RelayedBatch(dots, _grouped(phantoms))

    def _new_phantoms(self) -> list[Spoken]:
        latest = self._ledger.phantoms.latest
        phantoms = [latest[name] for name in sorted(self._origins or latest) if name in latest]
        return [phantom for phantom in phantoms if phantom.number > self._spoken.get(phantom.origin, 0)]
