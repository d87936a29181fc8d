"""`ForeignSeeds` limits how long a configured seed may refuse this member as part of another deployment.

See `protocols.deployments` for the rule.
"""

import asyncio

from causalcast.protocols.deployments import FOREIGN_GRACE_S, Deployment, ForeignAddresses
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import FOREIGN, LinkError
from causalcast.runtime.transport.names import MemberNames


class ForeignSeeds:
    """Tracks the configured addresses that refuse this member because it seems to be of another deployment.

    An address counts only while an entry of `join` or `peers` resolves to it. A dial may also reach the former address
    of a host name, and the user has not chosen the process that has that address now.
    """

    def __init__(self, deployment: Deployment, names: MemberNames) -> None:
        self.entries: frozenset[Address] = frozenset()
        """The addresses in the member's `join` or `peers`, as they were given."""
        self._deployment = deployment
        self._names = names
        self._reached: dict[Address, str] = {}
        """For each configured seed address, the IP address from which its last answer came."""
        self._refusals = ForeignAddresses()
        self._loop = asyncio.get_running_loop()
        self._overruling: asyncio.TimerHandle | None = None

    @property
    def conflict(self) -> str:
        """Why a configured seed refuses this member as part of another deployment, or empty if no seed does."""
        return self._refusals.reason(self._loop.time())

    def is_listed(self, address: Address) -> bool:
        """Return whether a configured seed resolves to the IP address that last answered at `address`.

        Costs O(seeds).
        """
        host = self._reached.get(address, address.host)
        return any(each.port == address.port and self._names.leads_to(each, host) for each in self.entries)

    def answered(self, address: Address, host: str, refusal: LinkError | None) -> None:
        """Record how `host` answered a dial of `address`, and override a lasting refusal as another deployment.

        The member's hellos then omit the deployment digest for `FOREIGN_GRACE_S`, during which the groups merge or
        resolve their split brain.
        """
        if address in self.entries:
            self._reached[address] = host
        if refusal is None or refusal.code != FOREIGN or not self.is_listed(address):
            self._refusals.none_at(address)
        elif self._refusals.found_at(address, refusal.reason, self._loop.time()):
            self.stop()
            self._deployment.is_overruled = True
            self._overruling = self._loop.call_later(FOREIGN_GRACE_S, self.stop)

    def stop(self) -> None:
        """Resume sending this deployment's digest in handshakes, so that members of other deployments are refused."""
        self._deployment.is_overruled = False
        if self._overruling is not None:
            self._overruling.cancel()
