"""A connection ends when the machine at its other end has not answered for a while, whether it is busy or idle.

Heartbeats tell whether a *process* is alive, and idle links suspend them to save CPU. Whether the *path* is alive is
left to the kernels, by TCP's keep-alive (RFC 1122, section 4.2.3.6): after a quiet period, the kernel sends `PROBES`
probes, `PROBE_S` apart. The peer's kernel answers even for a process that is stopped or does not read.

A kernel sends no probe while it retransmits, and retransmits for a quarter of an hour. A leaf whose router restarts
just before the leaf acknowledges a message would thus receive nothing for that time. So `KeepAlive` also polls each
connection that has written, and applies the keep-alive's time limit to it. `TCP_USER_TIMEOUT` cannot do that: it also
ends the connection to a receiver that is merely slow. Only Linux reports enough for this second rule.
"""

import asyncio
import ipaddress
import socket
import struct
import sys
from contextlib import suppress
from typing import Any, Final, Protocol

from causalcast.runtime.limits import KEEP_ALIVE_MOST_S, KEEP_ALIVE_S
from causalcast.runtime.transport.frames import LinkError
from causalcast.runtime.transport.shared_timers import SharedTimers

PROBES: Final = 3
PROBE_S: Final = 2

_TCP_INFO: Final = struct.Struct("2xBB20xI28xI84xI")
"""In Linux's `struct tcp_info`: the unanswered retransmissions and probes, the segments in flight, the milliseconds
since the last acknowledgement, and the bytes that wait to be sent.
"""


class Watched(Protocol):
    """The interface that `KeepAlive`, the detector of dead network paths, needs from a connection."""

    def report_next_write(self) -> None:
        """Arrange for the connection's next write to call `KeepAlive.has_written`."""

    def drop(self, error: LinkError) -> None:
        """Abort the connection at once, with `error` as the reason."""


class KeepAlive:
    """Detects dead network paths on all connections of an endpoint, with one timer that runs only after writes."""

    def __init__(self, timers: SharedTimers) -> None:
        self._timers = timers
        self.period_s = KEEP_ALIVE_S
        """The idle seconds before a TCP keep-alive probe that this process requests. Set it before connecting."""
        self._sockets: dict[Watched, tuple[Any, int]] = {}
        """For each watched connection, its socket and the seconds within which TCP must acknowledge its writes."""
        self._unconfirmed: dict[Watched, None] = {}
        """The connections whose latest bytes may not have reached the other machine."""
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, connection: Watched, connected: Any, peer_period_s: int) -> None:
        """Enable TCP keep-alive on the socket `connected`, with the longer of both sides' idle periods."""
        period_s = min(max(self.period_s, peer_period_s), KEEP_ALIVE_MOST_S)
        # `TCP_KEEPALIVE` is macOS's name for `TCP_KEEPIDLE`.
        options = {"TCP_KEEPIDLE": period_s, "TCP_KEEPALIVE": period_s, "TCP_KEEPINTVL": PROBE_S, "TCP_KEEPCNT": PROBES}
        with suppress(OSError, ValueError):
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in options.items():
                if hasattr(socket, option):
                    connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
            if sys.platform == "linux" and not ipaddress.ip_address(connected.getpeername()[0]).is_loopback:
                self._sockets[connection] = connected, period_s + PROBES * PROBE_S
                self.has_written(connection)

    def has_written(self, connection: Watched) -> None:
        """Watch `connection` until the other machine has acknowledged all its bytes."""
        if connection in self._sockets:
            self._unconfirmed[connection] = None
            self._plan()

    def end(self, connection: Watched) -> None:
        """Forget a connection that has ended."""
        self._sockets.pop(connection, None)
        self._unconfirmed.pop(connection, None)
        if not self._unconfirmed and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _plan(self) -> None:
        if self._timer is None and self._unconfirmed:
            self._timer = self._timers.call_within(KEEP_ALIVE_S, self._poll)

    def _poll(self) -> None:
        self._timer = None
        dead = {}
        for connection in list(self._unconfirmed):
            connected, limit_s = self._sockets[connection]
            retransmissions, probes, in_flight, quiet_ms, unsent = _progress(connected)
            # The kernel rarely sends TCP probes to a receiver that has stopped reading, so one unanswered probe does
            # not prove that the path is dead.
            if (retransmissions or probes > 1) and quiet_ms >= 1000 * limit_s:
                dead[connection] = limit_s
            elif not (in_flight or unsent):
                del self._unconfirmed[connection]
                connection.report_next_write()
        self._plan()
        for connection, limit_s in dead.items():
            connection.drop(LinkError(f"its machine has not answered for {limit_s} s"))


def _progress(connected: Any) -> tuple[int, ...]:
    """Return the socket's TCP statistics that `_TCP_INFO` selects, or zeros if the kernel does not provide them."""
    try:
        return _TCP_INFO.unpack(connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    except OSError, ValueError, AttributeError, struct.error:
        return 0, 0, 0, 0, 0
