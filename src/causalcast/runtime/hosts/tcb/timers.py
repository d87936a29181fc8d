"""TCB's timers let acknowledgements (phantoms) wait for a heartbeat while no member uses stability, see `deferral`.

Any other timer shows that the protocol waits for a peer, so setting one also wakes the failure detector.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, override

from causalcast.protocols import Timer
from causalcast.protocols.tcb.state.phantoms import PHANTOM_TIMER
from causalcast.runtime.hosts.timers import Timers

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBTimers(Timers):
    """The pending timers of a TCB process."""

    _host: TCBHost

    @override
    def start(self, delay_ns: int, timer: Timer) -> None:
        host = self._host
        if timer == PHANTOM_TIMER:
            host.deferral.schedule(delay_ns)
        else:
            super().start(delay_ns, timer)
            # The protocol waits for a peer, so have the failure detector poll soon.
            host.reachability.poll_soon()

    def set_phantom_timer(self, delay_ns: int) -> None:
        """Start the timer for the next acknowledgement (phantom), without deferring it to a heartbeat."""
        host = self._host
        if host.settings.ack_delay:
            delay_ns = round(delay_ns * host.settings.phantom_slowdown(len(host.links) + 1))
        super().start(delay_ns, PHANTOM_TIMER)

    @override
    def cancel(self, timer: Timer) -> None:
        if timer == PHANTOM_TIMER:
            self._host.deferral.cancel()
        super().cancel(timer)

    @override
    def cancel_all(self) -> None:
        self._host.deferral.cancel()
        super().cancel_all()
