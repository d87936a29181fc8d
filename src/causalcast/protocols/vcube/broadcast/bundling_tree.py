"""Causal aggregation that also holds back a ready message, to bundle it with messages delayed for the same child.

Source: de Araujo 2019, section 6.2.2.2. That section has no listing; its rule is in `_send`. Unlike there, a timer ends
the wait, because two processes may each delay what the other waits for.
"""

from typing import Final, override

from causalcast.protocols.port import Port, Timer
from causalcast.protocols.vcube.broadcast.aggregating_repair import RepairedAggregatingTree
from causalcast.protocols.vcube.broadcast.aggregation import CausalMessage
from causalcast.protocols.vcube.topology.membership import VCube

BUNDLING_NS: Final = 200_000_000
"""The longest time for which a ready message is held back so that it can share a packet with others."""


class BundlingTree(RepairedAggregatingTree):
    """Causal aggregation that holds back a ready message while other messages are delayed for the same child."""

    timers = ("bundle",)

    __slots__ = ("_kept",)

    def __init__(self, port: Port, membership: VCube) -> None:
        super().__init__(port, membership)
        self._kept: dict[int, list[CausalMessage]] = {}
        """By cluster, the ready messages that are held back for bundling before they go to the cluster's child."""

    @override
    def _send(self, s: int, messages: list[CausalMessage]) -> None:
        kept = self._kept.get(s)
        if len(messages) > 1 or not any(cluster == s for cluster, _, _ in self._delayed):
            if kept is not None:
                del self._kept[s]
                self._port.cancel_timer(("bundle", s))
                messages = kept + messages
            super()._send(s, messages)
        elif kept is None:
            self._kept[s] = list(messages)
            self._port.set_timer(BUNDLING_NS, ("bundle", s))
        else:
            kept.extend(messages)

    @override
    def timer(self, timer: Timer) -> None:
        """Send the messages that are held back for one child, because their bundling time has expired."""
        s = timer[1] if isinstance(timer, tuple) else timer
        messages = self._kept.pop(int(str(s)), None)
        if messages:
            super()._send(int(str(s)), messages)

    @override
    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {**super().tables(), "kept": len(self._kept)}
