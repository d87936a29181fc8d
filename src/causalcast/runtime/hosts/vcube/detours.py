"""A bus on VCube-PS stops waiting for a member whose connection has been gone for a second, as after a kill.

Only publications take the detour. The member is not suspected until the failure detector times out. Until then its
frames stay queued, a full link blocks the senders, a close waits for it, and nobody can take over its name. So a member
behind a proxy that restarts loses nothing, and the detour only costs copies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.runtime.journal.inputs import Suspected, Trusted
from causalcast.runtime.limits import UNCONNECTED_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.vcube.host import VCubeHost


class Detours:
    """Tracks the disconnected members that this process routes publications around, with at most one timer each."""

    def __init__(self, host: VCubeHost) -> None:
        self._host = host
        self.bypassed: set[ProcessId] = set()
        self._timers: dict[ProcessId, asyncio.TimerHandle] = {}

    def watch(self, peers: Iterable[ProcessId]) -> None:
        """Start a bypass timer for each of `peers` that has been connected before but is disconnected now."""
        host = self._host
        if not (host.settings.policy.bypasses_unconnected and host.membership.is_running):
            return
        for peer in peers:
            if peer not in self._timers and peer not in self.bypassed and self._is_missing(peer):
                self._timers[peer] = host.loop.call_later(UNCONNECTED_S, self._bypass, peer)

    def _is_missing(self, peer: ProcessId) -> bool:
        link = self._host.links.get(peer)
        return link is not None and bool(link.incarnation) and not (link.connected or link.departed)

    def _bypass(self, peer: ProcessId) -> None:
        host = self._host
        del self._timers[peer]
        is_active = host.membership.is_running and host.failure is None and not host.membership.is_evicted
        if is_active and self._is_missing(peer) and host.mesh.needs(peer):
            self.bypassed.add(peer)
            host.perform(Suspected(peer))

    def met(self, peer: ProcessId) -> None:
        """Stop routing around `peer`, which has connected.

        If the peer was suspected, the failure detector ends the detour instead.
        """
        was_bypassed = peer in self.bypassed
        self.forget(peer)
        if was_bypassed and peer not in self._host.liveness.detector.silent:
            self._host.perform(Trusted(peer))

    def forget(self, peer: ProcessId) -> None:
        """Cancel the bypass timer of `peer`, and forget that it is bypassed."""
        self.bypassed.discard(peer)
        if (timer := self._timers.pop(peer, None)) is not None:
            timer.cancel()

    def stop(self) -> None:
        """Cancel all timers."""
        for peer in [*self._timers]:
            self.forget(peer)
