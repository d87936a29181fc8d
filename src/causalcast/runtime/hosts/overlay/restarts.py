"""Keeps a bus that restarts and bootstraps an overlay from being redelivered its previous incarnation's messages.

A joiner takes over its contact's counts, so all earlier messages are old to it. But a restarted seed may find nobody,
and bootstrap a group of its own. When the survivors then call, the two groups merge, and it is sent all that they keep.
It cannot tell this from a first start, which does get those messages. The survivors can: they have known another
incarnation under that name, or at that address.

So a member that bootstraps a group states in its hellos when it started, and when its latest joiners started. For each
of these members that a survivor knows to have restarted, the survivor answers with `Outdated`, which holds its own
message counts at the time of that start. No subscription of the restarted member is older, so it need not deliver these
messages. Its protocol still receives and forwards them, and only the host suppresses their delivery. For the
bootstrapping member, the survivor uses the time when it lost the previous incarnation, if that was earlier. The
survivor has dialled that address ever since, whereas a joiner may have run in between without being its neighbour.

For example, a subscriber handles messages 1 to 10 and loses power. It is back after 3 s. The publisher notices the loss
only when it sends message 11. It says that 10 messages are outdated, and the subscriber gets message 11 alone.

Cost: at most `MARKS` pairs of numbers, and O(kept messages) for a restart.
"""

import math
import time
from array import array
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from causalcast.model import Gap, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols import WireMessage
from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import Hello

MARK_S: Final = 0.1
"""The resolution, in seconds, with which delivery times are recorded."""
MARKS: Final = 256
"""The most message delivery times to record. A sending member notices a lost neighbour before they are overwritten."""
STARTS: Final = 8
"""The most joiners whose start times a bootstrapping member announces in its hellos; the latest are kept."""
STARTED_NAME_BYTES: Final = 96
"""The longest joiner's name for which a handshake announces a start time, since a handshake's size is limited."""
HOLDERS: Final = 256
"""The most names and addresses for which to remember the incarnation that holds them; the latest are kept."""


class Outdated(WireMessage, frozen=True, array_like=True, gc=False, tag=218):
    """Tells the restarted `member` not to deliver the messages up to these per-origin counts, which predate it."""

    member: str
    counts: tuple[tuple[str, int], ...]


class _Mark(NamedTuple):
    """A monotonic time, and the position that the log of delivered messages had reached by then."""

    time: float
    position: int


class _Holder(NamedTuple):
    """The incarnation of a member that currently uses a given name or address."""

    incarnation: int
    loss: _Mark | None = None
    """The time and delivery-log position at which this member's link to the incarnation ended, or `None`."""
    predecessor: _Holder | None = None


class Restarts:
    """Tells restarted buses which messages predate them, and suppresses such messages after this bus's own restart."""

    def __init__(self, layer: SafeLinks) -> None:
        self.outdated: dict[ProcessId, int] = {}
        """For each origin, the counter up to which deliveries are suppressed.

        An entry is removed once it is reached.
        """
        self._layer = layer
        self._times = array("d")
        self._positions = array("q")
        """The delivery-log positions at the latest `MARKS` times in `_times`. Arrays use less memory than tuples."""
        self._next_mark_at = -math.inf
        self._holders: dict[Address | str, _Holder] = {}

    # ------------------------------------------------------------------ the survivor

    def mark(self) -> None:
        """Record the current time as the delivery time of the messages that have arrived since the last call."""
        position = self._layer.position
        times = self._times
        positions = self._positions
        if positions and positions[-1] == position:
            return
        now = time.monotonic()
        if now < self._next_mark_at:
            times[-1] = now
            positions[-1] = position
        else:
            self._next_mark_at = now + MARK_S
            times.append(now)
            positions.append(position)
            del times[:-MARKS], positions[:-MARKS]

    def lost(self, hello: Hello) -> None:
        """Take note that the neighbour that has said `hello` has left or failed.

        That incarnation is sent no further `Outdated`. Its clock may stand still while it is suspended, and its start
        would then seem later than it was.
        """
        for key, holder in self._holders.items():
            if holder.incarnation == hello.incarnation:
                self._holders[key] = _Holder(hello.incarnation, loss=_Mark(time.monotonic(), self._layer.position))

    def met(self, hello: Hello, address: Address) -> None:
        """Record which incarnation now holds the name in `hello` and the listening `address`."""
        holders = self._holders
        for key in (member_name(hello.sender), address):
            predecessor = self._predecessor(key, hello.incarnation)
            holders.pop(key, None)
            holders[key] = _Holder(hello.incarnation, predecessor=predecessor)
        while len(holders) > HOLDERS:
            del holders[next(iter(holders))]

    def answers(self, hello: Hello, address: Address, greeted_at: float) -> Iterator[Outdated]:
        """Yield an `Outdated` message for each member in `Hello.starts` that is known to have restarted.

        `greeted_at` is a `time.monotonic` before the hello was made, so that no start is estimated too late.
        """
        for member, incarnation, age_s in hello.starts[: STARTS + 1]:
            is_founder = member == hello.sender
            keys = (member_name(member), address) if is_founder else (member_name(member),)
            predecessors = [each for key in keys if (each := self._predecessor(key, incarnation))]
            started_at = greeted_at - age_s
            losses = [each.loss for each in predecessors if is_founder and each.loss and each.loss.time <= started_at]
            latest = map(_Mark, self._times, self._positions)
            at_start = [each for each in latest if each.time <= started_at] if predecessors else []
            # If the restarted member was away for long, the log of delivered messages no longer reaches back to its
            # disconnection. Then use the log's position at the time of its restart.
            found = (self._layer.counts_at(max(marks).position) for marks in (losses, at_start) if marks)
            if counts := next(filter(None, found), None):
                yield Outdated(member, counts)

    def _predecessor(self, key: Address | str, incarnation: int) -> _Holder | None:
        """Return the incarnation that held the name or address `key` before `incarnation`, if one is known."""
        holder = self._holders.get(key)
        if holder is None:
            return None
        return holder.predecessor if holder.incarnation == incarnation else holder._replace(predecessor=None)

    # ------------------------------------------------------------------ the member that has restarted

    def learn(self, message: Outdated) -> None:
        """Stop delivering the messages up to the counters in `message`, since they predate this member's restart."""
        for origin, end in message.counts:
            if end > max(self._layer.count(origin), self.outdated.get(origin, 0)):
                self.outdated[origin] = end

    def is_outdated(self, origin: ProcessId, counter: int) -> bool:
        """Return whether a message predates this member's restart, and so must not reach the application."""
        end = self.outdated.get(origin, 0)
        if counter >= end:
            self.outdated.pop(origin, None)
        return counter <= end

    def owed(self, gaps: Iterable[Gap]) -> tuple[Gap, ...]:
        """Return the parts of `gaps` whose messages do not predate this member's restart."""
        firsts = ((gap, max(gap.first, self.outdated.get(gap.origin, 0) + 1)) for gap in gaps)
        return tuple(Gap(gap.origin, first, gap.last, gap.topic) for gap, first in firsts if first <= gap.last)
