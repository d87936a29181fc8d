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
    """Replaces the phantom timer while phantoms are deferred to heartbeats. A heartbeat costs O(members).

    All other calls cost O(1).

    Invariant: a phantom waits here only while `is_on`, and then the host has no timer for it.
    """

    __slots__ = (
        "_beats_left", "_delay_ns", "_fire", "_host", "_is_pressed", "_last_heard", "_prompt_left",
        "_set_timer", "is_on",
    )  # fmt: skip

    def __init__(
        self, host: MemberCore, last_heard: LastHeard, *, set_timer: Callable[[int], None], fire: Callable[[], None]
    ) -> None:
        """`set_timer` starts the real phantom timer, and `fire` sends the phantom now."""
        self.is_on = False
        """Whether phantoms are currently deferred to heartbeats. Only `beat` sets this to true."""
        self._host = host
        self._last_heard = last_heard
        self._set_timer = set_timer
        self._fire = fire
        self._beats_left = 0
        """How many heartbeats remain until the deferred phantom is sent, or 0 if none is deferred."""
        self._delay_ns = 0
        """The delay that the protocol has requested for the deferred phantom."""
        self._is_pressed = False
        """Whether the next phantom must be sent after the usual delay, instead of being deferred."""
        self._prompt_left = 0
        """How many more phantoms must be sent before any is deferred."""

    @property
    def longest_s(self) -> float:
        """How long the phantom of another member may be deferred, at that member and at the collector."""
        if not self._host.mesh.all_defer():
            return 0.0
        return HEARTBEAT_S * (COLLECTED_DEFERRAL_BEATS + 1 if self._host.protocol.spared else DEFERRAL_BEATS)

    def schedule(self, delay_ns: int) -> None:
        """Schedule the next phantom after `delay_ns`, or defer it to a later heartbeat."""
        if self.is_on and not self._is_pressed:
            self._delay_ns = delay_ns
            self._beats_left = COLLECTED_DEFERRAL_BEATS if self._host.protocol.spared else DEFERRAL_BEATS
        else:
            self._is_pressed = False
            self._prompt_left = max(self._prompt_left - 1, 0)
            self._set_timer(delay_ns)

    def cancel(self) -> None:
        """Forget the waiting phantom, if there is one."""
        self._beats_left = 0

    def expedite(self) -> None:
        """Send the deferred phantom, or else the next phantom, after the usual short delay."""
        self._is_pressed = True
        if self._beats_left:
            self._beats_left = 0
            self.schedule(self._delay_ns)

    def interrupt(self) -> None:
        """Stop deferring phantoms until a heartbeat finds the membership steady and all peers reachable."""
        self.is_on = False
        self.expedite()

    def met(self) -> None:
        """Stop deferring phantoms because a peer has connected, whose application may soon call `holders`."""
        self.interrupt()
        if self._host.settings.stable:
            self._prompt_left = PROMPT_PHANTOMS

    def send_now(self) -> None:
        """Send the waiting phantom, if there is one."""
        if self._beats_left:
            self._beats_left = 0
            self._fire()

    def beat(self) -> None:
        """Decide whether to defer, and send a phantom that has waited long enough. Call this before each heartbeat."""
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
