"""A list of an overlay's members, as leases in its replicated state. Clocks must agree within a few seconds.

    python examples/members.py

Each member renews its lease. A neighbour that sees it vanish revokes the lease, and a member that is alive refutes
that. The expiry covers members that vanish together with all their neighbours. Copy `Members` into your program.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import causalcast

LEASE_S = 90
CHECK_S = 1


class Lease(NamedTuple):
    """A message, and a row of the state. The later end wins, and at the same end the revocation."""

    end: int
    is_revoked: bool
    name: str


def merge(key: str, mine: bytes, theirs: bytes) -> bytes:
    return max(mine, theirs, key=json.loads)


class Members:
    def __init__(self, name: str, **options: Any) -> None:
        self.group = causalcast.open(
            name, stack="cptcast", apply=self._apply, merge=merge, observe=self._observe, **options
        )
        self._name = name

    def alive(self) -> list[str]:
        leases = map(self._lease_of, self.group.state)
        return sorted(lease.name for lease in leases if not lease.is_revoked and lease.end > time.time())

    @contextlib.asynccontextmanager
    async def listed(self) -> AsyncIterator[None]:
        """Be in the group and on the list for the time of the block."""
        async with self.group:
            renewing = asyncio.create_task(self._renew())
            try:
                yield
            finally:
                renewing.cancel()
                self._revoke(self._name)

    def _lease_of(self, name: str) -> Lease:
        row = self.group.state.get(name)
        return Lease(0, True, name) if row is None else Lease(*json.loads(row))

    def _send(self, lease: Lease) -> None:
        # Without room, a renewal is repeated, and the expiry takes the place of a revocation.
        if self.group.has_room:
            self.group.send(json.dumps(lease).encode())

    async def _renew(self) -> None:
        while True:
            lease = self._lease_of(self._name)
            if lease.is_revoked or lease.end - time.time() < LEASE_S * 2 / 3:
                self._send(Lease(max(int(time.time()) + LEASE_S, lease.end + 1), False, self._name))
            await asyncio.sleep(CHECK_S)

    def _revoke(self, name: str) -> None:
        lease = self._lease_of(name)
        if not lease.is_revoked:
            self._send(lease._replace(is_revoked=True))

    def _apply(self, message: causalcast.Message) -> None:
        name = Lease(*json.loads(message.payload)).name
        self.group.state[name] = merge(name, self.group.state.get(name, message.payload), message.payload)

    def _observe(self, event: causalcast.Event) -> None:
        if isinstance(event, causalcast.MembershipChanged):
            for identity in event.silent:
                self._revoke(causalcast.member_name(identity))


async def main() -> None:
    paris = Members("paris", listen="127.0.0.1:0")
    async with paris.listed():
        tokyo = Members("tokyo", listen="127.0.0.1:0", join=paris.group.address)
        async with tokyo.listed():
            while "tokyo" not in paris.alive():
                await asyncio.sleep(0.01)
            print("paris lists", paris.alive())
        print("after tokyo has left:", paris.alive())


if __name__ == "__main__":
    asyncio.run(main())
