"""What a simulated member of an overlay waits for before it leaves. It follows `runtime.hosts.overlay.departure`.

The member first waits until a neighbour that stays has all that it has delivered. It then waits briefly until it has
passed on what it holds back for other neighbours. A real host learns of both from messages of its own. The simulator
looks into the processes instead, so it counts no such message, and a leave is a few round trips shorter.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from causalcast.model import ProcessId
from causalcast.protocols.overlay.safelinks import SafeLinks

if TYPE_CHECKING:
    from causalcast.simulation.simulator.faulty_host import DisturbedHost

POLL_NS: Final = 50_000_000
TAKEOVER_NS: Final = 5_000_000_000
"""The longest wait for a neighbour, after which the member leaves as with `force`."""
PASSING_ON_NS: Final = 1_000_000_000
"""The longest wait for the tables `OWED` to be empty, which under traffic they never are."""
OWED: Final = ("waiting", "buffered")
"""The tables of a process with messages that it has yet to pass on."""


def layer_of(host: DisturbedHost) -> SafeLinks | None:
    """Return the layer that counts the messages of an overlay's process, if the process has one."""
    layer = getattr(host.process, "dissemination", None)
    return layer if isinstance(layer, SafeLinks) else None


class Handover:
    """The wait of one member, from the moment at which it is asked to leave."""

    def __init__(self, host: DisturbedHost, hosts: Mapping[ProcessId, DisturbedHost]) -> None:
        self._host = host
        self._hosts = hosts
        self._end_ns = host.now_ns() + TAKEOVER_NS
        self._is_closing = False
        """Whether the wait for a neighbour is over. The member then takes nothing over any more."""
        self._counts = self._layer.active_counts()
        """By origin, how many messages a neighbour must have."""

    @property
    def _layer(self) -> SafeLinks:
        layer = layer_of(self._host)
        assert layer is not None
        return layer

    def is_over(self) -> bool:
        """Go on with the handover, and return whether the member may leave now. Call it once in `POLL_NS`."""
        now_ns = self._host.now_ns()
        if not self._is_closing:
            if now_ns < self._end_ns and not self._hand_over():
                return False
            self._is_closing = True
            self._end_ns = now_ns + PASSING_ON_NS
        return now_ns >= self._end_ns or not any(map(self._host.process.tables().get, OWED))

    def _hand_over(self) -> bool:
        """Return whether a neighbour has taken the messages over, or no member is left that could."""
        name = self._host.name
        others = [host for host in self._hosts.values() if host is not self._host and self._stays(host)]
        for host in (host for host in others if self._layer.is_safe(host.name)):
            layer = layer_of(host)
            assert layer is not None
            if layer.receives_from(name) and all(layer.count(origin) >= count for origin, count in self._counts):
                if host.handover is not None:  # It waits to leave too, and now answers for these messages as well.
                    host.handover._counts = layer.active_counts()
                return True
        return not others

    @staticmethod
    def _stays(host: DisturbedHost) -> bool:
        is_closing = host.leaving if host.handover is None else host.handover._is_closing
        return host.admitted and not (host.absent or is_closing)
