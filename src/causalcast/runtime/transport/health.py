"""This module measures the health of the link to one peer, for all code that must tell a slow peer from a dead one.

The rule for all timers is: bytes that move are progress, and only silence is failure. A `PeerMonitor` counts the bytes
of all connections to its peer, whether or not they complete a frame. Silence is found by a *probe*, which the peer
echoes at once, ahead of its queue and without waiting for its disk. A peer that is busy receiving sends unsolicited
echoes, since a probe may be queued behind the data that it is reading.

Probes are sent only while somebody asks for the link's health, so an idle link costs no more than its heartbeats.
"""

import asyncio
import math
from collections import deque
from typing import Final

import msgspec

from causalcast.model import ProcessId
from causalcast.runtime.limits import ABSENT_S, ANSWER_LEAST_S, ANSWER_ROUND_TRIPS, PROBE_QUIET_S, SILENCE_S

_IDLE_BYTES: Final = 8 * 1024
"""A link that carried fewer bytes than this during a probe is idle, so the probe's round trip has no queueing delay."""
_SAMPLES: Final = 8
"""How many recent round-trip times to keep. Their minimum is used, since longer times include queueing."""
_ECHO_SLACK_S: Final = 0.1
"""The seconds beyond two round trips that the reply to a probe may take before it counts as delayed by a queue."""
_QUEUED_ECHO_S: Final = 1.0
"""A probe's reply that takes longer than this always counts as delayed by a queue, whatever the measured round trip.

A measured round trip this long was itself caused by a queue.
"""
_DATA_BYTES: Final = 4 * 1024
"""The received bytes that count as data traffic. Control frames alone never reach this within `patience_s`."""
_MARKS: Final = 256
"""The most reports to keep of how many frames a peer has queued.

Later reports are dropped, so the estimate of the link's lag, `behind_s`, may be too low.
"""


class LinkHealth(msgspec.Struct, frozen=True):
    """How the link to one peer is doing. Bytes are those of all connections to the peer, after compression."""

    peer: ProcessId
    connected: bool = False
    is_silent: bool = True
    """Whether the link is down, or no byte has come within the timeout `patience_s` of a probe.

    A slow link is not silent.
    """
    round_trip_s: float | None = None
    """The least of the recent round trips; `None` before the first is measured."""
    patience_s: float = ANSWER_LEAST_S
    """The timeout for a reply that the peer can send at once, derived from the link's round trip."""
    quiet_s: float = math.inf
    """Seconds since the peer's last byte. An idle link has a heartbeat every few seconds."""
    sent_bytes: int = 0
    received_bytes: int = 0
    queued_bytes: int = 0
    """Bytes of messages that the peer has not acknowledged, sent or not."""
    behind_s: float = 0.0
    """A lower bound on how long a message from the peer has been in flight, or 0 if none is known to be."""
    relayed_by: ProcessId = ""
    """The member that relays the peer's messages while the direct link to the peer is down or far behind."""
    is_receiving: bool = False
    """Whether the peer has sent data, and not only probes, within the timeout `patience_s`.

    A peer whose disk hangs sends only probes.
    """


class PeerMonitor:
    """The traffic counters and round-trip times of one peer, across all its connections.

    The connections update the counters, and the mesh of links updates the other measurements.
    """

    def __init__(self) -> None:
        self.sent = 0
        self.received = 0
        self.heard = -math.inf
        """The event-loop time from which the peer counts as silent: its last byte, or a later reset of the timeout."""
        self.report = (-math.inf, 0)
        """When the last answered probe was sent, and the next frame number that the peer reported in its reply."""
        self._samples: deque[float] = deque(maxlen=_SAMPLES)
        self._probed_at: float | None = None
        """When the outstanding probe was sent, or `None` if no probe awaits its echo."""
        self._last_probe = -math.inf
        self._echo_s = 0.0
        """The round-trip time in seconds of the last probe that the peer has answered."""
        self._bytes_at_probe = 0
        self._received_at_probe = 0
        self._data_heard = -math.inf
        self._received_at_data = 0
        self._deadline: asyncio.TimerHandle | None = None
        self._silent_at: float | None = None
        """The time of the peer's last byte, as recorded when a probe last timed out.

        The peer counts as silent until a later byte arrives.
        """
        self._marks: deque[tuple[int, float]] = deque()
        """The frame numbers that the peer has reported as queued and that have not arrived, with the reports' times."""

    @property
    def round_trip_s(self) -> float | None:
        """The least of the recent round trips, or `None` before the first is measured."""
        return min(self._samples, default=None)

    @property
    def patience_s(self) -> float:
        """The timeout for a reply that the peer can send at once, derived from the link's round trip."""
        return min(ANSWER_LEAST_S + ANSWER_ROUND_TRIPS * (self.round_trip_s or 0.0), SILENCE_S)

    @property
    def is_probing(self) -> bool:
        """Whether a round-trip probe to the peer is still unanswered."""
        return self._probed_at is not None

    def measured(self, round_trip_s: float, *, may_be_queued: bool) -> None:
        """Record a round-trip time. If its probe `may_be_queued` behind data, record it only if it is the lowest."""
        if not may_be_queued or round_trip_s < min(self._samples, default=math.inf):
            self._samples.append(round_trip_s)

    def is_silent(self, now: float) -> bool:
        """Return whether a connected peer has missed a deadline or its heartbeats."""
        return self._silent_at == self.heard or now - self.heard > ABSENT_S + self.patience_s

    def is_receiving(self, now: float) -> bool:
        """Return whether data has arrived within `patience_s`. The first call after a pause may count older data."""
        if self.received - self._received_at_data >= _DATA_BYTES:
            self._received_at_data = self.received
            self._data_heard = self.heard
        return now - self._data_heard < self.patience_s

    def is_queued(self, now: float) -> bool:
        """Return whether the last probe or its reply was delayed by a queue, as on a saturated network link."""
        pending_s = 0.0 if self._probed_at is None else now - self._probed_at
        return max(self._echo_s, pending_s) > min(2 * (self.round_trip_s or math.inf) + _ECHO_SLACK_S, _QUEUED_ECHO_S)

    def watch(self, now: float) -> bool:
        """Start a timeout of `patience_s` for the peer's next byte. Return whether the caller must send a probe."""
        wants_probe = self._probed_at is None and now - self._last_probe >= PROBE_QUIET_S
        if wants_probe:
            self._probed_at = now
            self._last_probe = now
            self._bytes_at_probe = self.sent + self.received
            self._received_at_probe = self.received
        if self._probed_at is not None and self._deadline is None:
            # Detect the probe's timeout with a timer, since the event loop reads its sockets before it runs timers. A
            # pause of this process then does not count as the peer's silence.
            self._deadline = asyncio.get_running_loop().call_later(self.patience_s, self._expire, self.heard)
        return wants_probe

    def echoed(self, now: float, next_number: int) -> None:
        """Record the reply to the outstanding probe. The reply reports the peer's next frame number."""
        if self._probed_at is not None:
            self._echo_s = now - self._probed_at
            was_idle = self.sent + self.received - self._bytes_at_probe < _IDLE_BYTES
            self.measured(now - self._probed_at, may_be_queued=not was_idle)
            self._announced(now, next_number)
            self.report = (self._probed_at, next_number)
            self._end_probe()

    def _announced(self, now: float, next_number: int) -> None:
        """Record the peer's report that it has queued all frames below `next_number`."""
        if len(self._marks) < _MARKS and (not self._marks or self._marks[-1][0] < next_number):
            self._marks.append((next_number, now))

    def behind_s(self, now: float, expected: int) -> float:
        """Return a lower bound on how long the peer's frames from number `expected` on have been in flight."""
        marks = self._marks
        while marks and marks[0][0] <= expected:
            marks.popleft()
        return max(now - marks[0][1] if marks else 0.0, self._echo_delay_s(now))

    def _echo_delay_s(self, now: float) -> float:
        """Return the seconds by which a probe's reply is overdue because it is queued behind arriving data."""
        if self._probed_at is None or self.received - self._received_at_probe < _IDLE_BYTES:
            return 0.0
        return max(now - self._probed_at - 2 * (self.round_trip_s or 0.0) - _ECHO_SLACK_S, 0.0)

    def reconnected(self, now: float, next_number: int, *, has_restarted: bool) -> None:
        """Reset the probes for a new connection.

        After a restart the peer may have a new round trip, and lost frames.
        """
        self._end_probe()
        if has_restarted:
            self._samples.clear()
        self._marks.clear()
        self._announced(now, next_number)

    def _end_probe(self) -> None:
        self._probed_at = None
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def _expire(self, heard: float) -> None:
        self._deadline = None
        if self.heard == heard:
            self._silent_at = heard
        elif self._probed_at is not None:
            # The peer has sent bytes, but no reply to the probe. Count its silence from the last byte received.
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_at(self.heard + self.patience_s, self._expire, self.heard)
