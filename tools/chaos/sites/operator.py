"""The operator and the supervisor. They go by `/readyz`, the metrics and the logs, and follow the runbook.

Each remedy names its section of the runbook in its docstring. `tests/sites/test_runbook.py` checks that the section has
the commands that the remedy gives, and the texts that the remedy looks for.
"""

import asyncio
import contextlib
import math
import random
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, NoReturn

from chaos.sites.connection import Error, as_dict, ask
from chaos.sites.ledger import Ledger
from chaos.sites.plan import EVERY_KEY, SINGLE, SMALL_BOUNDS, STRICT, VOTED
from chaos.sites.world import World

POLL_S: Final = 0.2
RESTART_S: Final = 1.0
"""The supervisor starts a site so long after it has ended by itself."""
COMMAND_S: Final = 10.0
"""How long the operator waits for the reply to a command."""
INTERVENE_S: Final = 12.0
"""How long the operator lets an alarm stand before acting on it."""
RECOVERY_S: Final = 150.0
"""After all is healed, the store must be whole within this time."""

_UNHEARD: Final = "no site has acknowledged that"
"""The error of a leave whose links have failed in the last moment."""
_FAILED_JOIN: Final = re.compile(r"JoinError|cannot join|could not join")


async def eventually(world: World, look: Callable[[], Awaitable[Any]], seconds: float) -> Any:
    """Call `look` until it returns no complaint, or the time is over. Returns the last complaint."""
    deadline = world.now() + seconds
    pause = POLL_S
    while (complaint := await look()) and world.now() < deadline:
        await asyncio.sleep(pause)
        pause = min(1.5 * pause, 4)
    return complaint


class Operator:
    """The one who runs the store. `supervise` must be running."""

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._ledger = ledger
        self._sites = ledger.plan.sites
        self._kept_down = Counter[str]()
        self._disk_trouble = Counter[str]()
        self._disk_trouble_ended = dict.fromkeys(self._sites, -math.inf)
        self._last_ran = dict.fromkeys(self._sites, 0.0)
        """When each site was last seen running. An exit is judged only once the site is no longer kept down."""
        self._read_lines = dict.fromkeys(self._sites, 0)
        self._alarm_since = math.inf
        self._short_of_memory: list[str] = []

    # ------------------------------------------------------------------ the supervisor

    async def supervise(self, site: str) -> NoReturn:
        """Keep a site running unless it is `kept_down`, and keep the ledger informed of its readiness."""
        world = self._world
        world.start(site)
        while True:
            if world.is_running(site):
                self._last_ran[site] = world.now()
            self._ledger.ready[site] = not await world.why_not_ready(site)
            await asyncio.sleep(POLL_S)
            if not world.is_running(site) and not self._kept_down[site]:
                if self._judge_exit(site):
                    await asyncio.sleep(RESTART_S)
                if not self._kept_down[site]:
                    self._ledger.say(f"{site} starts")
                    world.start(site)

    @contextlib.contextmanager
    def kept_down(self, site: str) -> Iterator[None]:
        """A block during which the supervisor does not start a site."""
        self._kept_down[site] += 1
        try:
            yield
        finally:
            self._kept_down[site] -= 1

    @contextlib.contextmanager
    def disk_trouble(self, site: str) -> Iterator[None]:
        """A block during which a site may end, or fail to start, because of its disk."""
        self._disk_trouble[site] += 1
        try:
            yield
        finally:
            self._disk_trouble[site] -= 1
            self._disk_trouble_ended[site] = self._world.now()

    def _judge_exit(self, site: str) -> bool:
        """Return whether the site has ended with an error. The manual allows few."""
        ending = self._world.last_exit(site)
        if ending is None or not ending.status:
            return False
        self._ledger.say(f"{site} has ended with status {ending.status}: {ending.text.strip().splitlines()[-1:]}")
        has_bad_disk = self._disk_trouble[site] or self._last_ran[site] < self._disk_trouble_ended[site] + 2 * RESTART_S
        if ending.status != 2 or not (has_bad_disk or _FAILED_JOIN.search(ending.text) or _UNHEARD in ending.text):
            self._ledger.fail("site ends", f"{site} ends with status {ending.status}: {ending.text}")
        return True

    # ------------------------------------------------------------------ looking

    async def command(self, site: str, *words: object) -> Any:
        """Give a command, and note it in the timeline with its reply."""
        line = " ".join(str(word) or '""' for word in words)
        self._ledger.say(f"operator at {site}: {line}")
        reply = await ask(self._world, site, *words, seconds=COMMAND_S)
        self._ledger.say(f"  {line} -> {reply!r:.150}")
        return reply

    async def table(self, site: str, name: str) -> dict[str, dict[str, Any]]:
        """Return the rows of `CAUSAL HOMES` or `CAUSAL PLACES` by the pattern's first letter; none without a reply."""
        reply = await ask(self._world, site, "causal", name, seconds=1)
        rows = [] if isinstance(reply, Error) else map(as_dict, reply)
        return {VOTED if row["pattern"] == EVERY_KEY else row["pattern"][0]: row for row in rows}

    async def info(self, site: str) -> dict[str, str]:
        """Return the fields of `INFO causal`; none without a reply."""
        reply = await ask(self._world, site, "info", "causal", seconds=1)
        lines = [] if isinstance(reply, Error) else reply.split("\r\n")
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def ready_site(self, chance: random.Random, but: str = "") -> str:
        """Draw a site to give a command at."""
        others = [site for site in self._sites if site != but]
        return chance.choice([site for site in others if self._ledger.ready[site]] or others)

    async def site_in(self, role: str, chance: random.Random) -> tuple[str, str]:
        """Return a site that has a role now, and its partner: another site of the same home or place.

        The roles are `any`, `acting home`, `single home`, `holder`, and `last holder`, which is a holder that is ready
        while its partner is not, if there is one.
        """
        asked = self.ready_site(chance)
        site = ""
        fellows: list[str] = []
        if role.endswith("home"):
            row = (await self.table(asked, "homes")).get(VOTED if role == "acting home" else SINGLE, {})
            site = row.get("home") or ""
            fellows = row.get("sites", "").split(",")
        elif role.endswith("holder") and (rows := list((await self.table(asked, "places")).values())):
            fellows = chance.choice(rows)["sites"].split(",")
            ready = [each for each in fellows if self._ledger.ready.get(each)]
            site = chance.choice(ready if role == "last holder" and ready else fellows)
        if site not in self._sites:
            site = chance.choice(self._sites)
        partners = [each for each in fellows if each != site and each in self._sites]
        return site, chance.choice(partners or [each for each in self._sites if each != site])

    async def why_not_whole(self) -> str:
        """Return one reason why the store is not whole: all sites ready and connected, all homes and places served."""
        wanted = {
            "sites": len(self._sites),
            "sites_connected": len(self._sites),
            "causal_conflict": 0,
            "homes_settled": 1,
            "homes_unreachable": 0,
            "places_incomplete": 0,
            "places_changing": 0,
            "places_unreachable": 0,
        }
        for site in self._sites:
            if reason := await self._world.why_not_ready(site):
                return f"{site} is not ready: {reason}"
        for site in self._sites:
            metrics = await self._world.metrics(site)
            if wrong := {name: metrics.get(name) for name, value in wanted.items() if metrics.get(name) != value}:
                return f"{site} has {wrong}"
        return ""

    # ------------------------------------------------------------------ recovery

    async def recover(self) -> bool:
        """Act on the alarms until the store is whole. Returns whether it has become so."""

        async def look() -> str:
            reason = await self.why_not_whole()
            self._alarm_since = min(self._alarm_since, self._world.now()) if reason else math.inf
            if self._world.now() > self._alarm_since + INTERVENE_S:
                self._alarm_since = self._world.now()
                await self._intervene()
            return reason

        if reason := await eventually(self._world, look, RECOVERY_S):
            self._ledger.fail("does not heal", reason)
        return not reason

    async def wait_for_lost_writes(self, site: str) -> None:
        """Wait until a site of a store that is whole says that its list of lost writes is complete."""

        async def pending() -> object:
            reply = await ask(self._world, site, "causal", "lost", "list")
            return reply if isinstance(reply, Error) else as_dict(reply)["pending"]

        if left := await eventually(self._world, pending, RECOVERY_S):
            self._ledger.fail("lost writes stay pending", f"{site}: {left}")

    async def lift_limits(self) -> None:
        """Give all sites ample memory and backlog, so that no later check has an excuse for a refusal."""
        for site in self._sites if SMALL_BOUNDS.intersection(self._ledger.plan.features) else ():
            await ask(self._world, site, "config", "set", "maxmemory", "1gb", "backlog", "1gb", "backlog-memory", "1gb")
            self._world.add_options(site, "--maxmemory", "1gb", "--backlog", "1gb", "--set", "backlog-memory=1gb")

    async def _intervene(self) -> None:
        for remedy in (self._act_on_logs, self._settle_conflict, self._renew_places, self._renew_homes):
            if await remedy():
                return

    async def _act_on_logs(self) -> bool:
        """Do what the logs ask for: a restart after a sync has dropped data, and memory for the keys of a place.

        Follows runbook.md#the-disk-is-full-or-fails and runbook.md#a-place-does-not-fit-a-site.
        """
        has_acted = False
        for site in self._sites:
            lines = self._world.log(site)[self._read_lines[site] :]
            self._read_lines[site] += len(lines)
            if any("restart this member" in text for _, text in lines):
                has_acted = True
                self._ledger.say(f"the operator restarts {site}, as its log says")
                self._world.kill(site)
            if any("not fit its maxmemory" in text for _, text in lines):
                self._short_of_memory = list(self._sites)
        for site in list(self._short_of_memory):  # a site that is still loading is asked again next time
            has_acted = True
            if await self.command(site, "config", "set", "maxmemory", "1gb") == "OK":
                self._short_of_memory.remove(site)
        return has_acted

    async def _settle_conflict(self) -> bool:
        """Keep the side with the most sites, and resynchronize the other. If no site serves, bootstrap from one.

        Follows runbook.md#split-brain and runbook.md#a-site-refuses-to-rejoin.
        """
        infos = {site: await self.info(site) for site in self._sites}
        in_conflict = [site for site, info in infos.items() if info.get("causal_conflict")]
        if not in_conflict:
            return False
        if len(self._ledger.identity_losses) < 2 and not self._may_conflict_after_one_loss():
            self._ledger.fail("needless conflict", infos[in_conflict[0]]["causal_conflict"])
        self._ledger.given_up_at = self._world.now()
        serving = [site for site in self._sites if self._ledger.ready[site] or infos[site].get("unfit")]
        if not serving:
            await self.command(in_conflict[0], "causal", "found")
            return True
        chosen = max(serving, key=lambda site: int(infos[site].get("sites_connected", 0)))
        links = [value for name, value in infos[chosen].items() if name.startswith("link")]
        beside = {chosen} | {site for site in self._sites if any(f"site={site},up=1" in link for link in links)}
        for site in [site for site in self._sites if site not in beside][:1] or in_conflict[-1:]:
            if site != chosen:
                reply = await self.command(site, "causal", "resync", chosen)
                if isinstance(reply, Error) and "add FORCE" in reply:
                    await self.command(site, "causal", "resync", chosen, "force")
        return True

    def _may_conflict_after_one_loss(self) -> bool:
        has_restored = any(rollback.cause == "restore" for rollback in self._ledger.rollbacks)
        return has_restored or "backlog evicts" in self._ledger.plan.features

    async def _renew_places(self) -> bool:
        """Start a place anew whose holders are all gone. Follows runbook.md#a-place-has-no-holder."""
        site = self._sites[0]
        for prefix, row in (await self.table(site, "places")).items():
            if not row["holders"] and row["sites"]:
                strict = ["strict"] * (prefix == STRICT)
                await self.command(site, "causal", "place", row["pattern"], row["sites"], *strict)
                return True
        return False

    async def _renew_homes(self) -> bool:
        """Give a home that has lost its quorum its list again. Follows runbook.md#a-home-has-no-leader."""
        site = self._sites[0]
        for prefix, row in (await self.table(site, "homes")).items():
            if not row["reachable"] and not self._ledger.is_exact(prefix):
                await self.command(site, "causal", "home", row["pattern"], row["sites"])
                return True
        return False
