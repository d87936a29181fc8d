"""`SeedCalls` lets a seed that restarts find the buses that have outlived it.

A seed listens for only `SEED_LISTENING_S` before it bootstraps a group, and may then publish and close within a moment.
So while no address of its list answers, a bus calls them all every `SEED_CALL_S`, however long that lasts. Only the
members that notice the loss make these calls, which are the seed's former neighbours.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from causalcast.model import ProcessId
from causalcast.runtime.hosts.overlay.sessions import Sessions
from causalcast.runtime.limits import SEED_CALL_S, SEEK_ADDRESSES
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.join_list import JoinList


class SeedCalls:
    """Keeps dialling the lost seeds of one bus, with at most one attempt in progress for each address."""

    def __init__(
        self, mesh: Sessions, join_list: JoinList, call: Callable[[Address], Coroutine[Any, Any, ProcessId | None]]
    ) -> None:
        """`call` dials an address and returns the member that answers there, which may be this member itself."""
        self._mesh = mesh
        self._join_list = join_list
        self._call = call
        self._calling: asyncio.Task[None] | None = None
        self._has_answer = False

    def begin(self) -> None:
        """Start dialling the addresses of the `join` list, and repeat until a member answers at one of them."""
        self._has_answer = False
        if self._join_list.addresses and (self._calling is None or self._calling.done()):
            self._calling = self._mesh.spawn(self._run(), "causalcast calls its lost seeds")

    def stop(self) -> None:
        """Stop dialling the seeds."""
        if self._calling is not None:
            self._calling.cancel()

    async def _run(self) -> None:
        calls: dict[Address, asyncio.Task[None]] = {}
        try:
            while not self._has_answer:
                self._join_list.refresh()
                calls = {address: call for address, call in calls.items() if not call.done()}
                for address in [each for each in self._join_list.addresses[:SEEK_ADDRESSES] if each not in calls]:
                    calls[address] = self._mesh.spawn(self._note_answer(address), "causalcast calls a seed")
                await asyncio.sleep(SEED_CALL_S)
        finally:
            for call in calls.values():
                call.cancel()

    async def _note_answer(self, address: Address) -> None:
        if await self._call(address) is not None:
            self._has_answer = True
