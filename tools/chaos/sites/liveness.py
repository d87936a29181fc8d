"""This module judges progress while an outage lasts, as TigerBeetle's simulator does in its liveness mode.

All other faults are over, so a majority is well. Healing everything first would hide a majority that waits for the
rest. Three rules hold:

1. What the manual promises of the majority works.
2. A site that is ready serves: it takes writes, in an exact store to the exact keys too, and applies those of the sites
   that it reaches. `failover` judges which site Sentinel names.
3. A site at which a home or a place does not work says so in its metrics.
"""

import asyncio
import re
from typing import Final

from chaos.sites.connection import ask
from chaos.sites.failover import Failover
from chaos.sites.ledger import Failure, Ledger
from chaos.sites.operator import Operator, eventually
from chaos.sites.plan import ORDINARY, PLACED, SMALL_BOUNDS, STRICT, VOTED
from chaos.sites.world import World

PROGRESS_S: Final = 25.0
"""A site notices a silent peer after 10 s, and may then wait as long again while it catches up."""
REPLY_S: Final = 2.5
ARRIVAL_S: Final = 0.5

_ABSTAINS: Final = re.compile("does not vote for homes before it reaches ([^,]+),")
_NOT_SERVING: Final = "ready without serving"
_NO_ALARMS: Final = "places_here", "places_elsewhere"


class Liveness:
    """The judge of one outage, in which `broken` are the sites outside the majority."""

    def __init__(self, world: World, ledger: Ledger, operator: Operator, failover: Failover, broken: list[str]) -> None:
        self._world = world
        self._ledger = ledger
        self._operator = operator
        self._failover = failover
        self._broken = broken
        self._majority = [site for site in ledger.plan.sites if site not in broken]
        self._written: set[tuple[str, str]] = set()

    async def judge(self) -> None:
        """Note a failure for each rule that does not come to hold."""
        self._ledger.counts["outages judged"] += 1
        for failure in await eventually(self._world, self._failures, PROGRESS_S):
            self._ledger.fail(*failure)

    async def _failures(self) -> list[Failure]:
        ledger = self._ledger
        reasons = {site: await self._world.why_not_ready(site) for site in ledger.plan.sites}
        ready = [site for site, reason in reasons.items() if not reason]
        has_room = "small backlog" not in ledger.plan.features and not self._must_restart()
        # placement.md: a holder of a strict place may wait for a write, and with it whoever needs that holder.
        is_promised = ledger.identities_are_kept and has_room and not await self._waiting_holders()
        failures = [
            Failure("no progress: readiness", f"{site} is not ready: {reasons[site]}")
            for site in self._majority
            if is_promised and reasons[site] and not await self._may_lack_a_quorum()
        ]
        probes = [self._probe_ordinary(site, ready, is_promised=is_promised) for site in ready]
        probes += [self._failover.probe(site, ready) for site in ledger.plan.sites]
        if waiting := set(ready).intersection(await self._waiting_holders()):
            failures.append(Failure(_NOT_SERVING, f"{min(waiting)} is ready, and applies no writes of other sites"))
        if VOTED in ledger.plan.homes:
            probes += [self._probe_home(site, is_promised=is_promised) for site in ready]
        if PLACED in ledger.plan.places:
            probes += [self._probe_place(site, is_promised=is_promised) for site in ready]
        return failures + [failure for failure in await asyncio.gather(*probes) if failure is not None]

    async def _waiting_holders(self) -> list[str]:
        """Return the holders of the strict place that say that they lack a write to it."""
        metrics = {site: await self._world.metrics(site) for site in self._ledger.plan.places.get(STRICT, ())}
        return [site for site, each in metrics.items() if any(name.startswith("places_behind") for name in each)]

    async def _has_quorum(self, site: str) -> bool:
        """Whether the majority of the sites has a majority of the voters that `site` lists."""
        voters = (await self._operator.table(site, "homes")).get(VOTED, {}).get("sites", "").split(",")
        voting = [each for each in self._majority if each in voters and not self._abstains(each)]
        return 2 * len(voting) > len(voters)

    async def _may_lack_a_quorum(self) -> bool:
        return "exact" in self._ledger.plan.features and not await self._has_quorum(self._majority[0])

    def _must_restart(self) -> bool:
        return any("restart this member" in text for site in self._majority for _, text in self._world.log(site))

    async def _refusal(self, site: str, prefix: str) -> str:
        """Write a site's probe key, which only this outage writes. Returns the error, unless a bound is reached."""
        reply = await ask(self._world, site, "set", f"{prefix}:probe:{site}", 1, seconds=REPLY_S)
        if reply == "OK":
            self._written.add((site, prefix))
        if reply.startswith("BACKLOG") and await self._shows_full_backlog(site):
            return ""
        return "" if reply.startswith(("OK", "OOM")) else str(reply)

    async def _shows_full_backlog(self, site: str) -> bool:
        """Whether the plan has a small bound on the backlog, and a site says that it takes no writes."""
        has_small_bound = not SMALL_BOUNDS.isdisjoint(self._ledger.plan.features)
        metrics = [await self._world.metrics(each) for each in (site, *self._majority)]
        return has_small_bound and any(each.get("accepts_writes") == 0 for each in metrics)

    async def _probe_ordinary(self, site: str, ready: list[str], *, is_promised: bool) -> Failure | None:
        refusal = await self._refusal(site, ORDINARY)
        if refusal and not await self._world.why_not_ready(site):
            return Failure(_NOT_SERVING, f"{site} is ready, and answers a write with {refusal}")
        if not is_promised or site in self._broken or (site, ORDINARY) not in self._written:
            return None
        await asyncio.sleep(ARRIVAL_S)
        for other in ready:
            if other in self._majority and await ask(self._world, other, "get", f"{ORDINARY}:probe:{site}") != "1":
                return Failure("no progress: replication", f"{other} does not get the writes of {site}")
        return None

    async def _probe_home(self, site: str, *, is_promised: bool) -> Failure | None:
        refusal = await self._refusal(site, VOTED)
        if not refusal:
            return None
        has_majority = await self._has_quorum(site)
        metrics = {each: await self._world.metrics(each) for each in (site, *self._majority)}
        is_changing = any(each.get("homes_settled") == 0 for each in metrics.values())
        may_wait = self._ledger.has_changed_tables and is_changing
        if is_promised and has_majority and site in self._majority and not may_wait:
            return Failure("no progress: homes", f"the home has a majority, and {site} answers {refusal}")
        if "exact" in self._ledger.plan.features and not may_wait and not await self._world.why_not_ready(site):
            return Failure(_NOT_SERVING, f"{site} is ready, and answers a write to an exact key with {refusal}")
        if not (is_changing or metrics[site].get("homes_unreachable") or self._others_are_alarmed(metrics)):
            return Failure("no alarm: homes", f"{site} answers {refusal}, and its metrics show nothing")
        return None

    def _abstains(self, site: str) -> bool:
        """leaders.md: after a crash a site waits for one that it could reach last, and its log names them."""
        matches = (_ABSTAINS.search(text) for _, text in self._world.log(site))
        return any(match and set(match[1].split(" or ")) <= set(self._broken) for match in matches)

    def _others_are_alarmed(self, metrics: dict[str, dict[str, float]]) -> bool:
        """Whether a site of the majority says that it is in trouble, which accounts for trouble at the others."""
        return any(
            not self._ledger.ready[site]
            or metrics[site].get("causal_conflict")
            or metrics[site].get("homes_unreachable")
            for site in self._majority
        )

    async def _probe_place(self, site: str, *, is_promised: bool) -> Failure | None:
        refusal = await self._refusal(site, PLACED)
        if not refusal:
            return None
        row = (await self._operator.table(site, "places")).get(PLACED, {})
        holders_are_well = set(row.get("holders", "").split(",")) <= set(self._majority)
        metrics = {each: await self._world.metrics(each) for each in (site, *self._majority)}
        is_changing = any(each.get("places_changing") for each in metrics.values())
        if is_promised and holders_are_well and self._broken and site in self._majority and not is_changing:
            return Failure("no progress: places", f"all holders are well, and {site} answers {refusal}")
        alarms = [
            value
            for each in metrics.values()
            for name, value in each.items()
            if name.startswith("place") and name not in _NO_ALARMS
        ]
        if not any(alarms) and not self._others_are_alarmed(metrics):
            return Failure("no alarm: places", f"{site} answers {refusal}, and no metric shows it")
        return None
