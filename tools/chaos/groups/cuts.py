"""This module carries out the faults that cut the network between two sides, for groups and for buses."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from chaos.groups.plan import Fault

if TYPE_CHECKING:
    from causalcast.virtual.network import VirtualNetwork


class Cuts:
    """The cuts that are under way.

    `hosts()` returns all addresses of each member. `changed()` is called whenever links have been cut or mended.
    """

    def __init__(
        self,
        network: VirtualNetwork,
        hosts: Callable[[], Mapping[str, list[str]]],
        changed: Callable[[], None] = lambda: None,
    ) -> None:
        self._network = network
        self._hosts = hosts
        self._changed = changed
        self._partitions: list[Fault] = []

    def sides(self, fault: Fault) -> tuple[list[str], list[str]]:
        """Return the hosts of the members that `fault` names, and those of the others."""
        hosts = self._hosts()
        inside = [host for name in fault.names for host in hosts[name]]
        return inside, [host for name in hosts if name not in fault.names for host in hosts[name]]

    async def cut(self, fault: Fault) -> None:
        """Cause a fault of the kinds in `CUTS`, and end it after its seconds."""
        await (self._partition if fault.kind == "partition" else self._sever)(fault)

    async def heal_slowly(self, fault: Fault, seed: int, healed: Callable[[str, str], None]) -> None:
        """Keep the links across `fault` cut beyond its end. Mend them one at a time, and tell `healed` of each."""
        hosts = self._hosts()
        pairs = list(itertools.product(fault.names, (name for name in hosts if name not in fault.names)))
        random.Random(f"healing {seed}").shuffle(pairs)
        links = {
            (one, other): [*itertools.product(hosts[one], hosts[other]), *itertools.product(hosts[other], hosts[one])]
            for one, other in pairs
        }
        for link in itertools.chain.from_iterable(links.values()):
            self._network.cut(*link)
        self._changed()
        for pair in pairs:
            for link in links[pair]:
                self._network.mend(*link)
            self._changed()
            healed(*pair)
            await asyncio.sleep(fault.healing_s / len(pairs))

    async def _partition(self, fault: Fault) -> None:
        """Divide the network. Partitions that overlap cut it into more than two sides."""
        self._partitions.append(fault)
        self._divide()
        await asyncio.sleep(fault.seconds)
        self._partitions.remove(fault)
        self._divide()

    def _divide(self) -> None:
        sides: dict[str, int] = {}
        for name, hosts in self._hosts().items():
            if side := sum(1 << at for at, fault in enumerate(self._partitions) if name in fault.names):
                sides |= dict.fromkeys(hosts, side)
        self._network.divide(sides)
        self._changed()

    async def _sever(self, fault: Fault) -> None:
        inside, outside = self.sides(fault)
        links = list(itertools.product(inside, outside))
        if fault.kind == "reset":
            for link in links:
                self._network.reset(*link)
            return
        if fault.kind == "blackhole":
            links += itertools.product(outside, inside)
        for link in links:
            self._network.cut(*link)
        self._changed()
        await asyncio.sleep(fault.seconds)
        for link in links:
            self._network.mend(*link)
        self._changed()
