"""The departure role decides whether this member may leave or close without losing a message.

`Group.leave` calls `prepare_leave`, which only waits, and then `leave_on_close`. `Group.close` calls `finish` before
the host closes its links. `Bus.flush` and `Bus.close` call `wait_until_acknowledged`. After an eviction, `loss_test`
tells a bus which messages its new group may lack.

Only an acknowledgement counts as evidence that a message has arrived. A timeout or a closed connection never does.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING

from causalcast.model import MembershipChanged, ProcessId
from causalcast.runtime.limits import ABSENT_S, LINGER_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.endpoint import LinkState
from causalcast.support.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost


class Departure(ABC):
    """Decides whether a member may leave or close without losing messages, by the rules that most protocols share."""

    gives_joiners_its_backlog = True
    """Whether a member that joins gets the messages that are kept for unreachable members, and can pass them on."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.leaves = host.storage.recorder is None
        """Whether closing leaves the group permanently.

        Otherwise the member is expected to restart from its journal.
        """

    @abstractmethod
    async def finish(self) -> None:
        """Leave the group if closing is permanent, and wait until the other members have this member's messages."""

    def last_event(self) -> MembershipChanged | None:
        """Return the event of this member's own leave for the trace, if the application has not consumed it."""
        return None

    @property
    def leave_s(self) -> float:
        """How long a leaving member waits for the group to confirm its leave, unless the application sets a time."""
        return LINGER_S

    async def prepare_leave(self, seconds: float) -> None:
        """Return once a leave would lose no message. Raises `TimeoutError` after `seconds`."""
        async with asyncio.timeout(seconds):
            await self.wait_until_safe_to_leave()

    async def wait_until_safe_to_leave(self) -> None:
        """Wait until another member has all of this member's messages, and would learn of a leave. No state changes."""
        return

    @property
    @abstractmethod
    def has_unacknowledged(self) -> bool:
        """Whether this member has sent a message that some member must get, and that none has acknowledged."""

    async def wait_until_acknowledged(self, is_futile: Callable[[], bool]) -> bool:
        """Wait until another member has acknowledged the messages so far, and return true.

        Return false once this member is evicted, or `is_futile()`. A closed connection is no acknowledgement. Unlike
        `wait_until_safe_to_leave`, this method needs no fresh reply if the messages were acknowledged earlier.
        """
        await poll_until(lambda: not self.has_unacknowledged or self._host.membership.is_evicted or is_futile())
        return not self.has_unacknowledged

    @property
    def recipients(self) -> Collection[ProcessId]:
        """The current members to which this member may send the messages that nobody has acknowledged."""
        return self._host.membership.counted

    def delivers_to_late_peer(self, *, was_running: bool) -> bool:
        """Return whether a peer that connected late will receive what was published while this member was alone.

        `was_running` says whether that peer's process was running at the time. A process that started later drops those
        messages, see `bus.fence`. A joiner never gets messages from before its join, although its counts include them.
        """
        return bool(self._host.settings.peers) and was_running

    @property
    def missing(self) -> Collection[ProcessId]:
        """The current members that were once reachable, and have disappeared without a graceful shutdown."""
        host = self._host
        absent = set(host.liveness.watched).difference(host.liveness.peers.reachable())
        return [peer for peer in absent if host.liveness.heard_s(peer) is not None and not self.is_known_to_leave(peer)]

    def is_known_to_leave(self, peer: ProcessId) -> bool:
        """Return whether `peer`, which was monitored until a moment ago, is known to be leaving gracefully."""
        return False

    def has_ignored_close(self, peer: ProcessId, waited_s: float) -> bool:
        """Return whether `peer` was silent throughout this member's close, which took `waited_s`, and so seems dead."""
        return ABSENT_S < waited_s <= (self._host.liveness.heard_s(peer) or 0.0)

    def kept_messages(self) -> dict[tuple[ProcessId, str], int]:
        """Return, by origin and topic, the counter of the last message retained here, even if only for forwarding."""
        return {}

    def loss_test(self, successor: BaseHost) -> Callable[[ProcessId, str, int], bool]:
        """Return a test of whether the group of `successor` may lack a message that this evicted member has had.

        The test's arguments are the message's origin, topic and counter.
        """
        return lambda *_: True

    def is_leave_heard(self, *, has_finished: bool) -> bool:
        """Return whether another member is known to have received this member's leave.

        `has_finished` says whether `finish` has returned.
        """
        return has_finished

    def permanently_unreachable(self, *, only_own: bool) -> dict[ProcessId, Address]:
        """Return the former members that lack a message which this member has sent or consumed, and can never get it.

        They were still members when the last path to them was lost, and may have stopped since.
        """
        return {}

    def leave_advice(self) -> str:
        """Return a sentence to append to the error of a refused leave, with its separator, or nothing."""
        return ""

    def leave_on_close(self) -> None:
        """Have `close` tell the others that this member will not come back, unless it has failed."""
        self.leaves = self._host.failure is None

    def expect_return(self) -> None:
        """Make `close` keep this member in its group, so that the group buffers messages until it returns."""
        self.leaves = False

    def unfinished(self, links: Sequence[LinkState]) -> str:
        """Return a text for the log that says what is still unacknowledged when `close` times out."""
        behind = [f"{link.peer} ({link.unacknowledged} frames)" for link in links if link.unacknowledged]
        if not behind:
            return "not every member has acknowledged its shutdown"
        return f"not everything is acknowledged: {', '.join(behind)}"
