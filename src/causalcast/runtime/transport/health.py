"""This module owns the health of the link to one peer. Whoever must tell slow from dead asks here.

The rule for all timers is: bytes that move are progress, and only silence is failure. A `PeerMonitor` counts the bytes
of all connections to its peer, whether or not they complete a frame. Silence is found by a *probe*, which the peer
echoes at once, ahead of its queue and without waiting for its disk. A peer that is busy receiving echoes unasked, since
a probe may be stuck behind the very bytes that it reads.

Probes are sent only while somebody asks for the link's health, so an idle link costs no more than its heartbeats.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from typing import Final

import msgspec

from causalcast.model import ProcessId
from causalcast.runtime.limits import ABSENT_S, ANSWER_LEAST_S, ANSWER_ROUND_TRIPS, PROBE_QUIET_S, SILENCE_S

_IDLE_BYTES: Final = 8 * 1024
"""A link that has carried less during a probe had no queue worth the name."""
_SAMPLES: Final = 8
"""The round trip is the least of so many measurements, because the others have waited in some queue."""
_ECHO_SLACK_S: Final = 0.1
"""An echo may take so much more than two round trips before it counts as queued."""
_QUEUED_ECHO_S: Final = 1.0
"""A slower echo counts as queued even if the round trip seems as long, which was then measured behind a queue."""
_DATA_BYTES: Final = 4 * 1024
"""So many bytes count as data. Probes and acknowledgements need far longer than `patience_s` for as many."""
_MARKS: Final = 256
"""Reports of a peer's queue that are kept. Further ones are dropped, so `behind_s` errs only towards less."""


class LinkHealth(msgspec.Struct, frozen=True):
    """How the link to one peer is doing. Bytes are those of all connections to the peer, after compression."""

    peer: ProcessId
    connected: bool = False
    is_silent: bool = True
    """Whether the link is down, or no byte has come within `patience_s` of a probe. A slow link is not silent."""
    round_trip_s: float | None = None
    """The least of the recent round trips; `None` before the first is measured."""
    patience_s: float = ANSWER_LEAST_S
    """How long an answer that waits for nothing may take on this link."""
    quiet_s: float = math.inf
    """Seconds since the peer's last byte. An idle link has a heartbeat every few seconds."""
    sent_bytes: int = 0
    received_bytes: int = 0
    queued_bytes: int = 0
    """Bytes of messages that the peer has not acknowledged, sent or not."""
    behind_s: float = 0.0
    """For how long a message has been on its way from the peer, at least. It is 0 if none is known to be."""
    relayed_by: ProcessId = ""
    """The member that reaches the peer and passes its messages on, while this link is down or far behind."""
    is_receiving: bool = False
    """Whether data, and not only probes, has come within `patience_s`. A peer whose disk hangs sends only probes."""


class PeerMonitor:
    """The measurements of one peer, across its connections. Connections write the counters, and a mesh the rest."""

    def __init__(self) -> None:
        self.sent = 0
        self.received = 0
        self.heard = -math.inf
        """The loop time of the last byte, or of the last excuse for silence."""
        self.report = (-math.inf, 0)
        """When the last echoed probe left, and the number below which the peer had made all frames by its echo."""
        self._samples: deque[float] = deque(maxlen=_SAMPLES)
        self._probed_at: float | None = None
        """When the probe left that is not echoed yet."""
        self._last_probe = -math.inf
        self._echo_s = 0.0
        """How long the last echo took."""
        self._bytes_at_probe = 0
        self._received_at_probe = 0
        self._data_heard = -math.inf
        self._received_at_data = 0
        self._deadline: asyncio.TimerHandle | None = None
        self._silent_at: float | None = None
        """The value of `heard` when a deadline last passed without a byte."""
        self._marks: deque[tuple[int, float]] = deque()
        """Frame numbers that the peer had reached and that have not come, each with a time when it had."""

    @property
    def round_trip_s(self) -> float | None:
        """See `LinkHealth`."""
        return min(self._samples, default=None)

    @property
    def patience_s(self) -> float:
        """See `LinkHealth`."""
        return min(ANSWER_LEAST_S + ANSWER_ROUND_TRIPS * (self.round_trip_s or 0.0), SILENCE_S)

    @property
    def is_probing(self) -> bool:
        """Whether a probe waits for its echo."""
        return self._probed_at is not None

    def measured(self, round_trip_s: float, *, may_be_queued: bool) -> None:
        """Add a measurement of the round trip. One that may have waited behind data can only lower the result."""
        if not may_be_queued or round_trip_s < min(self._samples, default=math.inf):
            self._samples.append(round_trip_s)

    def is_silent(self, now: float) -> bool:
        """Return whether a connected peer has missed a deadline or its heartbeats."""
        return self._silent_at == self.heard or now - self.heard > ABSENT_S + self.patience_s

    def is_receiving(self, now: float) -> bool:
        """See `LinkHealth`. The first question after a pause may count older data."""
        if self.received - self._received_at_data >= _DATA_BYTES:
            self._received_at_data = self.received
            self._data_heard = self.heard
        return now - self._data_heard < self.patience_s

    def is_queued(self, now: float) -> bool:
        """Return whether the last probe or its echo has waited in a queue, as on a line that is full."""
        pending_s = 0.0 if self._probed_at is None else now - self._probed_at
        return max(self._echo_s, pending_s) > min(2 * (self.round_trip_s or math.inf) + _ECHO_SLACK_S, _QUEUED_ECHO_S)

    def watch(self, now: float) -> bool:
        """Expect a byte within `patience_s` of a probe. Returns whether the caller must send a probe."""
        wants_probe = self._probed_at is None and now - self._last_probe >= PROBE_QUIET_S
        if wants_probe:
            self._probed_at = now
            self._last_probe = now
            self._bytes_at_probe = self.sent + self.received
            self._received_at_probe = self.received
        if self._probed_at is not None and self._deadline is None:
            # A timer, since the event loop reads its sockets first: a pause of this process is no silence of the peer.
            self._deadline = asyncio.get_running_loop().call_later(self.patience_s, self._expire, self.heard)
        return wants_probe

    def echoed(self, now: float, next_number: int) -> None:
        """Note the echo of the probe, which says that the peer has made the frames below `next_number`."""
        if self._probed_at is not None:
            self._echo_s = now - self._probed_at
            was_idle = self.sent + self.received - self._bytes_at_probe < _IDLE_BYTES
            self.measured(now - self._probed_at, may_be_queued=not was_idle)
            self._announced(now, next_number)
            self.report = (self._probed_at, next_number)
            self._end_probe()

    def _announced(self, now: float, next_number: int) -> None:
        """Note that the peer has made the frames below `next_number`."""
        if len(self._marks) < _MARKS and (not self._marks or self._marks[-1][0] < next_number):
            self._marks.append((next_number, now))

    def behind_s(self, now: float, expected: int) -> float:
        """See `LinkHealth`. The frames below `expected` have come."""
        marks = self._marks
        while marks and marks[0][0] <= expected:
            marks.popleft()
        return max(now - marks[0][1] if marks else 0.0, self._echo_delay_s(now))

    def _echo_delay_s(self, now: float) -> float:
        """Return by how much the echo is overdue while data comes. The kernel's queue is one that no echo overtakes."""
        if self._probed_at is None or self.received - self._received_at_probe < _IDLE_BYTES:
            return 0.0
        return max(now - self._probed_at - 2 * (self.round_trip_s or 0.0) - _ECHO_SLACK_S, 0.0)

    def reconnected(self, now: float, next_number: int, *, has_restarted: bool) -> None:
        """Begin anew for another connection. A peer that has restarted may have moved, and have lost frames."""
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
            # Bytes have come, but not the echo: the silence counts from the last of them.
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_at(self.heard + self.patience_s, self._expire, self.heard)
