"""`draw` makes the plan of a run of buses from a seed. It uses few of the fields of `chaos.groups.plan.Plan`."""

import random
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from chaos.buses.proxies import STALL_S
from chaos.groups import plan as groups
from chaos.groups.plan import BRIEF_S, CUTS, FRESH_SEEDS, OVERLAYS, SYSTEMS, Fault, Plan
from harness.processes import ROOT

KEPT_PLANS: Final = ROOT / "tests/groups/bus_plans"
"""The folder of the plans that once showed a fault."""

FAULTS: Final = {
    **{kind: groups.FAULTS[kind] for kind in (*CUTS, "freeze", "loss", "burst")},
    "kill": "kill -9, and a start under the same name",
    "crash": groups.FAULTS["crash"],
    "deploy": groups.FAULTS["deploy"],
    "stop": "members are closed one after another, and stay down",
    "stop-together": "as stop, but all call `close` at the same moment",
    "rolling": "`count` deploys, each of which closes one member after another and starts it under a new name",
    "blue-green": "`count` deploys, each of which starts all members under new names, and then closes the former ones",
    "jobs": "`count` processes in turn join beside a member, publish, and close",
    "late": "a member's first start comes so much later",
    "brief": "a member's first process publishes `count` messages and closes, and the next starts so much later",
    "stuck": "a member's readers take nothing",
    "quiet": "some members publish nothing",
}
SURROUNDINGS: Final = {
    "proxy-restart": "a member's TCP proxy stalls and exits with bytes in it, and its port refuses until it restarts",
    "proxy-death": "as proxy-restart, but for longer, and the proxy's machine is unreachable",
    "wrong-clock": "the time of day of a member's machines jumps by `count` seconds, and back at half time",
}
"""The kinds that `_in_surroundings` adds to a plan of any family."""
LATER_FAULTS: Final = {
    "pause": "a member's machine stops with both its clocks; with a `count`, its time of day is corrected afterwards",
    "offset-clock": "the time of day of a member's machines is wrong by `count` seconds from now on",
    "slow-archive": "the member with a journal takes long for each message; with a `count`, it uses `redeliver`",
}
"""The kinds that only `LATER_FAMILIES` have."""
NEW_NAMES: Final = ("rolling", "blue-green", "jobs")
"""The kinds that start processes under new names. They need a `join` list."""
OF_THE_START: Final = ("late", "brief")
"""The kinds that begin with the run."""
_SILENCES: Final = ("partition", "partition", "blackhole", "one-way")

OUTAGE_S: Final = (20, 45, 62, 75, 75, 90, 130)
"""How long an outage lasts: below, at and above the grace period."""
BEYOND_ALL_BOUNDS_S: Final = 330
"""After so long, cubes and overlays keep nothing for an absent member."""
STEP_S: Final = (5, 8, 15, 30, 45)
"""The time between two changes of the sides."""

CLOCK_ERRORS_S: Final = (-86_400, -300, -5, 5, 300, 86_400)

SMALL_BYTES: Final = 2**19
SMALL_BOUNDS: Final[dict[str, float]] = {
    "runtime.limits.BUS_BACKLOG_BYTES": SMALL_BYTES,
    "runtime.limits.UNCONFIRMED_BYTES": SMALL_BYTES,
    "runtime.limits.RESEND_BYTES": SMALL_BYTES,
    "runtime.limits.RETAINED_BYTES": SMALL_BYTES,
    "protocols.locamu.locamu.KEPT_BYTES": SMALL_BYTES,
    "runtime.hosts.locamu.flow.OWN_BYTES": 2 * SMALL_BYTES,
    "protocols.tcb.state.backlog.PAGE_WEIGHT": SMALL_BYTES // 8,
}
"""A quarter of the plans have these bounds on what is kept for an absent member, and payloads that reach them."""


def draw(seed: int, kinds: tuple[str, ...] = ()) -> Plan:
    """Return the plan of a seed. Its system is that at `seed % 5`, and its family the next of `FAMILIES` in turn.

    Seeds below `FRESH_SEEDS` lack `LATER_FAMILIES`, so that those in the manual and in tests keep their plans.
    With `kinds`, it has only these faults, which overlap freely.
    """
    chance = random.Random(f"buses {seed}")
    turn, index = divmod(seed, len(SYSTEMS))
    turn %= len(FAMILIES) + len(LATER_FAMILIES) * (seed >= FRESH_SEEDS.start)
    if turn >= len(FAMILIES) and not kinds:
        return _in_order(LATER_FAMILIES[turn - len(FAMILIES)](seed, SYSTEMS[index], chance))
    family = _mixed if kinds else FAMILIES[turn]
    plan = _healthy(seed, SYSTEMS[index], chance, is_service=family is _deploys)
    faults = _mixed(plan, chance, kinds) if kinds else family(plan, chance)
    plan = replace(plan, faults=tuple(faults))
    return _in_order(plan if kinds else _in_surroundings(plan, random.Random(f"surroundings {seed}")))


def _in_order(plan: Plan) -> Plan:
    return replace(plan, faults=tuple(sorted(plan.faults, key=lambda fault: fault.at)))


def _in_surroundings(plan: Plan, chance: random.Random) -> Plan:
    """Perhaps give a plan a member behind NAT, a member with a journal, a failing proxy, and wrong clocks."""
    last = plan.names[-1]
    # Each member of a cube must be dialled. In a tree of `peers`, the last name is a leaf.
    if chance.random() < 0.2 and plan.system != "vcube-ps":
        plan = replace(plan, behind_nat=(last,), seeds=tuple(name for name in plan.seeds if name != last))
    archive = chance.choice(plan.names)
    is_renamed = any(fault.kind in (*NEW_NAMES, "loss", "brief") and archive in fault.names for fault in plan.faults)
    # With small bounds, the buses would stop for the archive, until its operator evicts it.
    if chance.random() < 0.25 and plan.system not in OVERLAYS and not (is_renamed or plan.limits):
        plan = replace(plan, journals=(archive,))
    added = []
    if chance.random() < 0.25:
        kind = chance.choice(("proxy-restart", "proxy-death"))
        seconds = STALL_S + chance.choice((0.3, 1.5, 3) if kind == "proxy-restart" else OUTAGE_S)
        added.append(Fault(kind, round(chance.uniform(8, 40), 2), seconds, (chance.choice(plan.names),)))
    if chance.random() < 0.1:
        for name in _some(chance, plan.names, len(plan.names)):
            at = chance.choice((0, round(chance.uniform(8, 60), 2)))
            added.append(
                Fault("wrong-clock", at, chance.choice((20, 120)), (name,), count=chance.choice(CLOCK_ERRORS_S))
            )
    return replace(plan, faults=(*plan.faults, *added))


def _healthy(seed: int, system: str, chance: random.Random, *, is_service: bool) -> Plan:
    """Return a plan without faults. Its members have one of the ways in that the manual offers for their system."""
    names = tuple(f"m{number}" for number in range(chance.choice((2, 3, 3, 4, 5, 5))))
    stack = "locamu(routed=true)" if system == "locamu" and chance.random() < 0.3 else system
    plan = Plan(
        seed,
        stack,
        names,
        limits=SMALL_BOUNDS if chance.random() < 0.25 else {},
        distance_s=chance.choice((0, 0, 0.02, 0.1)),
    )
    way = "service" if is_service else chance.choice(("peers", "all", "all", "seeds", "founder", "service"))
    if system == "vcube-ps" or way == "peers":
        return replace(plan, has_peers=True)
    if way == "founder":  # as in the quickstart
        return replace(plan, seeds=names[:1], lists={names[0]: ()})
    return replace(plan, seeds=names[: chance.randint(1, 2)] if way == "seeds" else names, one_name=way == "service")


def _some(chance: random.Random, names: tuple[str, ...], most: int) -> tuple[str, ...]:
    return tuple(chance.sample(names, chance.randint(1, max(most, 1))))


def _fault(plan: Plan, chance: random.Random, kind: str, at: float) -> Fault:
    """Return a fault that strikes some of the plan's members."""
    names = plan.names
    seconds = chance.choice(BRIEF_S)
    at = round(at, 2)
    if kind in ("deploy", "rolling", "blue-green"):
        return Fault(kind, at, seconds, tuple(chance.sample(names, len(names))), count=int(kind != "deploy"))
    if kind in (*CUTS, "stop", "stop-together", "quiet"):
        return Fault(kind, at, seconds, _some(chance, names, len(names) - (kind in CUTS)))
    # The only address of a list must not go for good.
    one = chance.choice(names[1:] if kind == "loss" else names)
    count = {"burst": chance.choice((9, 40, 250)), "jobs": chance.randint(1, 3), "brief": 10}.get(kind, 0)
    return Fault(
        kind, 0 if kind in OF_THE_START else at, 0 if kind in ("loss", "burst") else seconds, (one,), count=count
    )


def _offered(plan: Plan, kinds: tuple[str, ...]) -> list[str]:
    """Return those of `kinds` that the plan's way in allows."""
    impossible = NEW_NAMES if plan.has_peers else () if plan.one_name else ("rolling", "blue-green")
    return [kind for kind in kinds if kind not in impossible]


def _mixed(plan: Plan, chance: random.Random, kinds: tuple[str, ...] = tuple(FAULTS)) -> list[Fault]:
    """Return faults that overlap freely. Some plans have few kinds, which then meet each other more often."""
    offered = _offered(plan, kinds)
    offered = chance.sample(offered, min(len(offered), chance.choice((3, 6, len(FAULTS)))))
    drawn = chance.choices(offered, k=chance.randint(2, 7)) if offered else []
    return [_fault(plan, chance, kind, chance.uniform(8, 60)) for kind in drawn]


def _inside(plan: Plan, chance: random.Random, outage: Fault, kinds: tuple[str, ...], count: int) -> list[Fault]:
    """Return `count` faults that begin during `outage`."""
    drawn = chance.choices(_offered(plan, kinds), k=count)
    return [_fault(plan, chance, kind, outage.at + chance.random() * outage.seconds) for kind in drawn]


def _overlapping(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return cuts that begin at different times, and that one repair ends."""
    seconds = chance.choice((*OUTAGE_S, BEYOND_ALL_BOUNDS_S))
    first = Fault(chance.choice(_SILENCES), 12, seconds, _some(chance, plan.names, len(plan.names) // 2))
    cuts = [replace(first, healing_s=chance.choice((0, 0, 0, 12)))]
    for _ in range(chance.randint(0, 2)):
        later_s = round(chance.random() * seconds, 2)
        cuts.append(
            Fault(chance.choice(_SILENCES), first.at + later_s, seconds - later_s, (chance.choice(plan.names),))
        )
    return cuts + _inside(
        plan, chance, first, ("burst", "burst", "kill", "deploy", "jobs"), chance.choice((0, 0, 1, 2))
    )


def _shifting(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return a partition during which members change sides, one at a time and in the order in which they went."""
    order = chance.sample(plan.names, chance.randint(1, len(plan.names) - 1))
    side: list[str] = []
    faults: list[Fault] = []
    at = 12.0
    most_at_the_end = chance.choice((1, len(order)))
    while order or len(side) > most_at_the_end:
        if order and (len(side) < 2 or chance.random() < 0.4):
            side.append(order.pop())
        else:
            del side[0]
        faults.append(Fault("partition", at, chance.choice(STEP_S), tuple(side)))
        at += faults[-1].seconds
    return faults


def _closing_in_a_cut(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return a cut during which one side ends, or a part of it."""
    side = _some(chance, plan.names, len(plan.names) - 1)
    cut = Fault(chance.choice(_SILENCES), 12, chance.choice(OUTAGE_S), side)
    at = round(cut.at + chance.choice((0.01, 0.3, 0.6, 0.9)) * cut.seconds, 2)
    kind = chance.choice(("stop", "stop", "stop-together", "deploy", "kill"))
    struck = side if chance.random() < 0.7 else _some(chance, side, len(side))
    return [cut, Fault(kind, at, chance.choice((0.5, 7, cut.seconds)), struck)]


def _deploys(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return a series of deploys on a healthy network. Only a cube keeps its names."""
    if plan.has_peers:
        return [_fault(plan, chance, "deploy", 12 + 40 * turn) for turn in range(chance.randint(1, 3))]
    count = chance.randint(1, 6)
    return [
        Fault(chance.choice(("rolling", "blue-green")), 12, count * chance.choice((5, 25)), plan.names, count=count)
    ]


def _starts(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return a start in any order, perhaps before the network is up, and with a member that does not stay."""
    order = chance.sample(plan.names, len(plan.names))
    faults = [Fault("late", 0, chance.choice((0.3, 2, 4, 4, 8, 20)), (name,)) for name in order[1:]]
    if chance.random() < 0.5:
        faults.append(_fault(replace(plan, names=(order[0],)), chance, "brief", 0))
    if chance.random() < 0.3:
        faults.append(replace(_fault(plan, chance, chance.choice(_SILENCES), 0), seconds=chance.choice((3, 15, 40))))
    return faults


def _restarts(plan: Plan, chance: random.Random) -> list[Fault]:
    """Return restarts and jobs on a healthy network, one at a time."""
    faults: list[Fault] = []
    for kind in chance.choices(_offered(plan, ("stop", "stop", "kill", "crash", "jobs")), k=chance.randint(2, 4)):
        at = max((each.at + each.seconds for each in faults), default=0) + chance.uniform(15, 30)
        fault = _fault(plan, chance, kind, at)
        faults.append(replace(fault, names=fault.names[:1], seconds=chance.choice((0.5, 1, 3, 8))))
    return faults


FAMILIES: Final[tuple[Callable[[Plan, random.Random], list[Fault]], ...]] = (
    _mixed,
    _overlapping,
    _shifting,
    _closing_in_a_cut,
    _deploys,
    _starts,
    _restarts,
)


def _with_distant_members(seed: int, system: str, chance: random.Random) -> Plan:
    """Return a plan without faults. Most trees are deep, so that some of their members exchange no hello."""
    plan = _healthy(seed, system, chance, is_service=False)
    if system != "locamu" or chance.random() < 0.2:
        return plan
    lists = {"m0": (), "m1": ("m0",), "m2": ("m1",), "m3": ("m2",), "m4": (chance.choice(("m1", "m2", "m2")),)}
    return Plan(seed, plan.stack, tuple(lists), seeds=("m0",), lists=lists, distance_s=plan.distance_s)


def _restart_beside(plan: Plan, chance: random.Random, publisher: str, at: float) -> list[Fault]:
    """Return the restart of another member, around which `publisher` publishes."""
    candidates = plan.names[-2:] if len(plan.lists) > 1 else plan.names  # the leaves of a deep tree
    restart = _fault(plan, chance, chance.choice(("stop", "kill")), at)
    restart = replace(restart, names=(chance.choice([each for each in candidates if each != publisher]),), seconds=1)
    return [
        restart,
        *(Fault("burst", restart.at + later, 0, (publisher,), count=3) for later in (-0.5, 1, 1.5, 2.5, 6)),
    ]


def _paused_machines(seed: int, system: str, chance: random.Random) -> Plan:
    """Return a plan in which a machine is paused, and another member restarts during the pause or after it."""
    plan = _with_distant_members(seed, system, chance)
    name = chance.choice(plan.names[-2:])
    pause = Fault("pause", 20, chance.choice((2, 3, 3, 20, 45, 75)), (name,), count=chance.choice((0, 0, 1)))
    faults = [pause, *_restart_beside(plan, chance, name, pause.at + pause.seconds + chance.choice((-2, 5, 30, 70)))]
    if chance.random() < 0.7:  # no message then corrects the timestamps of the paused machine
        faults.append(Fault("quiet", pause.at, pause.seconds + 90, tuple(each for each in plan.names if each != name)))
    return replace(plan, faults=tuple(faults))


def _sensor_below_nodes(seed: int, chance: random.Random) -> Plan:
    """Return a tree in which a bus with a wrong clock has no bus as a neighbour, and at first reads nothing."""
    lists = {"m0": (), "m1": ("m0",), "m2": ("m1",), "m3": ("m2",), "m4": ("m0",)}
    faults = (
        Fault("offset-clock", 0, 0, ("m3",), count=chance.choice((-86_400, -600, -30, 600))),
        Fault("quiet", 0, 60, ("m0", "m4")),
        Fault("stop", 30, 1, ("m4",)),
        *(Fault("burst", at, 0, ("m3",), count=3) for at in (20, 29.5, 31, 35)),
    )
    return Plan(seed, "locamu", tuple(lists), faults, journals=("m1", "m2"), seeds=("m0",), lists=lists)


def _restart_on_the_other_side(plan: Plan, chance: random.Random, at: float) -> list[Fault]:
    """Return faults in which a subscriber handles messages, and restarts beside a member that lacks them."""
    publisher, subscriber, absent = chance.sample(plan.names, 3)
    later = at + chance.choice((4, 13))
    return [
        Fault("partition", at, later - at, (absent,)),
        Fault("burst", at + 2, 0, (publisher,), count=3),
        Fault("kill", later, 1, (subscriber,)),
        Fault("partition", later, chance.choice((5, 30)), (subscriber, absent)),
    ]


def _wrong_clocks(seed: int, system: str, chance: random.Random) -> Plan:
    """Return a plan whose clocks are wrong from the start. Restarts follow, perhaps after a cut or a correction."""
    if system == "locamu" and chance.random() < 0.5:
        return _sensor_below_nodes(seed, chance)
    plan = _with_distant_members(seed, system, chance)
    errors_s = (*CLOCK_ERRORS_S, -600, 365 * 86_400)
    faults = [
        Fault("offset-clock", 0, 0, (name,), count=chance.choice(errors_s))
        for name in _some(chance, plan.names, len(plan.names) - 1)
    ]
    wrong = faults[0]
    at = 20.0
    if chance.random() < 0.4:
        faults.append(replace(wrong, at=15, count=-wrong.count))
    if len(plan.names) > 2 and len(plan.lists) < 2 and chance.random() < 0.5:
        faults += _restart_on_the_other_side(plan, chance, at)
        at += 70
    elif chance.random() < 0.5 and len(plan.lists) < 2:
        faults.append(Fault("partition", at, chance.choice(OUTAGE_S), wrong.names))
        at += faults[-1].seconds * chance.choice((0.5, 1.5))
    if chance.random() < 0.4 and len(plan.lists) < 2:
        faults.append(_fault(plan, chance, "deploy", at))
        at += 40
    for turn in range(chance.randint(1, 3)):
        faults += _restart_beside(plan, chance, chance.choice(plan.names), at + 25 * turn)
    return replace(plan, faults=tuple(faults))


def _unrelated_evictions(seed: int, system: str, chance: random.Random) -> Plan:
    """Return a plan in which two members return from long outages, while a third publishes during a short one."""
    names = tuple(f"m{number}" for number in range(7))
    plan = Plan(seed, system, names, distance_s=chance.choice((0, 0.02)))
    plan = replace(plan, has_peers=True) if system == "vcube-ps" else replace(plan, seeds=names[:1], lists={"m0": ()})
    *evicted, short = chance.sample(names[1:], 3)
    long_s = 110 if system in ("tcb-dynamic", "locamu") else BEYOND_ALL_BOUNDS_S
    back_at = 12 + long_s
    faults = [Fault("partition", back_at - 15, chance.choice((35, 45)), (short,))]
    faults.append(Fault("burst", back_at - 12, 0, (short,), count=30))
    for name in evicted:
        faults.append(Fault("partition", 12, long_s + chance.choice((0, 3)), (name,)))
        faults += (Fault("burst", back_at + later, 0, (name,), count=2) for later in (-5, 15))
    return replace(plan, faults=tuple(faults))


def _journaled_consumer(seed: int, system: str, chance: random.Random) -> Plan:
    """Return a plan in which a slow member with a journal ends amid bursts. Other systems stand in for overlays."""
    system = chance.choice(("tcb-dynamic", "vcube-ps", "locamu")) if system in OVERLAYS else system
    plan = replace(_healthy(seed, system, chance, is_service=False), limits={})
    *buses, archive = plan.names
    faults = [Fault("slow-archive", 20, 100, (archive,), count=chance.randint(0, 1))]
    for at in range(25, 25 + 30 * chance.randint(1, 3), 30):
        count = chance.choice((9, 40, 150))
        faults.append(Fault("burst", at, 0, (chance.choice(buses),), count=count))
        ends_at = round(at + chance.uniform(0.1, 1) * count / 20, 2)
        faults.append(Fault(chance.choice(("kill", "kill", "stop")), ends_at, chance.choice((0.5, 3)), (archive,)))
    return replace(plan, journals=(archive,), faults=tuple(faults))


LATER_FAMILIES: Final[tuple[Callable[[int, str, random.Random], Plan], ...]] = (
    _paused_machines,
    _wrong_clocks,
    _unrelated_evictions,
    _journaled_consumer,
)
