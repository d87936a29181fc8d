"""This module judges Sentinel, as the workers of one application see it.

During the outage no site names an unfit site while another is ready, and a worker connects to each site that is named.
The workers then stay idle. When all is healed, the sites name one master, and have closed the workers at other sites.
"""

import asyncio
from typing import Final

from chaos.sites.connection import Connection, NoReplyError, ask
from chaos.sites.ledger import Failure, Ledger
from chaos.sites.operator import eventually
from chaos.sites.world import World

REPLY_S: Final = 2.5
AGREEMENT_S: Final = 15.0
CLOSING_S: Final = 3.0
"""A site closes the clients of a name a second after it has lost the name."""


class Failover:
    """The judge of one run. It asks nothing before drills, whose clients do not expect to be closed."""

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._ledger = ledger
        self._workers: dict[str, Connection] = {}

    async def probe(self, site: str, ready: list[str]) -> Failure | None:
        """Judge the master that a site names during the outage, and connect a worker to that master."""
        master = "" if self._ledger.plan.drills else await self._master_at(site)
        if not master:
            return None
        self._ledger.counts["masters judged"] += 1
        if master not in self._workers:
            self._workers[master] = Connection(self._world, master)
            await _is_served(self._workers[master])
        is_starting = (await self._world.why_not_ready(master)).startswith("joining")  # such a site serves meanwhile
        if not ready or master in ready or is_starting:
            return None
        return Failure("Sentinel names an unfit site", f"{site} names {master}, and only {ready} are ready")

    async def judge_healed(self) -> None:
        """Note a failure unless the sites agree on the master, and no other site has kept a worker."""
        if not self._workers:
            return
        sites = self._ledger.plan.sites

        async def disagreement() -> dict[str, str]:
            masters = {site: await self._master_at(site) for site in sites}
            return {} if all(masters.values()) and len(set(masters.values())) == 1 else masters

        if masters := await eventually(self._world, disagreement, AGREEMENT_S):
            self._ledger.fail("Sentinel has no one master", f"the sites name {masters}")
        await asyncio.sleep(CLOSING_S)
        master = await self._master_at(sites[0])
        for site, worker in self._workers.items():
            self._ledger.counts["workers of Sentinel judged"] += 1
            if site != master and worker.is_open and await _is_served(worker):
                self._ledger.fail("a former master keeps a client", f"{site} does, and the master is {master}")
            worker.close()

    async def _master_at(self, site: str) -> str:
        reply = await ask(self._world, site, "sentinel", "get-master-addr-by-name", "mymaster", seconds=REPLY_S)
        return self._world.site_at(reply[0], int(reply[1])) or site if isinstance(reply, list) else ""


async def _is_served(worker: Connection) -> bool:
    try:
        await worker.call("ping", seconds=REPLY_S)
    except NoReplyError:
        return False
    return True
