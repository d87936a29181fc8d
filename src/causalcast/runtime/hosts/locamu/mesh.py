"""`TreeMesh` keeps the links of a node of a tree, which rest while nothing is sent.

Whoever is sent a frame acknowledges it by its next tick, or sends heartbeats while it does not read or the frame is
still coming. So silence counts only while a frame is unacknowledged, and an idle node has one timer, of `RESTING_S`.
A node that has not said `rests` in its hello gets heartbeats, and owes them, as members of other stacks do.

While all is well, a busy node ticks when its protocol reports, once a second. Its acknowledgements then share the
wake-up and the writes of those reports. While a link needs watching, it ticks every `TICK_S`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from causalcast.runtime.limits import HEARTBEAT_S, LATE_ACK_S, RESTING_S, SILENCE_S, SUSPECT_S
from causalcast.runtime.links.dynamic_mesh import DynamicMesh, DynamicMeshHost
from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.transport.frames import PARTED, LinkError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from causalcast.model import ProcessId
    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.connection import Connection
    from causalcast.runtime.transport.frames import Hello
    from causalcast.runtime.transport.identity import Identity
    from causalcast.runtime.transport.tls import Tls

TICK_S: Final = 0.25
MISSED_BEATS: Final = 2.5
"""A resting link that was silent for so many times `RESTING_S` is expected to speak."""


class TreeMeshHost(DynamicMeshHost, Protocol):
    """What a `TreeMesh` needs of its host, which decides about joiners and silent nodes."""

    def check_joiner(self, hello: Hello) -> ProcessId | None:
        """Return the node whose position the joiner takes, if any. Raises `LinkError` if it cannot join here."""

    def evict(self, name: ProcessId) -> None:
        """Declare a near node gone for good."""

    def probe(self, peer: ProcessId) -> None:
        """Have a near node show that it is there."""

    def look(self) -> bool:
        """Act on silences; returns whether to look again soon."""


class RestingLink(MemberLink):
    """A link that needs no heartbeats."""

    __slots__ = ()

    @property
    def rests(self) -> bool:
        """Whether the link is up, and the peer has said that it needs no heartbeats either."""
        return self.connected and self.hello is not None and self.hello.rests

    def _hello(self) -> Hello:
        return replace(super()._hello(), rests=True, lean=True, upward=True)

    def _open(self, hello: Hello) -> None:
        # Release 0.5.0 would count the delay as silence, and wait for it when it leaves.
        self.saves_acknowledgements = hello.upward
        super()._open(hello)


def _is_idle(link: MemberLink, connection: Connection[MemberLink], now: float) -> bool:
    """Return whether nothing is expected of the peer of `link`, so that its silence means nothing."""
    recent = now - connection.spoke < MISSED_BEATS * RESTING_S
    return isinstance(link, RestingLink) and link.rests and recent and not link.unacknowledged


class TreeMesh(DynamicMesh):
    """A mesh that sleeps while all its links rest, and asks its host about those who call without knowing whom."""

    link_type = RestingLink

    _usual = (PARTED,)
    _dynamic_host: TreeMeshHost
    _asleep = False
    _tick_due = 0.0
    _last_beat = 0.0
    _last_resting_beat = 0.0

    def __init__(
        self, host: TreeMeshHost, me: Identity, listen: Address, tls: Tls | None, advertise: Address | None
    ) -> None:
        super().__init__(host, me, listen, tls, advertise)
        self._unflushed: dict[MemberLink, None] = {}
        """The links that may have output. A hub has hundreds of links, and most messages concern two of them."""
        self._was_blocked = False
        """Whether writing was forbidden since the last flush, so that any link may have output."""

    @property
    def patience_s(self) -> float:
        """How long a connected peer may owe an answer: `SUSPECT_S` for its line, and the delay that it is allowed."""
        return SUSPECT_S if self._is_hurried else SUSPECT_S + LATE_ACK_S

    def introduced(self, connection: Connection[MemberLink], hello: Hello) -> MemberLink:
        host = self._dynamic_host
        joins = not (hello.addressee or hello.once or self.closed_because) and hello.group == self.me.group
        # Before the address book has the name, which a refused joiner would otherwise have used up.
        former = host.check_joiner(hello) if joins else None
        # A caller that seems connected may have come back after a loss of power, which closes no connection.
        host.probe(hello.sender)
        link = super().introduced(connection, hello)
        if former is not None:
            host.evict(former)
        return link

    def flush_soon(self) -> None:
        if self._asleep:
            self.wake()
        super().flush_soon()

    def may_write(self) -> bool:
        is_allowed = self._host.may_write()
        self._was_blocked |= not is_allowed
        return is_allowed

    def flush(self) -> None:
        self._acknowledge_at = 0.0
        if not (self._connections and self.may_write()):
            return
        links = [*(self._connections if self._was_blocked else self._unflushed)]
        self._unflushed.clear()
        self._was_blocked = False
        for link in links:
            if (connection := self._connections.get(link)) is not None:
                connection.write_output()

    def _signal(self, connection: Connection[MemberLink], link: MemberLink, frame: bytes) -> None:
        self._unflushed[link] = None
        super()._signal(connection, link, frame)

    def received(self, link: MemberLink, bodies: Sequence[bytes]) -> None:
        self._unflushed[link] = None
        if self._asleep and (bodies or link.receiving):
            self.wake()
        super().received(link, bodies)

    def opened(self, link: MemberLink) -> None:
        self.wake()
        super().opened(link)

    def ended(self, connection: Connection[MemberLink], error: LinkError) -> None:
        self.wake()
        if connection.link is not None and self._connections.get(connection.link) is connection:
            self._unflushed.pop(connection.link, None)
        super().ended(connection, error)

    def sending_to(self, peer: ProcessId) -> bool:
        """Return whether `peer` has a link. If nothing was expected of it so far, its silence counts from now."""
        link = self.link_to(peer)
        if link is None:
            return False
        self._unflushed[link] = None
        if not link.resend_bytes and (connection := self._connections.get(link)) is not None:
            now = self._loop.time()
            if _is_idle(link, connection, now):
                connection.heard = now
        return True

    def wake(self) -> None:
        """Look at the links within `TICK_S`, because something has happened."""
        if self._ticking is None or self._closed:
            return
        now = self._loop.time()
        if self._asleep:
            for connection in self._connections.values():
                connection.heard = now
        if self._asleep or self._tick_due > now + TICK_S:
            self._begin_ticking()

    def tick_now(self) -> None:
        """Do the next tick at once, so that its acknowledgements leave with what was just pushed."""
        if self._ticking is not None and not self._asleep and not self._closed:
            self._tick()

    def _begin_ticking(self, pause_s: float = TICK_S) -> None:
        self._asleep = False
        self._tick_at(self._loop.time() + pause_s)

    def _tick_at(self, due: float) -> None:
        if self._ticking is not None:
            self._ticking.cancel()
        self._tick_due = due
        self._ticking = self._loop.call_at(due, self._tick)

    def _tick(self) -> None:
        now = self._loop.time()
        # Whoever was stopped or busy itself has no ground to call others silent.
        excuses = self._asleep or now - self._tick_due > HEARTBEAT_S - TICK_S
        beats = now - self._last_beat >= HEARTBEAT_S
        resting_beats = now - self._last_resting_beat >= RESTING_S - TICK_S
        self._asleep = False
        self._tick_due = now
        busy = False
        is_calm = True
        for link, connection in list(self._connections.items()):
            is_idle = _is_idle(link, connection, now)
            can_hear = connection.reading and connection.made
            if excuses or is_idle or not can_hear:
                connection.heard = now
            elif now - connection.heard > SILENCE_S:
                connection.drop(LinkError(f"nothing was heard for {SILENCE_S:g} s"))
            is_awaited = not is_idle or not connection.reading or link.receiving
            busy |= is_awaited
            is_answering = link.connected and link.saves_acknowledgements and now - connection.heard < HEARTBEAT_S
            is_calm &= (is_idle or is_answering) and connection.reading and not link.receiving
            if resting_beats or link.owes_acknowledgement or (beats and is_awaited):
                link.keep_alive()
                connection.flush()
        self._last_beat = now if beats else self._last_beat
        self._last_resting_beat = now if resting_beats else self._last_resting_beat
        if self._dynamic_host.look() or not is_calm:
            self._begin_ticking()
        elif busy or self._flushing:
            self._begin_ticking(LATE_ACK_S)
        else:
            self._asleep = True
            self._tick_at(self._last_resting_beat + RESTING_S)
