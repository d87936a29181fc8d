"""The days of a fleet. Each begins without members, and is followed by the strict check of `Fleet.judge`."""

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final, NamedTuple

from causalcast import Group
from causalcast.runtime.limits import GRACE_S
from chaos.fleets.fleet import START_S, Fleet
from chaos.fleets.meter import counting_lines, measuring
from chaos.fleets.world import HUB, ROOM_SIZE, ROOT, SEEDS, SITE_SIZE
from chaos.groups.members import links_between
from chaos.groups.plan import OVERLAYS, SYSTEMS, parent
from harness.past_writers import plant_past_writers

SIZE: Final = 24
SMALLEST_SIZE: Final = 12
"""A third of the fleet must still have the seeds and a joiner."""
STEPS: Final = 24
"""After the seeds, a deploy has at most so many steps. Each moves several members, which must find each other."""
OUTAGE_S: Final = GRACE_S + 15
NOTICED_S: Final = 15.0
"""How long it takes until a lost machine is noticed and replaced."""
SIGNALS_S: Final = 4.0
"""In a restart of the whole fleet, all members get their signal within this time."""
MEETING_S: Final = 30.0
"""Within this time, two groups that a restart has left have met, and one has given way."""
SATELLITE_S: Final = 0.35
"""The latency of a line over a satellite."""
QUIET_TOPICS: Final = 2_000
DAYS_OF_A_YEAR: Final = 365
MOST_PAST_WRITERS: Final = 100_000
MEASURED_MESSAGES: Final = 50
MEASURED_ROOMS: Final = 4
"""How many small topics a member of VCube-PS has when costs are measured."""
AFTERMATH_S: Final = 8.0
"""For so long after a start, the fleet's work counts as the cost of that start."""
CALM_S: Final = 45.0
"""The pause before a measurement, in which the links of the last operation close."""
SHUFFLING_S: Final = 200.0
"""How long a new overlay takes to spread its links evenly, and to close those of its start."""


class Day(NamedTuple):
    """A story, and the fleets that live through it."""

    play: Callable[[Fleet], Awaitable[None]]
    has_journals: bool = False
    """Whether all members have journals."""
    has_state: bool = False
    """Whether an overlay has a state and `merge`. With journals it always has."""
    systems: tuple[str, ...] = SYSTEMS
    size: int = SIZE
    """Its members, unless the command gives a number. A day about a race needs few, and has many starts."""
    large_size: int = 0
    """Its members in a large fleet, if it cannot have as many as its system usually has."""


# ---------------------------------------------------------------------- days


async def start_at_once(fleet: Fleet) -> None:
    """All members start at the same moment."""
    if fleet.system == "vcube-ps":
        fleet.world.deal_rooms(fleet.names, 1)
    await fleet.start(fleet.names)
    await fleet.wait(3)


async def start_one_by_one(fleet: Fleet) -> None:
    """Each member starts when the one before it is in. The seeds start together, since they wait for each other."""
    if fleet.system == "vcube-ps":
        fleet.world.deal_rooms(fleet.names, 1)
    together = SEEDS if fleet.system in ("tcb-dynamic", *OVERLAYS) else 1
    await fleet.start(fleet.names[:together])
    for name in fleet.names[together:]:
        await fleet.start([name])
    await fleet.wait(3)


async def start_with_one_list(fleet: Fleet) -> None:
    """The nodes of a tree have plain names and one `join` list, as on the other systems. All but the seeds restart."""
    fleet.names = [f"n{number:03}" for number in range(len(fleet.names))]
    fleet.world.seeds = fleet.names[:SEEDS][::-1]
    await start_at_once(fleet)
    await _restart(fleet, fleet.names[SEEDS:], 0, is_killed=True)


async def deploy(fleet: Fleet) -> None:
    """Every member is closed, and started again at a new address. Each step waits until the one before it is in."""
    await start_at_once(fleet)
    for names in _steps(fleet.names):
        await fleet.stop(names)
        for name in names:
            fleet.world.members[name].move()
        await fleet.start(names)
        fleet.send(names[0])
        await fleet.wait(0.5)


def _steps(names: list[str]) -> Iterator[list[str]]:
    """Yield the steps of a deploy. No step has two seeds, or a node and its parent."""
    count = min(STEPS, max(SITE_SIZE, len(names) // 3))
    yield from ([name] for name in names[:SEEDS])
    yield from filter(None, (names[SEEDS + step :: count] for step in range(count)))


async def replace_a_third(fleet: Fleet) -> None:
    """A zone is lost with its disks. New machines take its names within five seconds of each other."""
    await start_at_once(fleet)
    await fleet.switch_off(fleet.zone, for_good=True)
    await fleet.wait(NOTICED_S)
    await fleet.start(fleet.zone, over_s=5)
    await fleet.wait(3)


async def scale_out_and_in(fleet: Fleet) -> None:
    """Two thirds of the fleet run. The last third joins at once, and later leaves at once."""
    base = math.ceil(len(fleet.names) * 2 / 3)
    further = fleet.names[base:]
    await fleet.start(fleet.names[:base])
    await fleet.wait(10)
    await fleet.start(further)
    await fleet.wait(5)
    for name in further:
        fleet.send(name)
    await fleet.remove(further)
    await fleet.wait(3)


async def join_busy_consumers(fleet: Fleet) -> None:
    """One more member starts while all others need half a minute for the messages that wait in their queues."""
    *others, late = fleet.names
    await fleet.start(others)
    for name in others:
        fleet.member(name).reading_s = 0.5
    for _ in range(60):
        fleet.send(others[-1])
    await fleet.wait(1)
    await fleet.start([late])


async def scale_to_zero(fleet: Fleet) -> None:
    """All members leave at the same moment, just after a last message. None of them may get an error."""
    await start_at_once(fleet)
    await fleet.judge()
    fleet.send()
    await fleet.remove(fleet.names)


async def cut_a_zone_off(fleet: Fleet) -> None:
    """A zone is cut off for longer than the grace period, and returns. Both sides send meanwhile.

    Without journals, the majority of TCB evicts the zone, as it should. Such a zone sends nothing, and restarts once.
    """
    await start_at_once(fleet)
    if fleet.system == "tcb-dynamic" and not fleet.world.journaled:
        fleet.world.may_be_evicted.update(fleet.zone)
        await fleet.mute(fleet.zone)
    fleet.cut_off(fleet.zone)
    await fleet.wait(OUTAGE_S)
    fleet.cut_off([])
    await fleet.wait(10)


async def restart_with_journals(fleet: Fleet) -> None:
    """All members are closed and started together, while one machine is switched off. Then that one returns."""
    await start_at_once(fleet)
    *others, away = fleet.names
    await fleet.switch_off([away], for_good=False)
    await fleet.wait(NOTICED_S)
    await fleet.stop(others)
    await fleet.start(others)
    await fleet.wait(5)
    await fleet.start([away])
    await fleet.wait(3)


async def restart_without_journals(fleet: Fleet) -> None:
    """One machine is cut off and runs on, while all others are closed and begin a new group. Then the network heals.

    That one member belongs to a group that has ended. It may get gaps, a cube or a tree must evict it, and the
    operator restarts it in the end. It must do no harm to the others.
    """
    await start_at_once(fleet)
    *others, leftover = fleet.names
    fleet.world.may_be_evicted.add(leftover)
    fleet.world.may_miss.add(leftover)
    await fleet.mute([leftover])
    fleet.cut_off([leftover])
    await fleet.wait(NOTICED_S)
    await fleet.stop(others)
    await fleet.start(others)
    await fleet.wait(10)
    fleet.cut_off([])
    await fleet.wait(MEETING_S)
    if fleet.system in ("vcube-ps", "locamu") and leftover in fleet.world.may_be_evicted:
        fleet.world.oracle.fail("leftover", f"{leftover} has not been told that its group has ended")
    await fleet.stop([leftover])
    await fleet.start([leftover])


async def restart_all(fleet: Fleet) -> None:
    """Three times, all members end and are started again: killed at once, killed within seconds, and closed so.

    In the last two, new processes meet dying ones. The first member is a consumer whose table outlives the group.
    """
    fleet.world.consumer = fleet.names[0]
    await start_at_once(fleet)
    for over_s, is_killed in (0, True), (SIGNALS_S, True), (SIGNALS_S, False):
        await _restart(fleet, fleet.names, over_s, is_killed=is_killed)


async def restart_the_seeds(fleet: Fleet) -> None:
    """All seeds are killed and started again at once, without journals. They must join the others, which run on."""
    await start_at_once(fleet)
    await fleet.judge()
    await fleet.restart(fleet.names[:SEEDS], over_s=0, is_killed=True)
    await fleet.wait(MEETING_S)


async def restart_beside_a_journal(fleet: Fleet) -> None:
    """The only member with a journal is cut off, and all others restart. Their larger group must give way."""
    *others, last = fleet.names
    fleet.with_journals = [last]
    await start_at_once(fleet)
    await fleet.judge()
    fleet.cut_off([last])
    await fleet.stop(others)
    await fleet.start(others)
    fleet.world.may_be_evicted.update(others)
    fleet.cut_off([])
    await fleet.wait(MEETING_S)


async def lose_a_contact_unseen(fleet: Fleet) -> None:
    """In a slow restart, a member joins through the last old one, which then ends too. Only the first has a journal."""
    first, contact, joiner, *rest = fleet.names
    fleet.with_journals = [first]
    await start_at_once(fleet)
    await fleet.judge()
    await fleet.switch_off([first, joiner, *rest], for_good=False)
    await fleet.start([joiner], within_s=MEETING_S)
    await fleet.switch_off([contact], for_good=False)
    fleet.world.may_be_evicted.update((contact, joiner, *rest))
    await fleet.start([first, contact, *rest], within_s=MEETING_S)
    await fleet.wait(2 * MEETING_S)


async def _restart(fleet: Fleet, names: list[str], over_s: float, *, is_killed: bool) -> None:
    """A process without a journal may enter a group that is about to end or to give way. It then starts once more."""
    world = fleet.world
    await fleet.judge()
    await fleet.mute(fleet.names)
    world.may_be_evicted = set(names) - world.journaled
    await fleet.restart(names, over_s=over_s, is_killed=is_killed)
    await fleet.wait(MEETING_S)
    world.may_be_evicted.clear()


async def restart_all_but_one_without_journals(fleet: Fleet) -> None:
    """As `restart_all`, but the consumer has a journal, and so the group is never quite gone."""
    fleet.with_journals = fleet.names[:1]
    await restart_all(fleet)


async def lose_the_seeds(fleet: Fleet) -> None:
    """The seeds lose touch while the others join, and are then lost. The others must stay one group without them."""
    seeds = fleet.names[:SEEDS]
    network = fleet.world.loop.network
    fleet.has_load = False
    await fleet.start(seeds)
    for link in _links(fleet, itertools.combinations(seeds, 2)):
        network.cut(*link)
    await fleet.start(fleet.names[SEEDS:])
    await fleet.switch_off(seeds, for_good=True)
    network.mend_all()
    await fleet.probe(fleet.names[SEEDS:])
    await fleet.start(seeds)


def _links(fleet: Fleet, pairs: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    return [link for one, other in pairs for link in links_between(fleet.member(one), fleet.member(other))]


async def start_with_a_new_root(fleet: Fleet) -> None:
    """The whole tree is closed and started with a root that has lost its disk. The second time, the hub is late."""
    await start_at_once(fleet)
    for hub_after_s in 0, 4:
        await fleet.judge()
        await fleet.stop(fleet.names)
        fleet.member(ROOT).wipe()
        await fleet.start(fleet.names[2:])
        await fleet.start([ROOT, HUB], over_s=2 * hub_after_s, within_s=START_S + hub_after_s)
        fleet.send(ROOT)


# ---------------------------------------------------------------------- shapes


async def spare_names(fleet: Fleet) -> None:
    """A third of the listed names never start. One more of the spare names starts late."""
    *running, late = fleet.names[: len(fleet.names) * 2 // 3]
    await fleet.start(running)
    await fleet.wait(20)
    await fleet.start([late])
    await fleet.wait(5)


async def found_under_evicted_names(fleet: Fleet) -> None:
    """Two members evict all other names but one, and are cut off. A larger group is founded under the other names.

    At first the two reach only the member whose name they have not evicted. They give way, and the larger group stays.
    """
    old = fleet.names[:2]
    *evicted, spare = fleet.names[2:]
    network = fleet.world.loop.network
    fleet.has_load = False
    await fleet.start(old)
    for name in evicted:
        fleet.evict(name, at=old[0])
    await fleet.wait(NOTICED_S)
    fleet.cut_off(old)
    for link in _links(fleet, itertools.product(old, evicted)):
        network.cut(*link)
    await fleet.start([*evicted, spare])
    fleet.world.may_be_evicted.update(old)
    fleet.cut_off([])
    await fleet.wait(MEETING_S)
    network.mend_all()


async def quiet_topics(fleet: Fleet) -> None:
    """A few members subscribe to thousands of topics in which nothing is published."""

    async def measure(operation: str) -> None:
        await fleet.wait(CALM_S)
        with measuring(fleet.world, operation), counting_lines(fleet.world, operation):
            await _send_measured_messages(fleet)

    async def subscribe(group: Group) -> None:
        await asyncio.gather(*(group.topic(f"quiet-{number}").subscribe() for number in range(QUIET_TOPICS)))

    fleet.has_load = False
    await fleet.start(fleet.names)
    await measure("messages")
    for name in fleet.names[-ROOM_SIZE:]:
        active = fleet.member(name).active
        assert active is not None
        run, group, _ = active
        await run.do(subscribe(group))
    await measure("messages beside quiet topics")


async def sensors_behind_gateways(fleet: Fleet) -> None:
    """No sensor can reach the hub. The fleet must come to rest all the same, and then a gateway is replaced."""
    world = fleet.world
    gateways = [name for name in fleet.names if parent(name) == HUB]
    for link in _links(fleet, ((name, HUB) for name in fleet.names if parent(name) in gateways)):
        world.loop.network.cut(*link)
    await start_at_once(fleet)
    await fleet.judge()
    fleet.has_load = True
    await _replace(fleet, gateways[0])


async def sleeping_site(fleet: Fleet) -> None:
    """The root and then the hub are replaced while one site is switched off. Then that site is started.

    Both nodes above the site have lost their disks, which is more than f. So the site may be evicted, or get gaps.
    """
    await start_at_once(fleet)
    site = [name for name in fleet.names if fleet.names[2] in (name, parent(name))]
    await fleet.switch_off(site, for_good=False)
    await _replace(fleet, ROOT)
    await _replace(fleet, HUB)
    fleet.world.may_be_evicted.update(site)
    fleet.world.may_miss.update(site)
    await fleet.start(site, stays_muted=True)  # its eviction would lose what it sends
    await fleet.wait(30)


async def replace_a_far_site(fleet: Fleet) -> None:
    """A whole site is replaced at the end of a slow line, so that its sensors ask their gateway while that joins."""
    await start_at_once(fleet)
    gateway = fleet.names[2]
    site = [name for name in fleet.names if gateway in (name, parent(name))]
    await fleet.switch_off(site, for_good=True)
    await fleet.wait(NOTICED_S)
    fleet.world.loop.network.latency_s.update(dict.fromkeys(_links(fleet, [(HUB, gateway)]), SATELLITE_S))
    await fleet.start(site, over_s=3)


async def new_root_without_callers(fleet: Fleet) -> None:
    """The root is replaced while the rest is switched off, and so founds a second tree. It gives way when they call."""
    await start_at_once(fleet)
    await fleet.judge()
    await fleet.switch_off(fleet.names[1:], for_good=False)
    await _replace(fleet, ROOT)
    fleet.world.may_be_evicted.add(ROOT)
    await fleet.start(fleet.names[1:], within_s=MEETING_S)
    await fleet.wait(MEETING_S)


async def second_tree(fleet: Fleet) -> None:
    """The root is replaced behind a cut, and gets a new child. Nobody has a journal, so that smaller tree gives way."""
    await start_at_once(fleet)
    await fleet.judge()
    second = [ROOT, fleet.member(f"{ROOT}.new").name]
    fleet.cut_off(second)
    await _replace(fleet, ROOT)
    await fleet.start(second[1:])
    fleet.world.may_be_evicted.update(second)
    fleet.cut_off([])
    await fleet.wait(MEETING_S)


async def _replace(fleet: Fleet, name: str) -> None:
    await fleet.switch_off([name], for_good=True)
    await fleet.wait(NOTICED_S)
    await fleet.start([name])
    await fleet.wait(5)


async def a_year_of_members(fleet: Fleet) -> None:
    """A small group sees a year of members come, write and go. Then it grows, and its costs are measured.

    One member is really replaced once for each day. An overlay also gets the counts of a daily deploy of the whole
    fleet. These are written into its ledgers, since so many starts would take hours.
    """
    _prepare_costs(fleet)
    *seeds, daily = fleet.names[: SEEDS + 1]
    await fleet.start(seeds)
    for _ in range(DAYS_OF_A_YEAR):
        await fleet.start([daily])
        fleet.send(daily)
        await fleet.stop([daily])
    planted = min(DAYS_OF_A_YEAR * len(fleet.names), MOST_PAST_WRITERS) if fleet.system in OVERLAYS else 0
    for member in fleet.world.members.values():
        if planted and (active := member.active) is not None:
            plant_past_writers(active[1], planted)
    fleet.world.oracle.counts["past members"] = DAYS_OF_A_YEAR + planted
    await _measure_costs(fleet, fleet.names[SEEDS:])


# ---------------------------------------------------------------------- costs


async def costs(fleet: Fleet) -> None:
    """A join, a message and a replacement are measured in a fleet that is otherwise idle."""
    _prepare_costs(fleet)
    await _measure_costs(fleet, fleet.names)


def _prepare_costs(fleet: Fleet) -> None:
    fleet.has_load = False
    if fleet.system == "vcube-ps":
        # Its promise is that only subscribers work for a topic, so no topic has all members.
        fleet.world.topics = []
        fleet.world.deal_rooms(fleet.names, MEASURED_ROOMS)


async def _measure_costs(fleet: Fleet, unstarted: list[str]) -> None:
    *others, last = unstarted
    await fleet.start(others)
    await fleet.wait(SHUFFLING_S if fleet.system in OVERLAYS else CALM_S)
    with measuring(fleet.world, "a join"):
        await fleet.start([last])
        await fleet.wait(AFTERMATH_S)
    await fleet.wait(CALM_S)
    with measuring(fleet.world, "a message"):
        await _send_measured_messages(fleet)
    for unit in ("bytes", "calls"):
        fleet.world.oracle.counts[f"{unit} of a message"] //= MEASURED_MESSAGES
    await fleet.wait(CALM_S)
    with measuring(fleet.world, "a replacement"):
        await fleet.stop([last])
        await fleet.start([last])
        await fleet.wait(AFTERMATH_S)


async def _send_measured_messages(fleet: Fleet) -> None:
    for _ in range(MEASURED_MESSAGES):
        fleet.send()
        await asyncio.sleep(1 / MEASURED_MESSAGES)
    await asyncio.sleep(1.5)


DAYS: Final = {
    "start-at-once": Day(start_at_once, has_journals=True),
    "start-one-by-one": Day(start_one_by_one),
    # All nodes are children of the root, so each has a link to every other, as on TCB.
    "start-with-one-list": Day(start_with_one_list, systems=("locamu",), size=SMALLEST_SIZE, large_size=100),
    "deploy-with-journals": Day(deploy, has_journals=True),
    "deploy-without-journals": Day(deploy),
    "replace-a-third": Day(replace_a_third),
    "scale-out-and-in": Day(scale_out_and_in),
    "join-busy-consumers": Day(join_busy_consumers, size=SMALLEST_SIZE),
    "scale-to-zero": Day(scale_to_zero),
    "zone-with-journals": Day(cut_a_zone_off, has_journals=True),
    "zone-without-journals": Day(cut_a_zone_off),
    "restart-with-journals": Day(restart_with_journals, has_journals=True),
    "restart-without-journals": Day(restart_without_journals),
    "restart-all-with-journals": Day(restart_all, has_journals=True, size=SMALLEST_SIZE),
    "restart-all-with-one-journal": Day(
        restart_all_but_one_without_journals, systems=("tcb-dynamic", "locamu"), size=SMALLEST_SIZE
    ),
    "restart-all-without-journals": Day(restart_all, size=SMALLEST_SIZE),
    "restart-the-seeds": Day(restart_the_seeds, systems=("tcb-dynamic", *OVERLAYS), size=SMALLEST_SIZE),
    "restart-beside-a-journal": Day(restart_beside_a_journal, systems=("tcb-dynamic",), size=SMALLEST_SIZE),
    "lose-a-contact-unseen": Day(lose_a_contact_unseen, systems=("tcb-dynamic",), size=SMALLEST_SIZE),
    "lose-the-seeds": Day(lose_the_seeds, systems=OVERLAYS),
    "start-with-a-new-root": Day(start_with_a_new_root, has_journals=True, systems=("locamu",), size=SMALLEST_SIZE),
    "spare-names": Day(spare_names, systems=("vcube-ps",)),
    "found-under-evicted-names": Day(found_under_evicted_names, systems=("vcube-ps",), size=SMALLEST_SIZE),
    "quiet-topics": Day(quiet_topics, systems=("vcube-ps", "locamu")),
    "sensors-behind-gateways": Day(sensors_behind_gateways, has_journals=True, systems=("locamu",)),
    "sleeping-site": Day(sleeping_site, has_journals=True, systems=("locamu",)),
    "replace-a-far-site": Day(replace_a_far_site, systems=("locamu",), size=SMALLEST_SIZE),
    "new-root-without-callers": Day(
        new_root_without_callers, has_journals=True, systems=("locamu",), size=SMALLEST_SIZE
    ),
    "second-tree": Day(second_tree, systems=("locamu",), size=SMALLEST_SIZE),
    "a-year-of-members": Day(a_year_of_members, has_state=True),
    "costs": Day(costs, has_state=True),
}
