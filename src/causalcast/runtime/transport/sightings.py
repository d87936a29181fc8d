"""Bus members tell each other the IP addresses at which they have seen hosts whose names DNS does not resolve to them.

A worker gives its host name as its address. Under Kubernetes, no other pod can look that up. A member that has been
connected to such a host can dial the address that it has seen. A member that knows the host only second-hand needs
another member's report, so each hello has some of these addresses. They are tried after the addresses from the
resolver, see `names`.

For example, the pods b and c have joined through a. In its hello, a tells c that it has seen b at 10.0.0.2.

An entry is dropped once DNS resolves its name to its address, so a deployment whose names work sends almost none.
"""

from collections.abc import Iterable
from typing import Final

from causalcast.runtime.transport.address import is_loopback

HOSTS: Final = 128
"""The most hosts whose observed IP address is remembered. The oldest are dropped first."""
TOLD_BYTES: Final = 1024
"""The most bytes of observed host addresses in one handshake. The next handshake continues the list."""


class Sightings:
    """A map from host names to the IP addresses at which this member or another has seen each host."""

    def __init__(self) -> None:
        self._addresses: dict[str, str] = {}
        self._untold: list[str] = []

    def get(self, host: str) -> str:
        """Return the address of `host`; empty if none is known."""
        return self._addresses.get(host, "")

    def saw(self, host: str, address: str) -> None:
        """Note a connection of `host` from `address`."""
        self._addresses.pop(host, None)
        self._addresses[host] = address
        if len(self._addresses) > HOSTS:
            del self._addresses[next(iter(self._addresses))]

    def forget(self, host: str) -> None:
        """Forget the IP address at which `host` was seen, because DNS now resolves the name or reports it as deleted.

        Reports from peers cannot restore the address.
        """
        self.saw(host, "")

    def learn(self, told: Iterable[tuple[str, str]]) -> None:
        """Add the observed addresses from a peer's hello, for hosts that this member does not know yet."""
        for host, address in told:
            if host not in self._addresses and address and not is_loopback(address):
                self.saw(host, address)

    def to_tell(self) -> tuple[tuple[str, str], ...]:
        """Return the observed addresses to send in the next hello: first any left over, then the latest."""
        known = self._addresses
        hosts = [each for each in self._untold if known.get(each)]
        hosts += [each for each in reversed(known) if known[each] and each not in hosts]
        told = []
        size = 0
        for host in hosts:
            size += len(host.encode()) + len(known[host]) + 4
            if size > TOLD_BYTES:
                break
            told.append((host, known[host]))
        self._untold = hosts[len(told) :]
        return tuple(told)
