"""The faults, and the changes that an operator makes among them. Each undoes what it has broken before it ends.

Faults overlap freely, also at one site. Each tells the ledger what an operator would know of it.
"""

import asyncio
import contextlib
import math
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from chaos.sites import backups
from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.contents import read_markers
from chaos.sites.ledger import SYNCED_AFTER_S, Ledger
from chaos.sites.operator import Operator, eventually
from chaos.sites.plan import CHANGING, ORDINARY, PLACED, SINGLE, STRICT, VOTED, Fault
from chaos.sites.world import Files, World

TERMINATE_S: Final = 45.0
"""A site that runs must end so soon after SIGTERM."""
REPLACE_S: Final = 20.0
"""How long the operator waits for a site on a new disk, before giving the replacement of the others up."""
THIN_LINE_SHARE: Final = 0.5
"""So many slow links lack bandwidth. The others have a long delay."""
FILLER_BYTES: Final = 30_000
FAR_S: Final = 0.05


class Strike(NamedTuple):
    """A fault whose victim has been chosen."""

    site: str
    partner: str
    """Another site of the victim's home or place."""
    seconds: float
    chance: random.Random


class Faults:
    """The faults of one run."""

    def __init__(self, world: World, ledger: Ledger, operator: Operator) -> None:
        self._world = world
        self._ledger = ledger
        self._operator = operator
        self._sites = ledger.plan.sites
        self._active: Counter[tuple[str, str]] = Counter()
        """By kind and site, how many faults overlap there."""
        self._troubled_until = dict.fromkeys(self._sites, -math.inf)
        """Until when a site may have failed to sync in time."""
        self._clock_offsets = dict.fromkeys(self._sites, 0.0)

    def prepare(self) -> None:
        """Give the links their latencies and the clocks their lasting offsets."""
        plan = self._ledger.plan
        chance = random.Random(f"machines {plan.seed}")
        for site in self._sites:
            for other in self._others(site):
                self._world.add_latency(site, other, chance.uniform(0, plan.latency_s))
            if "skewed clocks" in plan.features:
                self._move_clock(site, chance.choice((-2, -0.3, 0, 0.3, 2)))

    async def strike(self, fault: Fault) -> None:
        """Wait for the time of a fault, and carry it out."""
        await asyncio.sleep(fault.at)
        self._ledger.counts["faults"] += 1
        act: Callable[[Strike], Awaitable[None]] = getattr(self, "_" + fault.kind.replace(" ", "_"))
        await act(await self._aim(fault))

    @contextlib.asynccontextmanager
    async def outage(self, fault: Fault) -> AsyncIterator[list[str]]:
        """A block during which a minority is broken, or one link. Gives the sites that are broken."""
        strike = await self._aim(fault)
        site = strike.site
        victims = [site]
        with contextlib.ExitStack() as lasting:
            self._ledger.say(f"the outage begins: {fault.kind}")
            if fault.kind == "one link":
                victims = []
                lasting.enter_context(self._cutting(_both_ways([site], [strike.partner]), strike.chance))
            elif strike.chance.random() < 0.6:
                # The victim's last writes reach only some of the others.
                lasting.enter_context(self._cutting([(site, strike.partner)], strike.chance))
                await asyncio.sleep(strike.chance.uniform(0.2, 1.5))
            if victims and len(self._sites) >= 5 and strike.chance.random() < 0.5:
                victims.append(strike.chance.choice([each for each in self._others(site) if each != strike.partner]))
            for victim in victims:
                breaking = {
                    "kill": self._killed,
                    "stop": self._stopped,
                    "full disk": self._filled,
                    "hung disk": self._hung,
                }.get(fault.kind)
                lasting.enter_context(breaking(victim) if breaking else self._isolated([victim], strike.chance))
            yield victims
        self._ledger.say("the outage is over")

    async def _aim(self, fault: Fault) -> Strike:
        chance = random.Random(fault.seed)
        site, partner = await self._operator.site_in(fault.role, chance)
        return Strike(site, partner, fault.seconds, chance)

    def _others(self, *sites: str) -> list[str]:
        return [each for each in self._sites if each not in sites]

    # ------------------------------------------------------------------ states that last for a block

    @contextlib.contextmanager
    def _trouble(self, kind: str, site: str, undo: Callable[[], object] = lambda: None) -> Iterator[None]:
        """A block during which a site may not sync. `undo` is called when the last such block of this kind ends."""
        self._ledger.say(f"{site}: {kind}")
        self._active[kind, site] += 1
        try:
            yield
        finally:
            self._active[kind, site] -= 1
            self._troubled_until[site] = self._world.now()
            if not self._active[kind, site]:
                self._ledger.say(f"{site}: {kind} is over")
                undo()

    def _is_troubled(self, site: str, within_s: float = 0) -> bool:
        is_now = any(count for (_, each), count in self._active.items() if each == site)
        return is_now or self._world.now() < self._troubled_until[site] + within_s

    @contextlib.contextmanager
    def _killed(self, site: str) -> Iterator[None]:
        with self._operator.kept_down(site), self._trouble("down", site):
            self._world.kill(site)
            yield

    @contextlib.contextmanager
    def _stopped(self, site: str) -> Iterator[None]:
        with self._operator.kept_down(site), self._trouble("SIGSTOP", site, lambda: self._world.resume(site)):
            self._world.stop(site)
            yield

    @contextlib.contextmanager
    def _filled(self, site: str) -> Iterator[None]:
        world = self._world
        with (
            self._operator.disk_trouble(site),
            self._trouble("full disk", site, lambda: world.fill_disk(site, full=False)),
        ):
            world.fill_disk(site, full=True)
            yield

    @contextlib.contextmanager
    def _hung(self, site: str) -> Iterator[None]:
        with self._trouble("hung disk", site, lambda: self._world.hang_disk(site, hung=False)):
            self._world.hang_disk(site, hung=True)
            yield

    @contextlib.contextmanager
    def _cutting(self, links: list[tuple[str, str]], chance: random.Random) -> Iterator[None]:
        names = " ".join(f"{sender}>{receiver}" for sender, receiver in links)
        resets = chance.random() < 0.5
        self._ledger.say(f"cut {'and reset ' * resets}{names}")
        for link in links:
            self._world.cut(*link)
            if resets:
                self._world.reset(*link)
        try:
            yield
        finally:
            self._ledger.say(f"mend {names}")
            for link in links:
                self._world.mend(*link)

    def _isolated(self, side: list[str], chance: random.Random) -> contextlib.AbstractContextManager[None]:
        return self._cutting(_both_ways(side, self._others(*side)), chance)

    # ------------------------------------------------------------------ processes and power

    async def _kill(self, strike: Strike) -> None:
        with self._killed(strike.site):
            await asyncio.sleep(strike.seconds)

    async def _terminate(self, strike: Strike) -> None:
        with self._operator.kept_down(strike.site):
            await self._end_in_order(strike.site)
            await asyncio.sleep(strike.seconds)

    async def _end_in_order(self, site: str) -> None:
        async def runs() -> bool:
            return self._world.is_running(site)

        self._ledger.say(f"{site}: SIGTERM")
        self._world.terminate(site)
        if await eventually(self._world, runs, TERMINATE_S):
            if not self._is_troubled(site, TERMINATE_S):
                self._ledger.fail("does not end", f"{site} still runs {TERMINATE_S:g} s after SIGTERM")
            self._world.kill(site)

    async def _stop(self, strike: Strike) -> None:
        with self._stopped(strike.site):
            await asyncio.sleep(strike.seconds)

    def _cut_power(self, site: str) -> None:
        has_synced = not self._is_troubled(site, SYNCED_AFTER_S)
        self._ledger.say(f"{site} loses power")
        self._world.lose_power(site)
        self._ledger.note_rollback(site, self._world.now() - SYNCED_AFTER_S if has_synced else 0, "power")

    async def _power_loss(self, strike: Strike) -> None:
        with self._operator.kept_down(strike.site):
            self._cut_power(strike.site)
            await asyncio.sleep(strike.seconds)

    async def _blackout(self, strike: Strike) -> None:
        seconds = [strike.chance.uniform(0, min(strike.seconds, 3)) for _ in self._sites]
        strikes = [strike._replace(site=site, seconds=each) for site, each in zip(self._sites, seconds, strict=True)]
        await asyncio.gather(*map(self._power_loss, strikes))

    async def _crash_in_a_sync(self, strike: Strike) -> None:
        """Crash in one of the next syncs, and again in one of the first of the recovery."""
        site = strike.site
        countdowns = [strike.chance.randint(1, 8) for _ in range(strike.chance.randint(1, 3))]

        def count_down() -> None:
            countdowns[-1] -= 1
            if not countdowns[-1]:
                countdowns.pop()
                self._world.before_sync(site, count_down if countdowns else None)
                if strike.chance.random() < 0.6:
                    self._cut_power(site)
                else:
                    self._world.kill(site)

        with self._trouble("crashes in syncs", site, lambda: self._world.before_sync(site, None)):
            self._world.before_sync(site, count_down)
            await asyncio.sleep(min(strike.seconds, 3))

    # ------------------------------------------------------------------ links and clients

    async def _cut(self, strike: Strike) -> None:
        """Cut one link, or those between two sides, in one direction or both."""
        side = [
            strike.site,
            *strike.chance.sample(self._others(strike.site, strike.partner), strike.chance.randint(0, 1)),
        ]
        rest = strike.chance.choice(([strike.partner], self._others(*side)))
        links = _both_ways(side, rest)
        with self._cutting(strike.chance.choice((links, links, links[::2], links[1::2])), strike.chance):
            await asyncio.sleep(strike.seconds)

    async def _isolate(self, strike: Strike) -> None:
        """Cut a site off for long enough that another takes its home over."""
        with self._isolated([strike.site], strike.chance):
            await asyncio.sleep(4 + strike.seconds)

    async def _slow_link(self, strike: Strike) -> None:
        seconds = strike.chance.choice((0.1, 0.3, 0.8))
        if strike.chance.random() < THIN_LINE_SHARE:
            await self._thin_line(strike)
            return
        self._ledger.say(f"{strike.site}>{strike.partner} takes {seconds} s more")
        self._world.add_latency(strike.site, strike.partner, seconds)
        await asyncio.sleep(2 + strike.seconds)
        self._world.add_latency(strike.site, strike.partner, -seconds)

    async def _thin_line(self, strike: Strike) -> None:
        """A site is heard, but gets less than the others write. If links are small, it falls into the backlog."""
        bytes_per_s = strike.chance.choice((4000, 16_000, 64_000))
        self._ledger.say(f"{strike.site} gets only {bytes_per_s} bytes a second")
        self._world.limit_rate(strike.site, bytes_per_s)
        await asyncio.sleep(4 + strike.seconds)
        self._world.limit_rate(strike.site, None)

    async def _deaf_client(self, strike: Strike) -> None:
        """A subscriber and a reader ask for much, and read nothing."""
        self._ledger.say(f"two clients of {strike.site} stop reading")
        subscriber = Connection(self._world, strike.site)
        reader = Connection(self._world, strike.site)
        with contextlib.suppress(NoReplyError), contextlib.closing(subscriber), contextlib.closing(reader):
            await subscriber.call("subscribe", "flood")
            await reader.call("set", f"{ORDINARY}:filler", "f" * FILLER_BYTES)
            if reader.is_open:
                reader.write(*[("get", f"{ORDINARY}:filler")] * 30, ("del", f"{ORDINARY}:filler"))
            for _ in range(15):
                await ask(self._world, strike.partner, "publish", "flood", "f" * FILLER_BYTES, seconds=0.2)
            await asyncio.sleep(strike.seconds)

    # ------------------------------------------------------------------ disks and clocks

    async def _full_disk(self, strike: Strike) -> None:
        with self._filled(strike.site):
            for _ in range(strike.chance.randint(0, 4)):  # the journal has reserved some room
                await ask(self._world, strike.site, "set", f"{ORDINARY}:filler", "f" * FILLER_BYTES, seconds=0.3)
            await asyncio.sleep(strike.seconds)

    async def _failed_sync(self, strike: Strike) -> None:
        site = strike.site
        with (
            self._operator.disk_trouble(site),
            self._trouble("syncs fail", site, lambda: self._world.fail_syncs(site, 0)),
        ):
            self._world.fail_syncs(site, strike.chance.choice((1, 1, 2, 8)))
            await asyncio.sleep(min(strike.seconds, 2))
        if strike.chance.random() < 0.5:  # only then does it show whether the data was written again
            await self._power_loss(strike._replace(seconds=0))

    async def _slow_disk(self, strike: Strike) -> None:
        with self._trouble("slow disk", strike.site, lambda: self._world.slow_disk(strike.site, slow=False)):
            self._world.slow_disk(strike.site, slow=True)
            await asyncio.sleep(strike.seconds)

    async def _hung_disk(self, strike: Strike) -> None:
        with self._hung(strike.site):
            await asyncio.sleep(2 + strike.seconds)

    async def _clock_jump(self, strike: Strike) -> None:
        seconds = strike.chance.choice((-3600, -70, -5, 5, 70, 3600))
        self._ledger.clock_jumps.append(self._world.now())
        self._move_clock(strike.site, seconds)
        await asyncio.sleep(2 + strike.seconds)
        self._ledger.clock_jumps.append(self._world.now())
        self._move_clock(strike.site, -seconds)

    def _move_clock(self, site: str, seconds: float) -> None:
        self._clock_offsets[site] += seconds
        self._ledger.say(f"the clock of {site} is {self._clock_offsets[site]:+g} s off")
        self._world.set_clock(site, self._clock_offsets[site])

    # ------------------------------------------------------------------ the operator's changes

    async def _change_home(self, strike: Strike) -> None:
        prefix, size = strike.chance.choice(((VOTED, 3), (SINGLE, 1)))
        await self._give("home", prefix, size, strike.chance)

    async def _change_place(self, strike: Strike) -> None:
        await self._give("place", PLACED, strike.chance.choice((1, 2, 2, 2, 3)), strike.chance)

    async def _change_rule(self, strike: Strike) -> None:
        """Take the home or place from the changing keys, and perhaps give them another."""
        site = self._operator.ready_site(strike.chance)
        for rule in ("home", "place"):
            if CHANGING in await self._operator.table(site, f"{rule}s"):
                await self._give(rule, CHANGING, 0, strike.chance)
                if strike.chance.random() < 0.5:
                    return
        rule, size = strike.chance.choice((("home", 3), ("home", 1), ("place", 2), ("place", 2)))
        await self._give(rule, CHANGING, size, strike.chance)

    async def _give(self, rule: str, prefix: str, size: int, chance: random.Random) -> None:
        sites = tuple(chance.sample(self._sites, size))
        self._ledger.has_changed_tables = True
        if rule == "place" and sites:
            self._ledger.note_holders(prefix, sites)
        pattern = self._ledger.plan.pattern(prefix)
        await self._operator.command(self._operator.ready_site(chance), "causal", rule, pattern, ",".join(sites))

    async def _free_pattern(self, strike: Strike) -> None:
        """Take the changing keys out of the exact home, or put them back."""
        site = self._operator.ready_site(strike.chance)
        if CHANGING in await self._operator.table(site, "homes"):
            await self._give("home", CHANGING, 0, strike.chance)
        else:
            self._ledger.has_changed_tables = True
            await self._operator.command(site, "causal", "free", f"{CHANGING}:*")

    async def _stalled_change(self, strike: Strike) -> None:
        """A site hangs in the middle of a change of homes, and the operator may try to undo the change."""
        chance = strike.chance
        pattern = f"{CHANGING}:*"
        asked = self._operator.ready_site(chance, but=strike.site)
        row = (await self._operator.table(asked, "homes")).get(CHANGING)
        back = ("home", pattern, row["sites"] if row else "") if not row or row["sites"] else ("free", pattern)
        lists = "", strike.partner, ",".join(self._ledger.plan.homes[VOTED])
        change = chance.choice([("free", pattern), *(("home", pattern, each) for each in lists)])
        self._ledger.has_changed_tables = True
        changing = await begin_change(self._world, self._operator, asked, strike.site, change)
        await asyncio.sleep(chance.choice((0, chance.uniform(0, 0.3))))
        with self._stopped(strike.site):
            await asyncio.sleep(chance.uniform(0, strike.seconds))
            if chance.random() < 0.7:
                await self._operator.command(self._operator.ready_site(chance, but=strike.site), "causal", *back)
        await changing

    async def _hand_over(self, strike: Strike) -> None:
        pattern = strike.chance.choice(([], [self._ledger.plan.pattern(VOTED)], [f"{SINGLE}:*"]))
        await self._operator.command(strike.site, "causal", "handover", strike.partner, *pattern)

    async def _backup(self, strike: Strike) -> None:
        await backups.make(self._world, self._ledger, strike.site)

    # ------------------------------------------------------------------ faults that cost a site its identity

    def _replace_files(self, site: str, files: Files, moment: float | None) -> None:
        """Give a site the snapshot of a moment, or with `None` a new disk."""
        self._world.kill(site)
        self._ledger.note_lost_files(self._world.files(site))
        self._ledger.say(f"{site} gets " + ("a new disk" if moment is None else f"its disk of {moment:.2f} s"))
        self._world.restore_disk(site, files)
        if moment is None:
            self._ledger.note_rollback(site, -math.inf, "new disk")
        else:
            self._ledger.note_rollback(site, moment - SYNCED_AFTER_S, "restore")

    async def _restore_disk(self, strike: Strike) -> None:
        """Restore a disk. Often the partner misses what the victim will forget, and then meets the victim first."""
        site = strike.site
        chance = strike.chance
        self._ledger.note_identity_loss("restore disk")
        is_aimed = chance.random() < 0.7
        with self._isolated([strike.partner], chance) if is_aimed else contextlib.nullcontext():
            moment = self._world.now()
            files = self._world.files(site)
            await asyncio.sleep(min(strike.seconds, 6))
            self._replace_files(site, files, moment)
        with self._isolated([site, strike.partner], chance) if is_aimed else self._killed(site):
            await asyncio.sleep(chance.choice((1, 5, 9, 14)) if is_aimed else chance.uniform(0, 2))

    async def _restore_all(self, strike: Strike) -> None:
        self._ledger.identity_losses += ["restore all"] * len(self._sites)
        snapshots = []
        for site in strike.chance.sample(self._sites, len(self._sites)):
            snapshots.append((site, self._world.files(site), self._world.now()))
            await asyncio.sleep(strike.chance.choice((0, 0.05, 1)))
        await asyncio.sleep(min(strike.seconds, 3))
        for snapshot in snapshots:
            self._replace_files(*snapshot)
        await asyncio.gather(
            *(self._kill(strike._replace(site=site, seconds=strike.chance.uniform(0, 3))) for site in self._sites)
        )

    async def _lose_disk(self, strike: Strike) -> None:
        self._ledger.note_identity_loss("lose disk")
        with self._killed(strike.site):
            self._replace_files(strike.site, {}, None)
            await asyncio.sleep(strike.seconds)

    async def _replace_disks(self, strike: Strike) -> None:
        """Give the sites new disks in turn, each as soon as all are ready. Who is ready must have its data."""
        ledger = self._ledger

        async def some_not_ready() -> bool:
            return any([await self._world.why_not_ready(site) for site in self._sites])

        if await eventually(self._world, self._operator.why_not_whole, REPLACE_S / 2):
            return
        earlier_rollbacks = len(ledger.rollbacks)
        views = [await read_markers(self._world, ledger, site) for site in self._sites]
        everywhere = [ledger.writes[marker] for marker in ledger.writes if all(marker in view for view in views)]
        ledger.note_identity_loss("replace disks")
        for turn, site in enumerate([strike.site, strike.partner, *self._others(strike.site, strike.partner)[:1]]):
            with self._operator.kept_down(site):
                await self._end_in_order(site)
                self._replace_files(site, {}, None)
            deadline = self._world.now() + REPLACE_S
            while await some_not_ready():
                if self._world.now() > deadline:
                    return
                await asyncio.sleep(0.05)
            if len(ledger.rollbacks) == earlier_rollbacks + turn + 1 and len(ledger.identity_losses) == 1:
                ledger.ready[site] = True
                ledger.note_sighting(everywhere, site)

    async def _evict(self, strike: Strike) -> None:
        """Evict a site, which need not be dead. Follows runbook.md#replace-a-dead-site."""
        site = strike.site
        self._ledger.note_identity_loss("evict")
        absence = strike.chance.choice(("cut", "cut", "kill", "stop", "none"))
        with contextlib.ExitStack() as away:
            if absence == "cut":
                away.enter_context(self._isolated([site], strike.chance))
            elif absence != "none":
                away.enter_context(self._killed(site) if absence == "kill" else self._stopped(site))
            await asyncio.sleep(min(strike.seconds, 6))
            asked = self._operator.ready_site(strike.chance, but=site)
            is_in_strict_place = site in self._ledger.plan.places.get(STRICT, ())
            if absence in {"kill", "stop"} and not is_in_strict_place and strike.chance.random() < 0.7:
                await self._replace(site, strike.chance.choice(self._others(site)), asked)
            if await self._operator.command(asked, "causal", "evict", site) == "OK" and absence == "kill":
                await self._require_out(site, asked)
            await asyncio.sleep(strike.chance.uniform(0, 3))

    async def _replace(self, old: str, new: str, asked: str) -> None:
        """Put a site in the place of a dead one in all lists. After OK, the site that was asked must show that.

        Follows runbook.md#replace-a-dead-site.
        """
        ledger = self._ledger
        ledger.has_changed_tables = True
        for prefix, lists in list(ledger.holder_lists.items()):
            for sites in [each for each in lists if old in each]:
                ledger.note_holders(prefix, tuple(dict.fromkeys(new if each == old else each for each in sites)))
        reply = await self._operator.command(asked, "causal", "replace", old, new)
        is_only_change = not any("change" in fault.kind for fault in ledger.plan.faults)
        if reply == "OK" and is_only_change and self._is_undisturbed():
            for name in ("homes", "places"):
                for row in (await self._operator.table(asked, name)).values():
                    if old in row["sites"].split(","):
                        ledger.fail("OK without effect", f"{asked} still lists {old} for {row['pattern']}")

    async def _require_out(self, site: str, asked: str) -> None:
        links = (await self._operator.info(asked)).values()
        if self._is_undisturbed() and any(link.startswith(f"site={site},") for link in links):
            self._ledger.fail("OK without effect", f"{asked} still has {site} after its eviction")

    def _is_undisturbed(self) -> bool:
        """Whether no fault but the present eviction can have taken an operator's change back."""
        return len(self._ledger.identity_losses) == 1 and not self._ledger.rollbacks

    async def _resync(self, strike: Strike) -> None:
        self._ledger.note_identity_loss("resync")
        await self._operator.command(strike.site, "causal", "resync", strike.partner)

    async def _leave(self, strike: Strike) -> None:
        """A site leaves for good, and the supervisor starts it again as a new member."""
        self._ledger.note_identity_loss("leave")
        reply = await self._operator.command(strike.site, "causal", "leave")
        if isinstance(reply, Error) and not reply.startswith("NOREPLY"):
            self._ledger.identity_losses.remove("leave")


async def begin_change(
    world: World, operator: Operator, site: str, far: str, words: tuple[str, ...]
) -> asyncio.Task[Any]:
    """Give `CAUSAL words` at a site, and return the command's task once that site has sent the new table.

    The site `far` hears late meanwhile, so that the change is not over before it is seen.
    """
    world.add_latency(site, far, FAR_S)
    command = asyncio.create_task(operator.command(site, "causal", *words))
    while not command.done() and (await operator.info(site)).get("homes_settled") == "1":
        await asyncio.sleep(FAR_S / 2)
    world.add_latency(site, far, -FAR_S)
    return command


def _both_ways(side: Iterable[str], rest: list[str]) -> list[tuple[str, str]]:
    """Return the links between two sides: at even places those from the first side, at odd places those to it."""
    return [link for one in side for other in rest for link in ((one, other), (other, one))]
