"""Drills of homes: their leaders and their table change."""

import asyncio
import contextlib
import itertools
from typing import Final

from chaos.sites.connection import Error, ask
from chaos.sites.drills.stage import PAUSE_S, REJOIN_SYNCS, SIGNALS, Stage
from chaos.sites.faults import begin_change
from chaos.sites.ledger import SYNCED_AFTER_S
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY, SINGLE, STRICT, VOTED

STALLED: Final = "d"
REHOMED: Final = "g"
CONFIGURED: Final = "n"
CONTESTED: Final = "v"
"""The first letters of the keys to which the drills give a home."""
MAJORITY_S: Final = 2.0
"""Within this time a majority finishes a change that a hung site has seen. Its last messages may need a repair."""
LOCK_MS: Final = 100_000
CONVERSION_MS: Final = 250
"""The most by which the conversion between two clocks may move a deadline, on the links of a store that is whole."""
_TTLS_AT_LEADER: Final = "return {redis.call('pttl', KEYS[1]), redis.call('hpttl', KEYS[2], 'fields', 1, 'lease')[1]}"


async def restore_voters(stage: Stage) -> None:
    """Give the home of several sites its first list again, if REPLACE has left too few sites to do without one."""
    site = stage.sites[0]
    row = (await stage.operator.table(site, "homes"))[VOTED]
    if len(row["sites"].split(",")) < 3:
        voters = ",".join(stage.plan.homes[VOTED])
        await stage.require("no progress: change of homes", site, "causal", "home", row["pattern"], voters)
        await stage.operator.recover()


async def refuse_mistakes(stage: Stage) -> None:
    """Requests that break a rule of homes are refused, and change nothing."""
    site = stage.chance.choice(stage.sites)
    before = await stage.lists(site)
    for sites in (f"{site},{site}", f"{site},atlantis", ""):
        await stage.require_refusal("ERR", site, "causal", "home", "unused:*", sites)
    await stage.require_refusal("ERR", site, "causal", "place", f"{VOTED}:*", site)
    key = f"{VOTED}:crossing"
    for prefix in (SINGLE, ORDINARY):
        await stage.require_refusal("CROSSHOME", site, "mset", key, 1, f"{prefix}:crossing", 1)
    script = f"redis.call('incr', KEYS[1]) redis.call('incr', '{key}')"
    await stage.require_refusal("CROSSHOME", site, "eval", script, 1, f"{SINGLE}:crossing")
    await stage.send(site, ("multi",), ("config", "get", "port"), ("incr", key), ("exec",))
    for prefix in (VOTED, SINGLE, ORDINARY):
        await stage.require("refused write is there", site, "del", f"{prefix}:crossing", wanted=0)
    stage.expect("mistake is not refused", f"the table at {site}", await stage.lists(site), before)


async def hand_over(stage: Stage) -> None:
    """A home goes to the site that the operator names, and its locks keep their TTLs.

    Without a pattern, a handover moves all homes of the site that is asked.
    """
    for prefix in (VOTED, SINGLE):
        row = (await stage.operator.table(stage.sites[0], "homes"))[prefix]
        successor = stage.chance.choice(row["sites"].split(",") if prefix == VOTED else stage.sites)
        asked = stage.chance.choice(stage.sites)
        taken = await _take_lock(stage, asked, prefix)
        await stage.require("no progress: handover", asked, "causal", "handover", successor, row["pattern"], wanted=1)
        leader = (await stage.operator.table(asked, "homes"))[prefix]["home"]
        stage.expect("OK without effect", f"the table at {asked} after a handover", leader, successor)
        await _require_ttl(stage, asked, prefix, taken)
        await stage.spread(asked)
    rows = await stage.operator.table(asked, "homes")
    leader = rows[VOTED]["home"]
    successor = stage.chance.choice([each for each in rows[VOTED]["sites"].split(",") if each != leader])
    own = [row for row in rows.values() if row["home"] == leader]
    if all("," not in row["sites"] or successor in row["sites"] for row in own):
        homes = {row["sites"] for row in own}
        await stage.require("no progress: handover", leader, "causal", "handover", successor, wanted=len(homes))


async def lose_the_leader(stage: Stage) -> None:
    """Another site takes over, with each acknowledged write and the locks' TTLs. A single home needs a SIGTERM."""
    prefix = stage.chance.choice((VOTED, VOTED, SINGLE))
    row = (await stage.operator.table(stage.sites[0], "homes"))[prefix]
    ending = stage.chance.choice(SIGNALS) if prefix == VOTED else "SIGTERM"
    asked = stage.chance.choice([each for each in stage.sites if each != row["home"]])
    taken = await _take_lock(stage, asked, prefix)
    async with stage.counting(f"{prefix}:failover") as replies:
        await asyncio.sleep(PAUSE_S)
        async with stage.down(row["home"], ending):
            await _require_ttl(stage, asked, prefix, taken)
            # The code is TRYAGAIN while the link to the old leader still seems to be up, and ERR afterwards.
            reply = await stage.operator.command(asked, "causal", "home", "unused:*", asked)
            stage.expect("mistake is not refused", f"{reply!r} at {asked}", "needs every site" in reply, True)
    _require_distinct(stage, replies)


async def ask_without_an_answer(stage: Stage) -> None:
    """A site that is cut off from the leaders ends a write in time, by an error or by closing the connection.

    The write by which a worker of Celery records a job waits instead.
    """
    rows = await stage.operator.table(stage.sites[0], "homes")
    site = stage.chance.choice(
        [each for each in stage.sites if each not in (rows[VOTED]["home"], rows[SINGLE]["home"])]
    )
    names = [f"{prefix}:unanswered" for prefix in (VOTED, SINGLE)]
    record = "hset", f"{VOTED}:unacked", "job", 1
    with isolated(stage.world, site, stage.sites):
        recording = asyncio.create_task(ask(stage.world, site, *record, seconds=3 * PROGRESS_S))
        replies = await asyncio.gather(*(ask(stage.world, site, "incr", key, seconds=PROGRESS_S) for key in names))
    await stage.operator.recover()
    stage.expect("job lost", f"{record} at {site}", await recording, 1)
    for key, reply in zip(names, replies, strict=True):
        is_ended = isinstance(reply, Error) and "TimeoutError" not in reply
        stage.expect("request never ends", f"{reply!r} at {site}", is_ended, True)
        if "nothing was written" in str(reply):
            await stage.require("refused write is there", site, "incr", key, wanted=1)


async def _take_lock(stage: Stage, site: str, prefix: str) -> tuple[float, float]:
    """Take a lock as a key and as a field, and return the times between which that has happened."""
    began = stage.world.now()
    await stage.require("does not serve", site, "set", f"{prefix}:lease", 1, "px", LOCK_MS)
    field = "hsetex", f"{prefix}:leases", "px", LOCK_MS, "fields", 1, "lease", 1
    await stage.require("does not serve", site, *field, wanted=1)
    return began, stage.world.now()


async def _require_ttl(stage: Stage, site: str, prefix: str, taken: tuple[float, float]) -> None:
    acquire = "set", f"{prefix}:lease", 2, "nx"
    reply = await stage.operator.command(site, *acquire)
    if str(reply).startswith(
        "LOADING"
    ):  # docs/addons/store/leaders.md: a failover may outlast a request, and clients retry
        reply = await stage.operator.command(site, *acquire)
    stage.expect("no progress: homes", f"{acquire} at {site}", reply, None)
    most = LOCK_MS - 1000 * (stage.world.now() - taken[1]) + CONVERSION_MS
    ttls = await ask(stage.world, site, "eval", _TTLS_AT_LEADER, 2, f"{prefix}:lease", f"{prefix}:leases")
    least = LOCK_MS - 1000 * (stage.world.now() - taken[0]) - CONVERSION_MS
    if not (isinstance(ttls, list) and all(least <= each <= most for each in ttls)):
        stage.ledger.fail("expiry", f"the new leader gives {prefix}:lease {ttls} ms, not {least:.0f} to {most:.0f}")


def _require_distinct(stage: Stage, replies: list[object]) -> None:
    numbers = [each for each in replies if isinstance(each, int)]
    stage.expect("not linearizable", "INCR", sorted(numbers), sorted(set(numbers)))


async def change_under_writes(stage: Stage) -> None:
    """A counter goes from home to home while all sites increment it. No request fails, and no number comes twice."""

    async def give(size: int) -> None:
        sites = ",".join(stage.chance.sample(stage.sites, size))
        asked = stage.chance.choice(stage.sites)
        await stage.require("no progress: change of homes", asked, "causal", "home", f"{REHOMED}:*", sites)

    await give(stage.chance.choice((1, 3)))
    async with stage.counting(f"{REHOMED}:counter") as replies:
        for size in stage.chance.sample((1, 1, 3, 3), 2):
            await give(size)
    _require_distinct(stage, replies)
    stage.expect("no progress: change of homes", "INCR", [each for each in replies if isinstance(each, str)], [])


async def change_at_two_sites(stage: Stage) -> None:
    """Two operators change one pattern at once, and then one removes it. Scripts that name no key count rightly."""
    pattern = f"{CONTESTED}:*"

    async def give(site: str) -> object:
        sites = ",".join(stage.chance.sample(stage.sites, stage.chance.choice((1, 3))))
        return await stage.operator.command(site, "causal", "home", pattern, sites)

    stage.expect("no progress: change of homes", "a new home", await give(stage.sites[0]), "OK")
    async with stage.counting(f"{CONTESTED}:counter", by_script=True) as replies:
        await asyncio.gather(*map(give, stage.chance.sample(stage.sites, 2)))
        await stage.operator.recover()
    _require_distinct(stage, replies)
    async with stage.counting(f"{CONTESTED}:homeless", by_script=True) as later_replies:
        await stage.require("no progress: change of homes", stage.sites[0], "causal", "home", pattern, "")
    # A script that meets a closed key at its home cannot wait there.
    refusals = [each for each in replies + later_replies if isinstance(each, str) and not each.startswith("CROSSHOME")]
    stage.expect("no progress: change of homes", "the script", refusals, [])


async def count_by_a_hash_tag(stage: Stage) -> None:
    """A key has the home of its hash tag."""
    async with stage.counting(f"by-tag:{{{SINGLE}:counter}}") as replies:
        with isolated(stage.world, stage.chance.choice(stage.sites), stage.sites):
            await asyncio.sleep(PAUSE_S)
    _require_distinct(stage, replies)


async def restore_a_voter(stage: Stage) -> None:
    """A voter's disk is restored from before a write. That voter and one that has missed the write are no quorum."""
    if "library" in stage.plan.features:  # no operator looks after a replica on a restored disk
        return
    world = stage.world
    row = (await stage.operator.table(stage.sites[0], "homes"))[VOTED]
    leader = row["home"]
    followers = [each for each in row["sites"].split(",") if each != leader]
    restored, behind, *more = stage.chance.sample(followers, len(followers))
    if more or await _is_only_site_of_a_rule(stage, restored):
        return
    key = f"{VOTED}:forgotten"

    async def hears_others() -> bool:
        return (await world.metrics(restored))["sites_connected"] > 2

    stage.ledger.note_identity_loss("restore disk")
    with contextlib.ExitStack() as cuts:
        for one, other in itertools.permutations(stage.sites, 2):
            if (one in (leader, restored)) != (other in (leader, restored)):
                world.cut(one, other)
                cuts.callback(world.mend, one, other)
        await eventually(world, hears_others, 2 * PROGRESS_S)
        await asyncio.sleep(SYNCED_AFTER_S)
        moment = world.now()
        files = world.files(restored)
        await stage.require("no progress: homes", leader, "incr", key, wanted=1)
        async with stage.down(restored, "SIGKILL"):
            stage.ledger.note_rollback(restored, moment, "restore")
            world.restore_disk(restored, files)
    with isolated(world, leader, stage.sites):
        await asyncio.sleep(2 * SYNCED_AFTER_S)
        replies = [await ask(world, behind, "incr", key) for _ in range(2)]
    stage.expect("not linearizable", f"{replies} at {behind}", 1 in replies, False)
    with stage.crashing(restored, REJOIN_SYNCS):
        await stage.operator.recover()


async def _is_only_site_of_a_rule(stage: Stage, site: str) -> bool:
    """Whether a site is a single home or a place's only holder, whose keys a restore may lose by the manual."""
    homes = await stage.operator.table(site, "homes")
    is_single_home = any(row["home"] == site and "," not in row["sites"] for row in homes.values())
    return is_single_home or site in (await stage.lists(site)).values()


async def change_by_options(stage: Stage) -> None:
    """A new `--home` takes effect once all sites have been restarted with that option, and no sooner."""
    rule = "home", f"{CONFIGURED}:*"
    home = stage.chance.choice(stage.sites)
    for site in stage.chance.sample(stage.sites, len(stage.sites)):
        stage.expect("tables differ", f"{rule} before the last restart", (await stage.lists(home)).get(rule), None)
        stage.world.add_options(site, "--home", f"{rule[1]}={home}")
        await stage.restart(site, "SIGTERM")
        await stage.operator.recover()

    async def is_missing() -> bool:
        return any([(await stage.lists(site)).get(rule) != home for site in stage.sites])

    if await eventually(stage.world, is_missing, PROGRESS_S):
        stage.ledger.fail("no progress: change of homes", "the new --home of all sites has no effect")


async def replace_a_site(stage: Stage) -> None:
    """CAUSAL REPLACE takes a running site out of all lists. The operator then gives the old lists again."""
    old = stage.chance.choice([each for each in stage.sites if each not in stage.plan.places.get(STRICT, ())])
    new = stage.chance.choice([each for each in stage.sites if each != old])
    asked = stage.chance.choice(stage.sites)
    before = await stage.lists(asked)
    await stage.require("no progress: change of homes", asked, "causal", "replace", old, new)
    after = await stage.lists(asked)
    for rule, sites in before.items():
        wanted = set(sites.replace(old, new).split(","))
        stage.expect("OK without effect", f"{rule} after REPLACE", sorted(after[rule].split(",")), sorted(wanted))
        if after[rule] != sites:
            await stage.require("no progress: change of homes", asked, "causal", *rule, sites)


async def change_beside_a_hung_site(stage: Stage) -> None:
    """A site hangs in the middle of a change of homes. Other keys go on, and the change ends or can be undone."""
    world = stage.world
    pattern = f"{STALLED}:*"
    hung, *well = stage.chance.sample(stage.sites, len(stage.sites))
    exact = "exact" in stage.plan.features
    change = ("free", pattern) if exact and stage.chance.random() < 0.7 else ("home", pattern, well[0])
    changing = await begin_change(world, stage.operator, well[0], hung, change)
    await asyncio.sleep(stage.chance.choice((0, stage.chance.uniform(0, PAUSE_S))))

    async def refusal() -> str:
        for prefix in (VOTED, ORDINARY):
            if (reply := await ask(world, well[-1], "set", f"{prefix}:probe:change", 1)) != "OK":
                return f"{well[-1]} answers a write to {prefix}:* with {reply}"
        return ""

    async def is_stalled() -> bool:
        return not (await world.metrics(well[-1]))["homes_settled"]

    with stage.operator.kept_down(hung):
        stage.ledger.say(f"{hung} hangs")
        world.stop(hung)
        await asyncio.sleep(4 * PAUSE_S)
        if text := await eventually(world, refusal, PROGRESS_S):
            stage.ledger.fail("no progress: change of homes", text)
        await eventually(world, is_stalled, MAJORITY_S)
        if await is_stalled():
            stage.ledger.counts["changes undone"] += 1
            if await ask(world, well[-1], "set", f"{STALLED}:closed", 1, seconds=PAUSE_S) == "OK":
                stage.ledger.fail("changing key is written", f"{well[-1]} writes before {hung} has the change")
            await stage.require("no progress: change of homes", well[-1], "causal", "home", pattern, "")
        await stage.require("no progress: change of homes", well[-1], "incr", f"{STALLED}:counter", wanted=1)
        world.resume(hung)
    await changing
    await stage.spread(*well)  # until then, the site that hung may not know of any change
