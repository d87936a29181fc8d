"""A program on the library's data types runs within the process of each site, and so shares all faults of its machine.

Each program has a replica with a journal on the site's disk. It makes calls that collide, and judged writes. A judged
write is one batch that puts a marker into a value of some type, counts it, and names a marker that its replica had.
"""

import asyncio
import contextlib
import random
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any, Final

from causalcast import CausalcastError, GroupClosedError, JoinError, JournalError, datatypes
from causalcast.virtual.process import CURRENT
from chaos.sites.calls import CALLS, EXPIRING, make_call
from chaos.sites.checks import CONVERGE_S
from chaos.sites.ledger import MARKER, Ledger
from chaos.sites.operator import RESTART_S, eventually
from chaos.sites.world import World

PORT: Final = 7500
STEP_S: Final = 0.3
"""The mean pause between two steps of a program."""
SYNC_S: Final = 1.0
MARKED: Final = "set", "grow_only_set", "sorted_set", "sequence", "text", "cell", "map"
_REFUSALS: Final = (
    datatypes.WrongTypeError,
    datatypes.InvalidValueError,
    datatypes.BatchError,
    LookupError,
    ValueError,
)
"""What a call may raise because of the value that it meets."""


def _mark(replica: datatypes.Replica, kind: str, marker: str, cause: str) -> None:
    with replica.batch():
        handle = getattr(replica.map("marked"), kind)(kind)
        if kind == "map":
            handle[marker] = True
        elif kind == "sorted_set":
            handle.add(marker, len(marker))
        else:
            (handle.add if kind.endswith("set") else handle.append)(marker)
        replica.counter("count").increment()
        replica.map("causes")[marker] = cause


def is_alive() -> bool:
    """Whether the caller's process runs. A killed process unwinds for a while, on files that no longer count."""
    process = CURRENT.get()
    return process is not None and process.alive


def _values(replica: datatypes.Replica) -> dict[str, Any]:
    return {**replica.value, EXPIRING: replica.expiring(EXPIRING).value}


class Programs:
    """The programs of one run."""

    def __init__(self, world: World, ledger: Ledger) -> None:
        plan = ledger.plan
        self._world = world
        self._ledger = ledger
        self._chance = random.Random(f"library {plan.seed}")
        self._kinds = self._chance.sample(list(CALLS), self._chance.choice((2, 4, len(CALLS))))
        self._replicas: dict[str, datatypes.Replica] = {}
        self._until = 0.0
        self._serial = 0
        self._durable: set[str] = set()
        """The markers for which `replicated` has returned."""
        self._are_running = "library" in plan.features and all(
            world.run_beside(site, partial(self._supervise, site)) for site in plan.sites
        )

    async def run(self, until: float) -> None:
        """Have the programs work until the time `until`."""
        self._until = until

    async def _supervise(self, site: str, folder: Path) -> None:
        """Run a site's program, and open its replica again if the disk has ended it."""
        plan = self._ledger.plan
        while is_alive():  # an error of the disk can take the place of the cancellation that ends a killed process
            with contextlib.suppress(JournalError, JoinError, GroupClosedError, OSError):
                async with datatypes.open(
                    site,
                    listen=f"{site}:{PORT}",
                    join=[f"{each}:{PORT}" for each in plan.sites],
                    journal=folder / "replica",
                    durability="interval" if plan.durability == "interval" else "every-message",
                    group="library",
                    compare_every=3,
                ) as replica:
                    if not is_alive():
                        return
                    self._replicas[site] = replica
                    await self._work(site, replica)
            await asyncio.sleep(RESTART_S)

    async def _work(self, site: str, replica: datatypes.Replica) -> None:
        chance = self._chance
        while True:
            await asyncio.sleep(chance.uniform(0, 2 * STEP_S))
            replica.token()  # it raises if the replica has ended
            if self._world.now() > self._until:
                continue
            await replica.wait_for_room()
            if chance.random() < 0.3:
                await self._write(site, replica)
                continue
            with (
                contextlib.suppress(*_REFUSALS),
                replica.batch() if chance.random() < 0.3 else contextlib.nullcontext(),
            ):
                for _ in range(chance.choice((1, 3))):
                    make_call(replica, chance.choice(self._kinds), chance)
                    self._ledger.counts["calls of the library"] += 1

    async def _write(self, site: str, replica: datatypes.Replica) -> None:
        known = self._judge(site, replica)
        self._serial += 1
        marker = f"<{site}.{self._serial}>"
        latest = sorted(known, key=lambda each: int(each[each.index(".") + 1 : -1]))[-3:]
        _mark(replica, self._chance.choice(MARKED), marker, self._chance.choice(latest or [""]))
        with contextlib.suppress(TimeoutError):
            await replica.replicated(timeout=SYNC_S)
            if is_alive():
                self._durable.add(marker)

    def _judge(self, site: str, replica: datatypes.Replica) -> set[str]:
        """Return a replica's markers. Each must be there once, with all of its batch and with its cause."""
        markers = Counter(MARKER.findall(repr(replica.map("marked").value)))
        causes = replica.map("causes").value
        self._ledger.counts["reads of the library judged"] += 1
        if markers.keys() != causes.keys() or not markers.total() == len(markers) == replica.counter("count").value:
            self._ledger.fail("library: torn or repeated batch", f"{site} has {markers}, and the causes {causes}")
        if missing := set(causes.values()) - {"", *markers}:
            self._ledger.fail("library: effect without its cause", f"{site} lacks {missing}")
        return set(markers)

    async def check(self) -> None:
        """All replicas end equal, and have every write that was in a journal."""

        async def difference() -> str:
            sites = self._ledger.plan.sites
            try:
                values = {site: _values(self._replicas[site]) for site in sites}
            except (KeyError, CausalcastError) as error:
                return f"a replica is not open: {error!r}"
            for site in sites:
                first = values[sites[0]]
                if names := [name for name in {*first, *values[site]} if first.get(name) != values[site].get(name)]:
                    return (
                        f"{sites[0]} has {first.get(min(names))!r:.500}, {site} {values[site].get(min(names))!r:.500}"
                    )
            return ""

        if not self._are_running:
            return
        if text := await eventually(self._world, difference, CONVERGE_S):
            self._ledger.fail("library: replicas differ", text)
            return
        self._ledger.counts["writes of the library that must survive"] = len(self._durable)
        for site, replica in self._replicas.items():
            if lost := self._durable - self._judge(site, replica):
                self._ledger.fail("library: write lost", f"{site} lacks {min(lost)}")
