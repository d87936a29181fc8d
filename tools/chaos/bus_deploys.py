"""A day of a fleet of buses: in each of fifty deploys, every process is killed and replaced under a new name.

Nobody says goodbye, and no operator helps. Most members that a bus counts are therefore dead. After each replacement,
all processes must get a publication of each. Memory, open files and the list of members must stay level.

A cube's names are fixed, so its processes keep theirs. So does a tree's root. The status is 1 if a day fails.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import logging
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import causalcast
from causalcast import protocols
from causalcast.testing import Cluster
from chaos.groups.plan import OVERLAYS

if TYPE_CHECKING:
    from causalcast.virtual.network import VirtualNetwork

STACKS: Final = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu", "locamu(routed=true)")
ADDRESSES: Final = {machine: f"{machine}:7400" for machine in ("one", "three", "two")}
DEPLOYS: Final = 50
STEP_S: Final = 10
"""The pause after each replacement."""
PATIENCE_S: Final = 60
"""How long a start or a publication may take."""
GROWTH: Final = 1.25
"""A level cost's mean grows at most by this factor, plus `NOISE`, from the second fifth of the day to the last."""
NOISE: Final = {"members": len(ADDRESSES), "kept bytes": 2_000}
"""An overlay's neighbours are drawn at random, and a count may catch one message on its way."""
OBJECTS_OF_A_SENDER: Final = 20
"""What the members of an overlay together may remember of each past sender. They do so for the last 1,024."""
TOPIC: Final = "prices"
PADDING: Final = bytes(2_000)


class Fleet:
    """The processes of one day, by machine."""

    def __init__(self, stack: str, network: VirtualNetwork) -> None:
        self._stack = stack
        self._network = network
        self._running: dict[str, tuple[causalcast.Bus, causalcast.Subscription]] = {}
        self._numbers = itertools.count()

    async def play(self, deploys: int) -> list[dict[str, int]]:
        """Return the costs after each deploy. Raises `TimeoutError` if a start or a publication takes too long."""
        before = _count_objects()
        await asyncio.gather(*map(self._start, ADDRESSES))
        costs = []
        for _ in range(deploys):
            for machine in ADDRESSES:
                await self._kill(machine)
                await self._start(machine)
                await asyncio.sleep(STEP_S)
                await self._exchange()
            costs.append(self._costs() | {"objects": _count_objects() - before})
        await asyncio.gather(*(bus.close() for bus, _ in self._running.values()))
        return costs

    async def _start(self, machine: str) -> None:
        joins = "join" in protocols.stack(self._stack).capabilities
        is_root = self._stack.startswith("locamu") and machine == min(ADDRESSES)
        name = f"{machine}-{next(self._numbers)}" if joins and not is_root else machine
        way_in: dict[str, Any] = {"join": [*ADDRESSES.values()]} if joins else {"peers": ADDRESSES}
        bus = causalcast.Bus(name, listen=ADDRESSES[machine], stack=self._stack, **way_in)
        async with asyncio.timeout(PATIENCE_S):
            await bus.__aenter__()
            self._running[machine] = (bus, await bus.subscribe(TOPIC).__aenter__())

    async def _kill(self, machine: str) -> None:
        bus, _ = self._running.pop(machine)
        self._network.divide({machine: 1})
        await bus.close(0)
        self._network.divide({})

    async def _exchange(self) -> None:
        sent = set()
        async with asyncio.timeout(PATIENCE_S):
            for bus, _ in self._running.values():
                sent.add(payload := b"%d" % next(self._numbers) + PADDING)
                await bus.publish(TOPIC, payload)
            for _, messages in self._running.values():
                missing = set(sent)
                while missing:
                    missing.discard((await anext(messages)).payload)

    def _costs(self) -> dict[str, int]:
        statuses = [bus.status() for bus, _ in self._running.values()]
        return {
            "members": max(len(each.members) for each in statuses),
            "kept bytes": max(each.backlog_bytes + each.resend_bytes for each in statuses),
            "open files": len([*Path("/dev/fd").iterdir()]),
        }


def _count_objects() -> int:
    gc.collect()
    return len(gc.get_objects())


def run(stack: str, deploys: int = DEPLOYS, seed: int = 1) -> dict[str, tuple[int, int]]:
    """Play the day, and return each cost's mean in the second and in the last fifth of it.

    On an overlay, the later count of objects leaves out `OBJECTS_OF_A_SENDER` for each process in between.
    """
    gc.freeze()  # or each count would walk all that was imported
    try:
        with Cluster(seed) as cluster:
            costs = cluster.run(Fleet(stack, cluster.network).play(deploys), deploys * len(ADDRESSES) * PATIENCE_S)
    finally:
        gc.unfreeze()
    fifth = deploys // 5
    early = costs[fifth : 2 * fifth]
    late = costs[-fifth:]
    means = {name: [sum(each[name] for each in part) // fifth for part in (early, late)] for name in costs[0]}
    if stack in OVERLAYS:
        means["objects"][1] -= OBJECTS_OF_A_SENDER * len(ADDRESSES) * (deploys - 2 * fifth)
    return {name: (before, after) for name, (before, after) in means.items()}


def growing(means: dict[str, tuple[int, int]]) -> list[str]:
    """Return the costs among `means` that are not level."""
    return [name for name, (early, late) in means.items() if late > GROWTH * early + NOISE.get(name, 0)]


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.bus_deploys", description=__doc__)
    parser.add_argument("stacks", nargs="*", default=STACKS, metavar="STACK")
    parser.add_argument("--deploys", type=int, default=DEPLOYS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--log", action="store_true", help="show the members' log")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO if options.log else logging.CRITICAL)
    has_failed = False
    for stack in options.stacks:
        means = run(stack, options.deploys, options.seed)
        text = "; ".join(f"{name} {early:,}, then {late:,}" for name, (early, late) in means.items())
        print(f"{'FAILED' if growing(means) else 'ok':6} {stack}: {text}", flush=True)
        has_failed |= bool(growing(means))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
