"""A bus that restarts and bootstraps an overlay is not given again what its predecessor has handled.

A joiner takes over its contact's counts, so all earlier messages are old to it. But a restarted seed may find nobody,
and bootstrap a group of its own. When the survivors then call, the two groups merge, and it is sent all that they keep.
It cannot tell this from a first start, which does get those messages. The survivors can: they have known another
incarnation under that name, or at that address.

So a founder says in its hellos when it has started, and when the latest members have that have joined through it. For
each of them that it knows to be a restart, a survivor answers with `Outdated`: its counts at that start. No
subscription of that member is older, so it is owed none of these messages. The protocol still gets them and passes them
on. Only the host does not deliver them. For the founder, the loss of its predecessor counts if that was earlier. The
survivor has called that address ever since, whereas a joiner may have run in between without being its neighbour.

For example, a subscriber handles messages 1 to 10 and loses power. It is back after 3 s. The publisher notices the loss
only when it sends message 11. It says that 10 messages are outdated, and the subscriber gets message 11 alone.

Cost: at most `MARKS` pairs of numbers, and O(kept messages) for a restart.
"""

from __future__ import annotations

import math
import time
from array import array
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.model import Gap
from causalcast.model.roster import member_name
from causalcast.protocols import WireMessage

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from causalcast.model import ProcessId
    from causalcast.protocols.overlay.safelinks import SafeLinks
    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.frames import Hello

MARK_S: Final = 0.1
"""The times of deliveries are remembered to within this."""
MARKS: Final = 256
"""So many such times are remembered. A survivor notices a silent loss within fewer, since it is sending."""
STARTS: Final = 8
"""A founder tells the starts of so many members that have joined through it, the latest ones."""
STARTED_NAME_BYTES: Final = 96
"""Joiners with longer names are left out, since a hello has a limit."""
HOLDERS: Final = 256
"""So many names and addresses of other members are remembered, the latest ones."""


class Outdated(WireMessage, frozen=True, array_like=True, gc=False, tag=218):
    """The messages up to these counts are older than `member`."""

    member: str
    counts: tuple[tuple[str, int], ...]


class _Mark(NamedTuple):
    """A `time.monotonic`, and the `SafeLinks.position` that had been reached by then."""

    time: float
    position: int


class _Holder(NamedTuple):
    """The incarnation that has a name or an address."""

    incarnation: int
    loss: _Mark | None = None
    """When this member has lost it as a neighbour, if it has."""
    predecessor: _Holder | None = None


class Restarts:
    """Both sides of the rule at one bus."""

    def __init__(self, layer: SafeLinks) -> None:
        self.outdated: dict[ProcessId, int] = {}
        """By origin, the last message that this member is not to deliver. An entry goes when a later one comes."""
        self._layer = layer
        self._times = array("d")
        self._positions = array("q")
        """The two fields of the latest `MARKS` marks. Arrays take far less memory than tuples."""
        self._next_mark_at = -math.inf
        self._holders: dict[Address | str, _Holder] = {}

    # ------------------------------------------------------------------ the survivor

    def mark(self) -> None:
        """Note the time of the messages that have come since the last call."""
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

        It is not answered again. Its clock may stand still while it is away, and its start would then seem later.
        """
        for key, holder in self._holders.items():
            if holder.incarnation == hello.incarnation:
                self._holders[key] = _Holder(hello.incarnation, loss=_Mark(time.monotonic(), self._layer.position))

    def met(self, hello: Hello, address: Address) -> None:
        """Take note of a peer that has said `hello`, and listens at `address`."""
        holders = self._holders
        for key in (member_name(hello.sender), address):
            predecessor = self._predecessor(key, hello.incarnation)
            holders.pop(key, None)
            holders[key] = _Holder(hello.incarnation, predecessor=predecessor)
        while len(holders) > HOLDERS:
            del holders[next(iter(holders))]

    def answers(self, hello: Hello, address: Address, greeted_at: float) -> Iterator[Outdated]:
        """Yield what to tell the restarted members among `Hello.starts`.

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
            # After a long absence, the messages since the loss are not all kept any more.
            found = (self._layer.counts_at(max(marks).position) for marks in (losses, at_start) if marks)
            if counts := next(filter(None, found), None):
                yield Outdated(member, counts)

    def _predecessor(self, key: Address | str, incarnation: int) -> _Holder | None:
        """Return who had a name or an address before `incarnation`, if anybody is known to."""
        holder = self._holders.get(key)
        if holder is None:
            return None
        return holder.predecessor if holder.incarnation == incarnation else holder._replace(predecessor=None)

    # ------------------------------------------------------------------ the member that has restarted

    def learn(self, message: Outdated) -> None:
        """Stop delivering the messages that `message` names."""
        for origin, end in message.counts:
            if end > max(self._layer.count(origin), self.outdated.get(origin, 0)):
                self.outdated[origin] = end

    def is_outdated(self, origin: ProcessId, counter: int) -> bool:
        """Return whether a message that the process delivers is to be left out."""
        end = self.outdated.get(origin, 0)
        if counter >= end:
            self.outdated.pop(origin, None)
        return counter <= end

    def owed(self, gaps: Iterable[Gap]) -> tuple[Gap, ...]:
        """Return the parts of `gaps` that are not outdated."""
        firsts = ((gap, max(gap.first, self.outdated.get(gap.origin, 0) + 1)) for gap in gaps)
        return tuple(Gap(gap.origin, first, gap.last, gap.topic) for gap, first in firsts if first <= gap.last)
