"""Drills judge what the manual promises of one incident alone, in a store that is whole again.

Among overlapping faults nearly every delay has an excuse. A drill has none, so it can ask for progress.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Final

from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.faults import begin_change
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY, PLACED, SINGLE, STRICT, VOTED

if TYPE_CHECKING:
    from chaos.sites.ledger import Ledger
    from chaos.sites.operator import Operator
    from chaos.sites.world import World

REHOMED: Final = "d"
REPLACED: Final = "e"
"""The first letters of the keys to which the drills give a home, and a place."""
PAUSE_S: Final = 0.3
LIBRARY: Final = "#!lua name=drill\nredis.register_function('seven', function() return 7 end)"


class Drills:
    """The drills of one run."""

    def __init__(self, world: World, ledger: Ledger, operator: Operator) -> None:
        self._world = world
        self._ledger = ledger
        self._operator = operator
        self._sites = ledger.plan.sites
        self._chance = random.Random(f"drills {ledger.plan.seed}")

    async def run(self) -> None:
        """Carry out the drills that the plan's features allow. Each leaves the store whole."""
        plan = self._ledger.plan
        drills = [self._pop_behind_a_cut, self._deploy_code]
        if plan.homes:
            drills += [self._hand_over, self._change_beside_a_hung_site]
        if PLACED in plan.places:
            drills += [self._pop_while_a_place_moves, self._write_around_a_cut]
        for drill in [*drills, self._restart]:
            await drill()
            self._ledger.counts["drills judged"] += 1
            if not await self._operator.recover():
                return

    async def _require(self, kind: str, site: str, *words: object, wanted: object = "OK") -> None:
        if (reply := await self._operator.command(site, *words)) != wanted:
            self._ledger.fail(kind, f"{site} answers {words} with {reply}")

    async def _require_job(self, worker: Connection, key: str) -> None:
        """The worker has sent a blocking pop, and must get the job. A place that is down refuses the pop instead."""
        try:
            (reply,) = await worker.read(1, PROGRESS_S)
            if isinstance(reply, Error) and reply.startswith("PLACEDOWN") and await self._operator.recover():
                reply = await worker.call("blpop", key, 0)
        except NoReplyError as error:
            reply = Error(error)
        if reply[1:] != ["job"]:
            self._ledger.fail("no progress: blocked pop", f"a worker at {worker.site} gets {reply} from a full queue")

    async def _pop_behind_a_cut(self) -> None:
        """A worker asks for a job while its site is cut off, and gets the job afterwards."""
        site, other = self._chance.sample(self._sites, 2)
        prefixes = self._ledger.plan.prefixes.replace(STRICT, "")
        key = f"{self._chance.choice(prefixes + VOTED * 2 * (VOTED in prefixes))}:drilled"
        await self._require("does not serve", other, "rpush", key, "job", wanted=1)
        await asyncio.sleep(self._chance.choice((0, PAUSE_S)))
        with contextlib.closing(Connection(self._world, site)) as worker:
            await worker.open()
            with isolated(self._world, site, self._sites):
                for each in self._sites:
                    self._world.reset(site, each)
                await asyncio.sleep(PAUSE_S)
                worker.write(("blpop", key, 0))
                await asyncio.sleep(PAUSE_S)
            await self._require_job(worker, key)

    async def _deploy_code(self) -> None:
        """A function that one site has loaded runs at another. In an exact store it does at once, as scripts do."""
        site, other = self._chance.sample(self._sites, 2)
        await self._require("does not serve", site, "function", "load", LIBRARY, wanted="drill")
        if "exact" in self._ledger.plan.features:
            digest = await ask(self._world, site, "script", "load", "return 7")
            await self._require("unlike Redis", other, "evalsha", digest, 0, wanted=7)
        else:
            token = await ask(self._world, site, "causal", "token")
            await self._require("does not converge", other, "causal", "after", token, 2000)
        await self._require("unlike Redis", other, "fcall", "seven", 0, wanted=7)

    async def _pop_while_a_place_moves(self) -> None:
        """A worker waits at a site that then gives the queue away, and gets the next job all the same."""
        site, holder = self._chance.sample(self._sites, 2)
        pattern = f"{REPLACED}:*"
        with contextlib.closing(Connection(self._world, site)) as worker:
            await worker.open()
            worker.write(("blpop", f"{REPLACED}:jobs", 0))
            await asyncio.sleep(PAUSE_S)
            await self._require("no progress: places", holder, "causal", "place", pattern, holder)
            await self._require("does not serve", holder, "rpush", f"{REPLACED}:jobs", "job", "next", wanted=2)
            await self._require_job(worker, f"{REPLACED}:jobs")
        await self._require("no progress: places", site, "causal", "place", pattern, "")
        await self._require("placed write lost", holder, "lpop", f"{REPLACED}:jobs", wanted="next")

    async def _write_around_a_cut(self) -> None:
        """Two holders have no link to each other. They get each other's writes unless they share a strict place."""
        places = await self._operator.table(self._sites[0], "places")
        pair = places[PLACED]["holders"].split(",")[:2]
        if len(pair) < 2 or (STRICT in places and set(pair) <= set(places[STRICT]["holders"].split(","))):
            return
        key = f"{PLACED}:relayed"

        async def is_missing() -> bool:
            return bool(await ask(self._world, pair[1], "get", key) != "1")

        with contextlib.ExitStack() as cuts:
            for link in (pair, pair[::-1]):
                self._world.cut(*link)
                cuts.callback(self._world.mend, *link)
            await self._require("does not serve", pair[0], "set", key, 1)
            if await eventually(self._world, is_missing, PROGRESS_S):
                self._ledger.fail("no progress: places", f"no site relays the write of {pair[0]} to {pair[1]}")

    async def _hand_over(self) -> None:
        """A home goes to the site that the operator names."""
        prefix = self._chance.choice((VOTED, SINGLE))
        row = (await self._operator.table(self._sites[0], "homes"))[prefix]
        successor = self._chance.choice(row["sites"].split(",") if prefix == VOTED else self._sites)
        asked = self._chance.choice(self._sites)
        await self._require("no progress: handover", asked, "causal", "handover", successor, row["pattern"], wanted=1)
        if (leader := (await self._operator.table(asked, "homes"))[prefix]["home"]) != successor:
            self._ledger.fail("OK without effect", f"{leader} is the home after a handover to {successor}")

    async def _change_beside_a_hung_site(self) -> None:
        """A site hangs in the middle of a change of homes. Other keys go on, and the change ends or can be undone."""
        pattern = f"{REHOMED}:*"
        counter = f"{REHOMED}:counter"
        hung, *well = self._chance.sample(self._sites, len(self._sites))
        exact = "exact" in self._ledger.plan.features
        change = ("free", pattern) if exact and self._chance.random() < 0.7 else ("home", pattern, well[0])
        changing = await begin_change(self._world, self._operator, well[0], hung, change)
        await asyncio.sleep(self._chance.choice((0, self._chance.uniform(0, PAUSE_S))))

        async def refusal() -> str:
            for prefix in (VOTED, ORDINARY):
                if (reply := await ask(self._world, well[-1], "set", f"{prefix}:probe:change", 1)) != "OK":
                    return f"{well[-1]} answers a write to {prefix}:* with {reply}"
            return ""

        with self._operator.kept_down(hung):
            self._ledger.say(f"{hung} hangs")
            self._world.stop(hung)
            await asyncio.sleep(4 * PAUSE_S)
            if text := await eventually(self._world, refusal, PROGRESS_S):
                self._ledger.fail("no progress: change of homes", text)
            if not (await self._world.metrics(well[-1]))["homes_settled"]:
                self._ledger.counts["changes undone"] += 1
                if await ask(self._world, well[-1], "set", f"{REHOMED}:closed", 1, seconds=PAUSE_S) == "OK":
                    self._ledger.fail("changing key is written", f"{well[-1]} writes before {hung} has the change")
                await self._require("no progress: change of homes", well[-1], "causal", "home", pattern, "")
            await self._require("no progress: change of homes", well[-1], "incr", counter, wanted=1)
            self._world.resume(hung)
        await changing

    async def _restart(self) -> None:
        """A site is killed or ended. The next comparison shows whether it has kept all that it had."""
        site = self._chance.choice(self._sites)
        is_killed = self._chance.random() < 0.5
        self._ledger.say(f"{site}: {'SIGKILL' if is_killed else 'SIGTERM'}")

        async def runs() -> bool:
            return self._world.is_running(site)

        with self._operator.kept_down(site):
            (self._world.kill if is_killed else self._world.terminate)(site)
            if await eventually(self._world, runs, PROGRESS_S):
                self._ledger.fail("does not end", f"{site} still runs {PROGRESS_S:g} s after SIGTERM")
