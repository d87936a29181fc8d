"""The callers of `replicated` and `stored` wait here until the acknowledgements of their own message change.

One task watches the host's inputs for all waiters. Otherwise each input would wake each waiter to count its holders,
and with many waiters that costs more than their messages do. For example, when tokyo's count of this member's messages
rises from 5 to 8, only the waiters for the messages 6 to 8 wake.

All waiters wake when the members change, when this member ends, and at each tick. The tick covers the rare other
causes, such as a change of a topic's holders, and drops the waiters that were cancelled.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right, insort
from collections.abc import Awaitable, Callable
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from causalcast.model import ProcessId
from causalcast.runtime.hosts.tcb.ack_requests import AckRequests

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore

_COUNTER: Final = itemgetter(0)


class _OriginWaiters:
    """The tasks that wait for acknowledgements of the messages of one origin."""

    def __init__(self, counts: dict[ProcessId, int]) -> None:
        self.waiters: list[tuple[int, asyncio.Future[None]]] = []
        """Pairs of a message's counter and the future that waits for its acknowledgements, sorted by counter."""
        self._counts = counts

    def follow(self, counts: dict[ProcessId, int]) -> None:
        """Wake the waiters whose messages are newly acknowledged. `counts` has how many each member has consumed."""
        before = self._counts
        self._counts = counts
        if counts.keys() != before.keys():
            self.wake()
            return
        for name, count in counts.items():
            if count > before[name]:
                first = bisect_right(self.waiters, before[name], key=_COUNTER)
                self.wake(first, bisect_right(self.waiters, count, key=_COUNTER))

    def wake(self, first: int = 0, end: int | None = None) -> None:
        """Wake and remove the tasks that await acknowledgements in the slice `first:end` of `waiters`."""
        for _, waiter in self.waiters[first:end]:
            if not waiter.done():
                waiter.set_result(None)
        del self.waiters[first:end]


class AckWaiters:
    """The tasks of a member that wait for acknowledgements. An input costs O(members) for each awaited origin."""

    def __init__(self, host: MemberCore, requests: AckRequests, *, change: Callable[[], Awaitable[None]]) -> None:
        """`change` is a coroutine function that waits for the host's next input."""
        self._host = host
        self._requests = requests
        self._change = change
        self._by_origin: dict[ProcessId, _OriginWaiters] = {}
        self._following: asyncio.Task[None] | None = None

    def __bool__(self) -> bool:
        return bool(self._by_origin)

    def add(self, origin: ProcessId, counter: int) -> asyncio.Future[None]:
        """Return a future that is done when the members that have acknowledged a message may have changed."""
        if origin not in self._by_origin:
            self._by_origin[origin] = _OriginWaiters(self._host.protocol.acknowledged_counts(origin))
        waiter = asyncio.get_running_loop().create_future()
        insort(self._by_origin[origin].waiters, (counter, waiter), key=_COUNTER)
        if self._following is None or self._following.done():
            self._following = self._host.mesh.spawn(self._follow())
        return waiter

    def wake_all(self) -> None:
        """Wake every task that waits for acknowledgements, so that it checks its condition again."""
        for each in self._by_origin.values():
            each.wake()
        self._by_origin.clear()

    async def _follow(self) -> None:
        while True:
            for origin, each in list(self._by_origin.items()):
                each.follow(self._host.protocol.acknowledged_counts(origin))
                if each.waiters:
                    self._requests.ask_the_rest(origin, each.waiters[-1][0])
                else:
                    del self._by_origin[origin]
            if not self._by_origin:
                return
            await self._change()
