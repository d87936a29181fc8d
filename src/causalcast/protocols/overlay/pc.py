"""PC-broadcast: a new link carries messages once a ping over safe links has proved it safe.

Source: Nédelec 2018, algorithms 2 and 3 (sections 3.2 and 3.3), figures 4 to 6. Keeps P1, P2 and P3, with constant
metadata per message and no waiting at the receiver. Per message on the wire: its dot, on every safe link, once or
twice. Per link that is added: a ping of a few hops and a pong. Per process: a count per recently active origin, the
messages of the last minutes, and a buffer per link that is not safe yet.

| Printed | Here |
|---|---|
| algorithm 2, open | `SafeLinks.neighbour_up`; then `_begin`, which sends the ping |
| algorithm 2, receivePing | `_control` |
| algorithm 2, receivePong; algorithm 3, receiveAck | `receive` |
| algorithms 2 and 3, close | `SafeLinks.neighbour_down` |
| algorithm 2, PC-broadcast | `SafeLinks.broadcast` |
| algorithm 1, receive | `_arrived`, `_pass_on` |
| algorithm 2, R-deliver; algorithm 3, PC-deliver | `SafeLinks._deliver`, `SafeLinks._remember` |
| algorithm 3, retry and timeout | `SafeLinks._attempt`, `SafeLinks.timer`; `_find_way` |
| maxSize; maxRetry | `_max_size`; `_max_attempts`, which counts the first ping too |
| Q; B, I and R | `_safe`; the `Opening` of each link in `_opening` |

The ping goes over the neighbour that introduced the two (2 hops for Spray, as the authors' simulation has it), not by
broadcast; the pong goes straight back. Departures from the print:

* The pong counts only if it carries the number of the attempt at hand (figure 6): algorithm 2 alone takes any pong, and
  a late one of an abandoned ping would open a link whose buffer began after what the ping vouches for.
* A joiner takes over its contact's counts: with an empty `received` an old message that is still on its way would be
  delivered after its effects (see the errata).
* After a ping without an answer, or a full buffer, the other side is asked what it has (see `safelinks`), again and
  again, before the link is closed: one that is only pinged, as in algorithm 3, would leave a process whose links all
  broke severed for ever. With `printed=True` each retry is a new ping, and the link is closed after `max_retry` of
  them. The ping then takes a way found by a flood if the introducer's is broken. Only a process without any safe link
  asks, so two halves of a group that were apart do not merge.
* `received` is a count per origin: links are FIFO and carry every message, so there are no gaps.
"""

from collections.abc import Iterator
from typing import ClassVar, override

from causalcast.model import ProcessId, UnsupportedByStackError
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION, Retention
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.overlay.path import LabelledMessage, PathMessage
from causalcast.protocols.overlay.safelinks import BUFFER, MAX_ATTEMPTS, Along, Opening, RunPort, SafeLinks
from causalcast.protocols.port import Port, WireMessage


class Pong(WireMessage, frozen=True, array_like=True, gc=False, tag=130):
    """Confirms that the ping with this number has arrived, which makes the new link to the sender safe."""

    number: int


class PC(SafeLinks):
    """One process of PC-broadcast: it makes links safe by ping and pong.

    A ping travels behind all that was delivered before it, so the pong proves that the other side has all of that. The
    buffer has all that was delivered since, and is sent first on the link.
    """

    __slots__ = ("_printed",)

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (*SafeLinks.wire_types, Pong)

    def __init__(
        self,
        port: Port,
        membership: Overlay,
        retention: Retention = DEFAULT_RETENTION,
        *,
        printed: bool = False,
        max_size: int = BUFFER,
        max_retry: int = MAX_ATTEMPTS - 1,
    ) -> None:
        """`max_size` bounds a link's buffer and `max_retry` its retries. Raises `UnsupportedByStackError` below 0."""
        if max_size < 0 or max_retry < 0:
            raise UnsupportedByStackError(f"max_size={max_size}, max_retry={max_retry} bound nothing: give 0 or more")
        super().__init__(port, membership, retention)
        self._printed = printed
        self._max_size = max_size
        self._max_attempts = max_retry + 1

    @override
    def _find_way(self, peer: ProcessId, opening: Opening) -> bool:
        if self._printed:
            return self._try_known_way(peer, opening) or self._search(peer, opening, floods=True)
        return super()._find_way(peer, opening)

    @override
    def _arrived(self, sender: ProcessId, message: PathMessage) -> None:
        if message.origin != self._port.name and message.counter > self._ledger.count(message.origin):
            self._deliver(message, sender)

    @override
    def _pass_on(self, message: PathMessage, sender: ProcessId | None) -> None:
        others = self._safe_but(sender)
        if others:
            self._port.send(others, message)

    @property
    @override
    def takes_runs(self) -> bool:
        return self._aging and not self._opening

    @override
    def _count_run(
        self, sender: ProcessId, messages: Iterator[PathMessage], run: list[PathMessage]
    ) -> PathMessage | None:
        recent = self._ledger.recent
        me = self._port.name
        for message in messages:
            origin = message.origin
            counter = message.counter
            known = recent.get(origin, 0)
            if 0 < counter <= known:
                continue
            if counter != known + 1 or not known or origin == me:
                return message
            recent[origin] = counter
            run.append(message)
        return None

    @override
    def _pass_run_on(self, run: list[PathMessage], sender: ProcessId | None, port: RunPort) -> None:
        if others := self._safe_but(sender):
            port.send_run(others, run)

    @override
    def _begin(self, peer: ProcessId, opening: Opening, path: tuple[ProcessId, ...]) -> None:
        opening.buffer = []
        self._behind(path[1], Along("ping", opening.number, self._port.name, path))

    @override
    def _control(self, message: Along) -> None:
        self._port.send((message.opener,), Pong(message.number))

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle an application message or a pong, and pass any other control message to `SafeLinks`."""
        if (type(message) is PathMessage or type(message) is LabelledMessage) and message.counter > 0:
            # Check the count first, since most arrivals are duplicates.
            if message.counter > self._ledger.recent.get(message.origin, 0):
                self._arrived(sender, message)
            return
        if not isinstance(message, Pong):
            super().receive(sender, message)
            return
        opening = self._opening.get(sender)
        if opening is not None and opening.number == message.number and opening.buffer is not None:
            for buffered in opening.buffer:
                self._port.send((sender,), buffered)
            self._opened(sender)
