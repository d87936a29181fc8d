"""Cyclon: partial views of fixed size. In each round, a process swaps entries with the peer of its oldest entry.

Source: Dias 2020, section 2.2.1, after Voulgaris, Gavidia and van Steen, "Cyclon: inexpensive membership management
for unstructured P2P overlays" (2005); the other membership that section 5.2 of Dias 2020 asks for. A round gives the
oldest arc and a few more to the end of that arc, which adds an arc to this process instead, and returns a few of its
own. The returned arcs first fill the view's free slots, and then replace the arcs that were sent. Per process: the arcs
of its view, and the peers whose arcs lead to it.

| Dias 2020, which has no listing | Here |
|---|---|
| the exchange goes to the oldest neighbour | `_partner` |
| both select a few neighbours to send | `_sample` |
| each updates its view with what it got | `_trade` |

A joiner is introduced as in Spray, by the ends of its contact's arcs, each of which puts out its oldest arc for it if
its view is full (the paper walks at random instead). Its own view, like one that lost arcs, is filled by exchanges, or
from the peers that have arcs to it.
"""

from collections.abc import Sequence
from typing import override

from causalcast.model import ProcessId, Roster
from causalcast.protocols.overlay.membership.arcs import ArcParameters, Arcs
from causalcast.protocols.port import Port


class Cyclon(Arcs):
    """Cyclon peer sampling: one process's partial view, oldest entry first, with at most one entry for each peer."""

    __slots__ = ("_view",)

    def __init__(self, port: Port, roster: Roster, parameters: ArcParameters | None = None) -> None:
        super().__init__(port, parameters or ArcParameters(), roster.group)
        self._view: dict[ProcessId, None] = {}

    @override
    def _arcs(self) -> Sequence[ProcessId]:
        return tuple(self._view)

    @override
    def _add(self, peer: ProcessId) -> None:
        if peer in self._view:
            return
        if len(self._view) >= self.parameters.view:
            self._give(next(iter(self._view)))
        self._view[peer] = None

    @override
    def _remove(self, peer: ProcessId) -> bool:
        return self._view.pop(peer, peer) is None

    @override
    def _failed(self, peer: ProcessId) -> None:
        self._view.pop(peer, None)
        others = [name for name in self._theirs if name not in self._view]
        if others and len(self._view) < self.parameters.view // 2:
            self._take(self._one_of(others), ())

    @override
    def _partner(self) -> ProcessId | None:
        return next((peer for peer in self._view if self._usable(peer)), None)

    @override
    def _sample(self, partner: ProcessId, *, reply: bool) -> list[ProcessId]:
        usable = [peer for peer in self._view if self._usable(peer) and peer != partner]
        if reply:
            return self._port.random.sample(usable, min(self.parameters.exchanged, len(usable)))
        return [partner, *self._port.random.sample(usable, min(self.parameters.exchanged - 1, len(usable)))]

    @override
    def _trade(self, partner: ProcessId, given: Sequence[ProcessId], names: Sequence[ProcessId]) -> None:
        if partner in given:
            self._give(partner)
        replaceable = [name for name in given if name != partner]
        for name in names:
            if name == self.name or name in self._view:
                continue
            if len(self._view) >= self.parameters.view:
                if not replaceable:
                    return
                self._give(replaceable.pop())
            self._take_from(partner, name)
