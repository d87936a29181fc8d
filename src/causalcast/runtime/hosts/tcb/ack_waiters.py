"""The callers of `replicated` and `stored` sleep here until the acknowledgements of their own message change.

One task follows the host's inputs for all of them. Otherwise each input would wake each waiter to count its holders,
and with many waiters that costs more than their messages do. For example, when tokyo's count of this member's messages
rises from 5 to 8, only the waiters for the messages 6 to 8 wake.

All waiters wake when the members change, when this member ends, and at each tick. The tick covers the rare other
causes, such as a change of a topic's holders, and drops the waiters that were cancelled.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right, insort
from operator import itemgetter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.tcb.ack_requests import AckRequests
    from causalcast.runtime.hosts.tcb.core import MemberCore

_COUNTER: Final = itemgetter(0)


class _OriginWaiters:
    """The waiters for messages of one origin."""

    def __init__(self, counts: dict[ProcessId, int]) -> None:
        self.waiters: list[tuple[int, asyncio.Future[None]]] = []
        """Each with the counter of its message, and sorted by that."""
        self._counts = counts

    def follow(self, counts: dict[ProcessId, int]) -> None:
        """Wake the waiters that the new `counts` concern. These say how many messages each member has taken."""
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
        """Wake and drop the waiters at these positions."""
        for _, waiter in self.waiters[first:end]:
            if not waiter.done():
                waiter.set_result(None)
        del self.waiters[first:end]


class AckWaiters:
    """The waiters of one member. An input costs O(members) for each origin that is waited for."""

    def __init__(self, host: MemberCore, requests: AckRequests, *, change: Callable[[], Awaitable[None]]) -> None:
        """`change` waits for the host's next input."""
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
        """Have every waiter look again."""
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
