"""Relays, which forward an origin's dots and acknowledgements (phantoms) to a member through a third member.

The third member keeps a `RelayCursor`, which only reads its ledger. The receiver treats each dot and phantom as if it
had come from the origin's own link. That is safe because both are numbered and wait for their context, so neither the
route nor a second copy matters. A relay is therefore no part of anybody's state: it may end at any moment, and it
begins again from what the receiver has delivered. The host decides when one is needed, and carries it.

A *collector* is a member that relays the phantoms of all members, and no dots, to all. Source: ours.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from causalcast.model import ProcessId, RawDot
from causalcast.protocols.tcb.delivery.repair import batch_of
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.wire.messages import Dotted, Spoken, column_of, columns_of

RELAYED_WEIGHT: Final = 256 * 1024
"""The size limit of one relayed batch, in estimated bytes (see `DOT_WEIGHT`). The last dot may exceed it."""


class AlikePhantoms(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Phantoms (acknowledgements without payload) that share a causal context, as all do in an idle group."""

    context: tuple[RawDot, ...]
    digest: int
    speakers: list[tuple[str, int, int]]
    """For each acknowledgement (phantom): its origin, that origin's count of dots, and its sequence number."""

    def unfolded(self) -> list[Spoken]:
        """Expand these acknowledgements (phantoms), which share one causal context, into separate wire messages."""
        return [Spoken(origin, dots, number, self.context, self.digest) for origin, dots, number in self.speakers]


def _grouped(phantoms: Iterable[Spoken]) -> tuple[AlikePhantoms, ...]:
    groups: dict[tuple[frozenset[RawDot], int], AlikePhantoms] = {}
    for phantom in phantoms:
        group = AlikePhantoms(phantom.context, phantom.digest, [])
        group = groups.setdefault((frozenset(phantom.context), phantom.digest), group)
        group.speakers.append((phantom.origin, phantom.dots, phantom.number))
    return tuple(groups.values())


class RelayedBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A batch of relayed dots in causal order, with their origins' latest acknowledgements.

    Journals store this struct.
    """

    dots: tuple[Dotted, ...] = ()
    phantoms: tuple[AlikePhantoms, ...] = ()


class RelayCursor:
    """Tracks which dots and acknowledgements (phantoms) of `origins` have been relayed to one receiver.

    A batch costs O(members), and O(1) for each dot.
    """

    def __init__(self, ledger: DotLedger, origins: Collection[ProcessId], delivered: Mapping[str, int]) -> None:
        """Start from `delivered`, the receiver's version vector.

        With no `origins`, relay only the acknowledgements (phantoms) of all members.
        """
        self._ledger = ledger
        self._origins = frozenset(origins)
        self._given = {column: delivered.get(column, 0) for origin in origins for column in columns_of(origin)}
        self._spoken: dict[ProcessId, int] = {}
        """The sequence number of the last acknowledgement (phantom) that was relayed for each origin."""

    @property
    def has_news(self) -> bool:
        """Whether any dots or acknowledgements (phantoms) remain to be relayed. This costs O(origins)."""
        delivered = self._ledger.delivered
        has_dots = any(delivered.get(column, 0) > count for column, count in self._given.items())
        return has_dots or bool(self._new_phantoms())

    def next(self) -> RelayedBatch:
        """Return the next batch to relay. Acknowledgements (phantoms) come last, since they depend on the dots."""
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
