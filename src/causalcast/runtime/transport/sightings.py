"""Buses tell each other at which IP address they have seen a host whose name does not lead there.

A worker gives its host name as its address. Under Kubernetes, no other pod can look that up. A member that has been
connected to such a host can dial the address that it has seen. One that knows the host only from others needs their
word, so each hello has some of these addresses. They come after all that the resolver says, see `names`.

For example, the pods b and c have joined through a. In its hello, a tells c that it has seen b at 10.0.0.2.

An entry goes when its name turns out to lead to that address, so a deployment whose names work tells next to nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.runtime.transport.address import is_loopback

if TYPE_CHECKING:
    from collections.abc import Iterable

HOSTS: Final = 128
"""So many hosts are remembered, the latest ones."""
TOLD_BYTES: Final = 1024
"""So many bytes of them go into one hello, whose size has a limit. The next hello goes on with the others."""


class Sightings:
    """By host name, the IP address at which this member or another has seen that host."""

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
        """Drop `host`, whose name works or was deleted. The word of others does not bring it back."""
        self.saw(host, "")

    def learn(self, told: Iterable[tuple[str, str]]) -> None:
        """Take over the hosts of a hello that are unknown here."""
        for host, address in told:
            if host not in self._addresses and address and not is_loopback(address):
                self.saw(host, address)

    def to_tell(self) -> tuple[tuple[str, str], ...]:
        """Return the entries for the next hello, the latest first."""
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
