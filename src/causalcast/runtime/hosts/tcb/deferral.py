"""While no application in the group uses stability, a member defers its phantom until a heartbeat is due anyway.

A phantom acknowledges what the application has consumed. It is normally sent after `phantom_delay_ns`, by every member
to every other, which makes most of the writes under a light load. Each member says in its hello whether it `defers`. A
member defers only if all its peers have said so, so one member that uses stability keeps the usual delay for all.

Phantoms also free memory, reveal lost messages and complete changes of members. So the usual delay applies:

* to one phantom, whenever a link has brought enough for an acknowledgement of its own;
* while members change, or a link is down or has missed its heartbeats;
* once the group multicasts, since holders wait for each other's acknowledgements;
* without `stable=False`, to the first `PROMPT_PHANTOMS` after a peer has connected. So a program that sends, pauses and
  then calls `holders` gets a current count, unless it has sent for long without ever asking;
* permanently, once an application calls `holders` or `disks` without `stable=False`. Its member sends `PROMPT`.

`replicated`, `stored` and a sender with a full send window do not wait for a deferred phantom, see `ack_requests`. To
the protocol and the journal, a deferred phantom is a timer that fires late.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from causalcast.runtime.hosts.tcb.reachability.last_heard import LastHeard
from causalcast.runtime.limits import COLLECTED_DEFERRAL_BEATS, DEFERRAL_BEATS, HEARTBEAT_S, PROMPT_PHANTOMS

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class Deferral:
    """Defers payload-free acknowledgements (phantoms) to heartbeats, in place of their own timer.

    A heartbeat costs O(members), and all other calls cost O(1).

    Invariant: a phantom waits here only while `is_on`, and then the host has no timer for it.
    """

    __slots__ = (
        "_beats_left", "_delay_ns", "_fire", "_host", "_is_pressed", "_last_heard", "_prompt_left",
        "_set_timer", "is_on",
    )  # fmt: skip

    def __init__(
        self, host: MemberCore, last_heard: LastHeard, *, set_timer: Callable[[int], None], fire: Callable[[], None]
    ) -> None:
        """`set_timer` starts the timer for the next phantom (payload-free acknowledgement); `fire` sends it now."""
        self.is_on = False
        """Whether acknowledgements (phantoms) currently wait for a heartbeat. Only `beat` sets this to true."""
        self._host = host
        self._last_heard = last_heard
        self._set_timer = set_timer
        self._fire = fire
        self._beats_left = 0
        """How many heartbeats remain until the deferred acknowledgement (phantom) is sent, or 0 if none is deferred."""
        self._delay_ns = 0
        """The delay that the protocol had requested for the acknowledgement (phantom) that is now deferred."""
        self._is_pressed = False
        """Whether the next acknowledgement (phantom) must be sent after the usual delay, not with a later heartbeat."""
        self._prompt_left = 0
        """How many more acknowledgements (phantoms) must be sent promptly, before any may wait for a heartbeat."""

    @property
    def longest_s(self) -> float:
        """The longest time for which a peer and a relaying member together may defer the peer's acknowledgement."""
        if not self._host.mesh.all_defer():
            return 0.0
        return HEARTBEAT_S * (COLLECTED_DEFERRAL_BEATS + 1 if self._host.protocol.spared else DEFERRAL_BEATS)

    def schedule(self, delay_ns: int) -> None:
        """Schedule the next acknowledgement (phantom) after `delay_ns`, or defer it to a later heartbeat."""
        if self.is_on and not self._is_pressed:
            self._delay_ns = delay_ns
            self._beats_left = COLLECTED_DEFERRAL_BEATS if self._host.protocol.spared else DEFERRAL_BEATS
        else:
            self._is_pressed = False
            self._prompt_left = max(self._prompt_left - 1, 0)
            self._set_timer(delay_ns)

    def cancel(self) -> None:
        """Cancel the deferred acknowledgement (phantom), if there is one."""
        self._beats_left = 0

    def expedite(self) -> None:
        """Send the deferred or next acknowledgement (phantom) after the usual short delay, not with a heartbeat."""
        self._is_pressed = True
        if self._beats_left:
            self._beats_left = 0
            self.schedule(self._delay_ns)

    def interrupt(self) -> None:
        """Stop deferring acknowledgements until a heartbeat finds the membership steady and all peers reachable."""
        self.is_on = False
        self.expedite()

    def met(self) -> None:
        """Stop deferring acknowledgements, since a peer has connected and may soon ask who has its messages."""
        self.interrupt()
        if self._host.settings.stable:
            self._prompt_left = PROMPT_PHANTOMS

    def send_now(self) -> None:
        """Send the deferred acknowledgement (phantom) at once, if there is one."""
        if self._beats_left:
            self._beats_left = 0
            self._fire()

    def beat(self) -> None:
        """Before each heartbeat, decide whether to defer acknowledgements, and send a deferred one that is due."""
        if not self._may_defer():
            self.interrupt()
            return
        if not self.is_on:
            self.is_on = True
            self._is_pressed = False
        if self._beats_left > 1:
            self._beats_left -= 1
        else:
            self.send_now()

    def _may_defer(self) -> bool:
        host = self._host
        protocol = host.protocol
        if self._prompt_left or not (host.mesh.all_defer() and host.membership.is_member and protocol.gauges.is_steady):
            return False
        return not (protocol.parked or protocol.multicast.is_on) and all(
            map(self._last_heard.is_heard, protocol.gauges.neighbours)
        )
