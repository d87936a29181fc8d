"""Drills judge what the manual promises of one incident alone, in a store that is whole again.

Among overlapping faults nearly every delay and loss has an excuse. A drill has none, so a drill can ask for progress
and for exact results. Each drill is a function of a `Stage`, uses keys of its own, and undoes what it has broken.

A drill runs alone on a new store (`plan_of`), or with all others after the faults of a seed.
"""

from typing import Final

from msgspec.structs import replace

from chaos.sites.connection import NoReplyError
from chaos.sites.drills import advice, bounds, clients, closing, exact, homes, journals, members, places, restarts
from chaos.sites.drills.stage import Stage
from chaos.sites.ledger import Ledger
from chaos.sites.operator import Operator
from chaos.sites.plan import ALL_DRILLS, LIMITS, NAMES, Plan, draw
from chaos.sites.world import World

ANY: Final = ""
DRILLS: Final = {
    clients.pop_behind_a_cut: ANY,
    clients.share_jobs: ANY,
    clients.hang_up_on_a_pop: ANY,
    clients.watch_keys: ANY,
    clients.watch_behind_the_leader: "homes",
    clients.count_by_watching: "homes",
    clients.follow_a_stream: ANY,
    clients.cache_keys: ANY,
    clients.read_much: ANY,
    clients.deploy_code: ANY,
    clients.expire_in_a_script: ANY,
    clients.run_endless_script: "scripts",
    clients.run_long_script: ANY,
    advice.ask_for_prefixes: "homes",
    advice.miss_a_home: ANY,
    exact.read_without_a_quorum: "exact",
    exact.select_within_a_transaction: "exact",
    exact.mix_pipelines: "exact",
    bounds.fill_the_backlog: ANY,
    bounds.fill_the_memory: ANY,
    bounds.outrun_a_slow_site: ANY,
    homes.refuse_mistakes: "homes",
    homes.hand_over: "homes",
    homes.change_beside_a_hung_site: "homes",
    homes.lose_the_leader: "homes",
    homes.ask_without_an_answer: "homes",
    homes.change_under_writes: "homes",
    homes.change_at_two_sites: "homes",
    homes.count_by_a_hash_tag: "homes",
    homes.restore_a_voter: "homes",
    homes.change_by_options: "homes",
    homes.replace_a_site: "homes",
    places.refuse_mistakes: "places",
    places.pop_while_a_place_moves: "places",
    places.watch_while_a_place_moves: "places",
    places.lose_the_new_holder: "places",
    places.evict_the_giver: "places",
    places.nest_places: "places",
    places.begin_a_place_anew: "places",
    places.place_by_an_option: "places",
    places.write_around_a_cut: "places",
    places.move_under_writes: "places",
    places.evict_the_only_holder: "places",
    places.stop_a_holder: "places",
    restarts.merge_across_a_restart: ANY,
    restarts.merge_after_a_rest: ANY,
    restarts.outlive_an_author: ANY,
    restarts.crash_with_the_only_copy: ANY,
    restarts.catch_up_across_restarts: ANY,
    restarts.restart_all: ANY,
    journals.restore_from_a_journal: ANY,
    journals.move_a_file_away: ANY,
    journals.start_without_a_file: ANY,
    members.resume_a_plain_group: ANY,
    closing.return_beside_writers: ANY,
}
"""Each drill with the feature that it needs."""
BY_NAME: Final = {f"{drill.__module__.rpartition('.')[2]}.{drill.__name__}": drill for drill in DRILLS}


def plan_of(name: str, features: tuple[str, ...] = ()) -> Plan:
    """Return the plan that runs one drill on three new sites. They have homes, and places unless they are exact."""
    plan = draw(1, ("homes", "places", DRILLS[BY_NAME[name]], *features), other_features=False)
    if BY_NAME[name] is bounds.outrun_a_slow_site:
        plan = replace(plan, limits=plan.limits | {bounds.LINK_BYTES: LIMITS[bounds.LINK_BYTES][0]})
    return replace(plan, sites=NAMES[:3], clients=(), faults=(), outage=None, drills=name)


async def run(world: World, ledger: Ledger, operator: Operator) -> None:
    """Carry out the plan's drills until one fails. Their order is random, so each meets what others have left."""
    stage = Stage(world, ledger, operator)
    features = {ANY, *ledger.plan.features}
    names = [name for name, drill in BY_NAME.items() if DRILLS[drill] in features]
    names = [name for name in names if ledger.plan.drills in (name, ALL_DRILLS)]
    # Once Sentinel has been asked, sites close clients, which the other drills do not expect.
    last = [name for name in names if BY_NAME[name] is closing.return_beside_writers]
    names = [name for name in names if name not in last]
    stage.chance.shuffle(names)
    if "homes" in features:
        await homes.restore_voters(stage)
    earlier_failures = len(ledger.failures)
    for name in names + last:
        ledger.say(f"drill: {name}")
        try:
            await BY_NAME[name](stage)
        except NoReplyError as error:
            ledger.fail("does not serve", f"in the drill {name}, {error}")
        ledger.counts["drills judged"] += 1
        if not await stage.operator.recover() or len(ledger.failures) > earlier_failures:
            return
