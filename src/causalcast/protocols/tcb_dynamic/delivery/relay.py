"""A relay is a second way for an origin's dots and phantoms to a member, through a third member that has them.

The third member keeps a `RelayCursor`, which only reads its ledger. The receiver treats each dot and phantom as if it
had come from the origin's own link. That is safe because both are numbered and wait for their context, so neither the
route nor a second copy matters. A relay is therefore no part of anybody's state: it may end at any moment, and it
begins again from what the receiver has delivered. The host decides when one is needed, and carries it. Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.protocols.tcb_dynamic.delivery.repair import batch_of
from causalcast.protocols.tcb_dynamic.wire.messages import Dotted, Spoken, column_of, columns_of

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from causalcast.model import ProcessId
    from causalcast.protocols.tcb_dynamic.state.ledger import DotLedger

RELAYED_WEIGHT: Final = 256 * 1024
"""Weight of the dots in one batch (see `DOT_WEIGHT`); the last dot may go beyond."""


class RelayedBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The next dots of some origins, in causal order, and their latest phantoms. Journals store it."""

    dots: tuple[Dotted, ...] = ()
    phantoms: tuple[Spoken, ...] = ()


class RelayCursor:
    """What one receiver has been given of `origins`. A batch costs O(members), and O(1) for each dot."""

    def __init__(self, ledger: DotLedger, origins: Collection[ProcessId], delivered: Mapping[str, int]) -> None:
        """`delivered` has the receiver's counts by column."""
        self._ledger = ledger
        self._given = {column: delivered.get(column, 0) for origin in origins for column in columns_of(origin)}
        self._spoken = dict.fromkeys(origins, 0)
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
        dots, more = batch_of(self._ledger.beyond(delivered | given, delivered), RELAYED_WEIGHT)
        if more:
            self._given.update((column_of(dot), dot.counter) for dot in dots)
            return RelayedBatch(dots)
        self._given.update((column, max(count, delivered[column])) for column, count in given.items())
        phantoms = self._new_phantoms()
        self._spoken.update((phantom.origin, phantom.number) for phantom in phantoms)
        return RelayedBatch(dots, phantoms)

    def _new_phantoms(self) -> tuple[Spoken, ...]:
        latest = self._ledger.phantoms.latest
        return tuple(
            latest[name] for name, last in self._spoken.items() if name in latest and latest[name].number > last
        )
