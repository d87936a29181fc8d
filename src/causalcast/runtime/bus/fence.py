"""`Fence` keeps the subscribers of a bus from getting a message twice or after its effects.

A protocol orders the messages of one member, from its join to its eviction. But a bus outlives its members, and its
program may have had a predecessor. The protocol knows neither past, and the fence stands for both.

1. Each message has a *timestamp* from a hybrid logical clock. So a cause has a smaller timestamp than its effects,
   whatever the machines' clocks show.
2. When its member is evicted, a bus raises its *fence* to the highest timestamp that it has read.
3. Each message carries its sender's fence, and a receiver raises its own fence to that. A message at or below the fence
   is dropped, and its subscribers get a gap.

Let m be a cause of m'. If the chain between them crosses no eviction, the protocol delivers m first or never. Otherwise
m' carries a fence that covers m, so m cannot follow m'. Within one member the protocol repeats nothing, and all that
earlier members have read is below the fence. Neither argument needs a correct clock.

A member that is partitioned alone goes on publishing, and a fence at its last timestamp would also drop unrelated
messages. So the fence has a *spike*, a higher part for one sender. Of two spikes, the lower one applies to all senders.

4. A process that starts has read nothing, so it takes the time of its start as a *floor*, which it does not pass on.
   Each hello has readings of the clocks of its sender and of the buses that the sender knows. A message that they prove
   to be older than this process is owed to nobody here, and is dropped silently. Any other message below the floor
   causes a gap. So a sender's clock that is behind can cost a gap, and one that is ahead a duplicate after a restart.

Cost: O(1) for each message, and two numbers for each of the last `KNOWN_CLOCKS` buses.
Source: Kulkarni and others, "Logical physical clocks" (2014), for the timestamps. The fence is ours.
"""

from __future__ import annotations

import math
import secrets
import struct
import time
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple

from causalcast.runtime.envelope import HEADER, HEADER_BYTES
from causalcast.runtime.transport.frames import BusClocks

TOLERANCE_NS: Final = 10**9
"""A clock of which there is no reading may be so far behind the known clocks without causing a gap."""
KNOWN_CLOCKS: Final = 1024
TOLD_CLOCKS: Final = 64
"""A hello has the readings of so many other buses, the latest ones."""
DRIFT: Final = 10_000
"""A clock may lose one part in so many against another."""

_READING: Final = struct.Struct("!Iq")
_pack: Final = HEADER.pack
_unpack: Final = HEADER.unpack_from


class Verdict(Enum):
    """What becomes of a received envelope."""

    DELIVER = auto()
    OUTDATED = auto()
    """It was published before this process started, so no subscriber here misses it."""
    TOO_LATE = auto()
    """It may be a duplicate, or a cause of a delivered message. Its subscribers get a gap."""


class _Clock(NamedTuple):
    """What is known of the clock of another bus."""

    floor: int
    """A time that it had reached when this process started."""
    read_at: int


class Fence:
    """The clock, the fence and the floors of one bus. All times are in nanoseconds since 1970."""

    __slots__ = (
        "_clocks", "_fence", "_floor", "_id", "_last", "_last_read", "_lead", "_offset", "_spike", "_spike_sender",
        "_start", "_unknown_floor", "first_peer_start",
    )  # fmt: skip

    def __init__(self) -> None:
        self._id = secrets.randbits(32)
        self._offset = time.time_ns() - time.monotonic_ns()
        """With the monotonic clock, this gives the *steady clock*: a time of day that is never set."""
        self._lead = self._offset
        """The same for timestamps. It grows when another clock is ahead."""
        self._last = 0
        """The highest timestamp that was sent or delivered."""
        self._last_read = 0
        self._fence = 0
        self._spike = 0
        self._spike_sender = 0
        self._start = self._steady_time()
        self._floor = self._start
        """No sender's floor is higher, so that a wrong reading alone drops nothing."""
        self._unknown_floor = self._start - TOLERANCE_NS
        self._clocks: dict[int, _Clock] = {}
        """By the id of a bus, the oldest reading first."""
        self.first_peer_start = math.inf
        """The `time.monotonic` since which some peer runs. It is minus infinity for a peer without a floor."""

    def forgo_floor(self) -> None:
        """Deliver what was published before the start too, because this process has had no predecessor."""
        self._floor = 0

    def member_was_evicted(self) -> None:
        """Put all that this bus has sent or delivered behind the fence."""
        self._raise(self._last_read, self._last, self._id)

    # ------------------------------------------------------------------ envelopes

    def header(self, form: bytes, count: int) -> bytes:
        """Return the header of an envelope with `count` publications, which must be sent before anything is read."""
        # The monotonic clock stands still while a machine sleeps, and the time of day may be set back.
        timestamp = max(self._lead + time.monotonic_ns(), time.time_ns(), self._last + 1)
        self._last = timestamp
        return _pack(form, count, self._id, timestamp, self._fence, self._spike, self._spike_sender)

    def judge(self, envelope: bytes) -> Verdict:
        """Return what becomes of a received `envelope`. One that is to be delivered counts as read."""
        if len(envelope) < HEADER_BYTES:
            return Verdict.TOO_LATE
        _, _, sender, timestamp, fence, spike, spike_sender = _unpack(envelope)
        if timestamp < self._floor:
            clock = self._clocks.get(sender)
            if timestamp < (self._unknown_floor if clock is None else clock.floor):
                return Verdict.TOO_LATE if clock is None else Verdict.OUTDATED
        if timestamp <= self._fence or (timestamp <= self._spike and sender == self._spike_sender):
            return Verdict.TOO_LATE
        if fence > self._fence or spike != self._spike or spike_sender != self._spike_sender:
            self._raise(fence, spike, spike_sender)
        if timestamp > self._last_read:
            self._last_read = timestamp
            if timestamp > self._last:
                self._last = timestamp
                self._lead = max(self._lead, timestamp - time.monotonic_ns())
        return Verdict.DELIVER

    def _raise(self, fence: int, spike: int, spike_sender: int) -> None:
        lower_spike = 0 if spike_sender == self._spike_sender else min(spike, self._spike)
        self._fence = max(self._fence, fence, lower_spike)
        self._spike, self._spike_sender = max((spike, spike_sender), (self._spike, self._spike_sender))

    # ------------------------------------------------------------------ hellos

    def readings(self) -> BusClocks:
        """Return the clocks for a hello."""
        now = self._steady_time()
        others = (
            _READING.pack(bus, clock.floor + now - self._start - (now - clock.read_at) // DRIFT)
            for bus, clock in islice(reversed(self._clocks.items()), TOLD_CLOCKS)
        )
        logical = max(self._lead + time.monotonic_ns(), time.time_ns(), self._last)
        return BusClocks(self._id, now, logical, now - self._start, b"".join(others))

    def learn(self, readings: BusClocks | None) -> None:
        """Take note of the clocks in a peer's hello. A member that is no bus has none."""
        if readings is None:
            self.first_peer_start = -math.inf
            return
        if readings.bus == self._id:
            return
        self.first_peer_start = min(self.first_peer_start, time.monotonic() - readings.age / 1e9)
        # Otherwise a bus whose clock is behind, and that reads nothing, could stay below the others' fence.
        self._lead = max(self._lead, readings.logical - time.monotonic_ns())
        now = self._steady_time()
        # Too long an age, like the travel time of the hello, only lowers the floors.
        age = max(now, time.time_ns()) - self._start
        whole = len(readings.others) - len(readings.others) % _READING.size
        hearsay = [each for each in _READING.iter_unpack(readings.others[:whole]) if each[0] not in self._clocks]
        for bus, steady in (*reversed(hearsay), (readings.bus, readings.steady)):
            floor = min(steady - age, self._start)
            self._clocks.pop(bus, None)
            self._clocks[bus] = _Clock(floor, now)
            self._unknown_floor = min(self._unknown_floor, floor - TOLERANCE_NS)
        while len(self._clocks) > KNOWN_CLOCKS:
            del self._clocks[next(iter(self._clocks))]

    def _steady_time(self) -> int:
        return self._offset + time.monotonic_ns()
