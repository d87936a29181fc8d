"""A plan is all that a run needs to repeat: the store's shape, its clients and its faults. A seed draws one.

Each plan uses only some of the features and of the kinds of fault. Such *swarm testing* reaches states that a mix of
everything hardly ever does (Groce et al., ISSTA 2012).
"""

import random
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

NAMES: Final = "paris", "london", "tokyo", "lima", "oslo", "cairo", "delhi", "quito", "perth"
NINE_SITES_SHARE: Final = 0.04
"""Such a run costs as much as five others."""
FAULT_SECONDS: Final = 30.0
"""The time in which clients work and faults begin."""
STEPS: Final = 1200
"""Of all clients together. A step has one to four requests."""

ORDINARY: Final = "o"
VOTED: Final = "h"
"""The keys of a home with several sites."""
SINGLE: Final = "s"
"""The keys of a home with one site."""
PLACED: Final = "p"
STRICT: Final = "x"
CHANGING: Final = "m"
"""Keys that an operator moves between a home, a place and neither, or in and out of an exact store's home."""
EVERY_KEY: Final = "**"

FEATURES: Final = {
    "homes": 0.6,
    "places": 0.6,
    "strict place": 0.3,
    "maxmemory": 0.2,
    "large keys": 0.4,
    "streams": 0.5,
    "scripts": 0.5,
    "expiry": 0.5,
    "backups": 0.3,
    "small backlog": 0.15,
    "backlog evicts": 0.07,
    "skewed clocks": 0.4,
    "library": 0.25,
    "exact": 0.6,
}
"""Each with the share of the plans that use it. That of `exact` is of the plans with homes and without places."""
SMALL_BOUNDS: Final = frozenset({"small backlog", "backlog evicts", "maxmemory"})
"""The features with which an outage can fill a backlog. `backlog-memory` follows `maxmemory`."""
_PLACES: Final = "places", "strict place"

MILD_FAULTS: Final = (
    *("kill", "terminate", "stop", "power loss", "blackout", "crash in a sync"),
    *("cut", "isolate", "slow link", "deaf client"),
    *("full disk", "failed sync", "slow disk", "hung disk", "clock jump"),
    *("change home", "hand over", "change place", "change rule", "backup", "free pattern", "stalled change"),
)
GRAVE_FAULTS: Final = "restore disk", "restore all", "lose disk", "replace disks", "evict", "resync", "leave"
"""These cost a site its identity."""
_KEEPING_DISKS: Final = "evict", "resync", "leave"
"""The grave faults of a plan with the library's replicas, whose conflicts no operator settles."""
NEEDS: Final = {
    "change home": "homes",
    "hand over": "homes",
    "change place": "places",
    "change rule": "places",
    "backup": "backups",
    "free pattern": "exact",
    "stalled change": "homes",
}
ALL_DRILLS: Final = "all"
DRILLED_SHARE: Final = 0.2
"""So many plans end with the drills, which then meet what the faults have left. They double the cost of a run."""
OUTAGES: Final = "kill", "stop", "isolate", "one link", "one link", "full disk", "hung disk"

LIMITS: Final[dict[str, tuple[float, ...]]] = {
    "runtime.limits.JOURNAL_INPUTS": (40, 300),
    "runtime.limits.IDLE_UNSAVED_ROWS": (16,),
    "runtime.limits.RESEND_FRAMES": (64,),
    "runtime.limits.RESEND_BYTES": (128 * 1024,),
    "protocols.tcb.state.backlog.MARKS": (4,),
    "protocols.tcb.state.backlog.CACHED_PAGES": (2,),
    "protocols.tcb.delivery.repair.SUPPLY_WEIGHT": (8 * 1024,),
    "runtime.limits.COLLECTED_MEMBERS": (3,),
    "runtime.limits.QUEUED_EVENTS": (64,),
    "runtime.limits.PENDING_MESSAGES": (64,),
    "runtime.limits.WRITE_CHUNK": (2048,),
    "runtime.limits.STATE_CHUNK_ROWS": (8,),
    "runtime.limits.STATE_WINDOW_BYTES": (4096,),
    "runtime.limits.STATE_SAVE_BYTES": (4096,),
    "runtime.journal.writer.BEHIND_BYTES": (256 * 1024,),
    "store.server.replication.settling.KEYS_PER_TURN": (5,),
    "store.server.clients.connection.MAX_UNREAD_BYTES": (256 * 1024,),
    "store.server.recovery.lost_writes.LINES_AT_ONCE": (5,),
    "store.server.recovery.backups.MAX_ROUNDS": (0, 2),
    "store.data.exchange.snapshot.LARGE_ELEMENTS": (50,),
    "store.data.memory.disposal.STEP_ELEMENTS": (10,),
    "store.data.replication.trail.TRAIL_BYTES": (2048,),
    "store.engine.places.moving.CHUNK_ROWS": (4,),
    "store.engine.places.moving.MAX_ROUNDS": (1,),
    "store.engine.remote.requests.MAX_REQUEST_COMMANDS": (2,),
}
"""Small values that make rare paths common. A plan has some of them."""
FETCHING_MS: Final = 1500
"""The pause of a site that fetches writes: a second for the repair's timer, and some time to probe its links."""
REMEMBERED_KEYS: Final = 400
"""More than the clients write between a WATCH and its EXEC, which would fail otherwise."""
FIXED_LIMITS: Final[dict[str, float]] = {
    "runtime.limits.TAIL_BYTES": 16 * 1024,
    "runtime.journal.writer.KEPT_BYTES": 64 * 1024,
    "runtime.hosts.state.UNSAVED_ROWS": 100,
    "protocols.tcb.state.backlog.PAGE_WEIGHT": 32 * 1024,
    "protocols.tcb.wire.spans.SPAN_LEAST": 1,
    "store.engine.keys.large_moves.MAX_SENT_AT_ONCE": 20,
    "store.commands.ranges.MAX_NAMED_ELEMENTS": 2,
    "store.commands.types.lists.MAX_POSITIONED_ELEMENTS": 100,
    "store.data.keys.large.MAX_REMOVED_AT_ONCE": 8,
    "store.engine.homes.versions.REMEMBERED_KEYS": REMEMBERED_KEYS,
}
"""Every run has these. A simulated sync reads the whole file, and no run could afford real pages, bursts and large
keys.
"""
SLOW_BACKUPS: Final = {
    "store.server.recovery.backups.MOST_TURN_S": 2e-4,
    "store.server.recovery.backups.LEAST_TURN_S": 0.03,
}
"""Short turns and long pauses, so that clients write while a backup of a few keys is made."""
_BEFORE_BACKLOG: Final = "runtime.limits.RESEND_BYTES", "protocols.tcb.state.backlog.MARKS"
"""Only what is beyond these limits goes to the backlog."""


class Fault(Struct, frozen=True):
    """One fault, or one act of the operator."""

    kind: str
    at: float
    """Seconds after the store has first become ready."""
    seconds: float
    role: str
    """Whom the fault strikes, see `Operator.site_in`."""
    seed: int
    """For the fault's other choices, so that they stay when another fault is taken out."""


class Client(Struct, frozen=True):
    """One client, with the site at which it begins."""

    site: str
    prefixes: str
    """The first letters of its keys."""
    steps: int
    seed: int


class Plan(Struct, frozen=True):
    """All inputs of a run."""

    seed: int
    sites: tuple[str, ...]
    durability: str
    features: tuple[str, ...]
    latency_s: float
    """The most that a link adds to its delays."""
    limits: dict[str, float]
    clients: tuple[Client, ...]
    faults: tuple[Fault, ...]
    outage: Fault | None
    """The fault that lasts while progress is judged."""
    drills: str = ""
    """`ALL_DRILLS` to run them after the faults. A plan with the name of one drill runs nothing but that drill."""

    @property
    def homes(self) -> dict[str, tuple[str, ...]]:
        """The sites of each home at the start, by the first letter of its keys."""
        if "homes" not in self.features:
            return {}
        voters = self.sites[: 5 if len(self.sites) >= 5 and self.seed % 2 else 3]
        return {VOTED: voters, SINGLE: self.sites[-1:]}

    @property
    def places(self) -> dict[str, tuple[str, ...]]:
        """The holders of each place at the start, by the first letter of its keys."""
        places = {PLACED: self.sites[:2]} if "places" in self.features else {}
        return places | ({STRICT: self.sites[-2:]} if "strict place" in self.features else {})

    @property
    def prefixes(self) -> str:
        """The first letters of all keys."""
        has_changing_keys = "places" in self.features or "homes" in self.features
        return "".join((ORDINARY, *self.homes, *self.places, CHANGING * has_changing_keys))

    @property
    def locks_expire(self) -> bool:
        """Whether locks have a TTL. The policies for `maxmemory` may evict such a lock, and no other."""
        return "maxmemory" not in self.features

    @property
    def fetching_ms(self) -> int:
        """By how much a write may be late without any fault, because a burst has overflowed a link.

        The sender then stops sending, and the receiver fetches the rest. If a fetched write overtakes its cause, the
        receiver pauses before it asks again. The clients' bursts overflow only the small links of `LIMITS`.
        """
        has_small_links = any(name.startswith("runtime.limits.RESEND_") for name in self.limits)
        return FETCHING_MS if has_small_links else 0

    def pattern(self, prefix: str) -> str:
        """Return the pattern by which the keys with this first letter have their home or place."""
        return EVERY_KEY if prefix == VOTED and "exact" in self.features else f"{prefix}:*"

    def options(self) -> list[str]:
        """Return the options of `causalcast store` that all sites share."""
        options = ["--durability", self.durability]
        for prefix, sites in self.homes.items():
            if self.pattern(prefix) == EVERY_KEY:
                options += ["--exact", ",".join(sites), "--free", f"{ORDINARY}:*"]
            else:
                options += ["--home", f"{prefix}:*={','.join(sites)}"]
        for prefix, sites in self.places.items():
            options += ["--strict-place" if prefix == STRICT else "--place", f"{prefix}:*={','.join(sites)}"]
        if "strict place" in self.features:
            options += ["--compression", "never"]  # so that the checker can search the traffic
        if "maxmemory" in self.features:
            policy = ("volatile-lru", "volatile-lfu", "volatile-ttl", "noeviction")[self.seed % 4]
            options += ["--maxmemory", "150kb", "--maxmemory-policy", policy]
        if {"small backlog", "backlog evicts"} & set(self.features):
            options += ["--backlog", "1mb"]
            if self.seed % 2:
                options += ["--set", "backlog-memory=60kb"]
        if "backlog evicts" in self.features:
            options += ["--backlog-policy", "evict"]
        if "scripts" in self.features:
            options += ["--set", "script-time-limit=30"]
        if "expiry" in self.features:
            options += ["--set", "notify-keyspace-events=Ex"]
        return options


def draw(
    seed: int, features: tuple[str, ...] = (), kinds: tuple[str, ...] = (), *, other_features: bool = True
) -> Plan:
    """Draw the plan of a seed. It has `features` in any case; `kinds` takes the place of its kinds of fault."""
    chance = random.Random(f"plan {seed}")
    sites = NAMES[: chance.choice((3, 3, 3, 3, 4, 4, 5))]
    if random.Random(f"nine sites {seed}").random() < NINE_SITES_SHARE:
        sites = NAMES
    used = _draw_features(chance, seed, features, other_features=other_features)
    if set(kinds).intersection(GRAVE_FAULTS).difference(_KEEPING_DISKS):
        used = tuple(each for each in used if each != "library")
    limits = {name: chance.choice(values) for name, values in LIMITS.items() if chance.random() < 0.3}
    if {"small backlog", "backlog evicts"} & set(used):
        limits |= {name: LIMITS[name][0] for name in _BEFORE_BACKLOG}
    if "backups" in used and seed % 3:
        limits |= SLOW_BACKUPS
    plan = Plan(
        seed=seed,
        sites=sites,
        durability=chance.choice(("every-message", "every-message", "interval")),
        features=used,
        latency_s=chance.choice((0, 0.005, 0.04)),
        limits=limits,
        clients=(),
        faults=(),
        outage=None,
    )
    roles = _roles(plan)
    outage = Fault(chance.choice(OUTAGES), chance.uniform(0.6, 0.9) * FAULT_SECONDS, 0, chance.choice(roles), seed)
    return replace(
        plan,
        clients=_draw_clients(plan, chance),
        faults=_draw_faults(plan, chance, kinds),
        outage=outage if chance.random() < 0.6 else None,
        drills=ALL_DRILLS if chance.random() < DRILLED_SHARE and sites != NAMES else "",
    )


def _draw_features(
    chance: random.Random, seed: int, wanted: tuple[str, ...], *, other_features: bool
) -> tuple[str, ...]:
    shares = {name: share * other_features for name, share in FEATURES.items()}
    exact_share = shares.pop("exact")
    used = [name for name, share in shares.items() if chance.random() < share or name in wanted]
    # A chance of its own leaves the plans without this feature as they are.
    may_be_exact = "homes" in used and set(used).isdisjoint(_PLACES)
    if "exact" in wanted or (may_be_exact and random.Random(f"exact {seed}").random() < exact_share):
        used = [name for name in dict.fromkeys(("homes", *used, "exact")) if name not in _PLACES]
    return tuple(used)


def _roles(plan: Plan) -> list[str]:
    roles = ["any"]
    if plan.homes:
        roles += ["acting home", "acting home", "single home"]
    if plan.places:
        roles += ["holder", "holder", "last holder"]
    return roles


def _draw_clients(plan: Plan, chance: random.Random) -> tuple[Client, ...]:
    # One client of each site keeps to ordinary keys, so that it goes on while the other waits for a home or a place.
    wanted = [(site, prefixes) for site in plan.sites for prefixes in (ORDINARY, plan.prefixes)]
    wanted += [(site, VOTED) for site in plan.sites if plan.homes]
    wanted += [(site, PLACED + ORDINARY) for site in plan.sites if PLACED in plan.places]
    return tuple(Client(site, prefixes, STEPS // len(wanted), chance.getrandbits(32)) for site, prefixes in wanted)


def _draw_faults(plan: Plan, chance: random.Random, kinds: tuple[str, ...]) -> tuple[Fault, ...]:
    possible = [kind for kind in MILD_FAULTS if kind not in NEEDS or NEEDS[kind] in plan.features]
    mild = chance.sample(possible, chance.randint(2, 7)) + ["backup"] * ("backups" in plan.features)
    grave = chance.choices(
        _KEEPING_DISKS if "library" in plan.features else GRAVE_FAULTS, k=chance.choice((0, 0, 0, 1, 1, 1, 2, 3))
    )
    chosen = grave + chance.choices(mild, k=chance.choice((3, 6, 12, 12)) - len(grave))
    if kinds:
        chosen = [*kinds, *chance.choices(kinds, k=chance.randint(3, 7) * set(kinds).isdisjoint(GRAVE_FAULTS))]
    faults = [
        Fault(
            kind=kind,
            at=round(chance.uniform(0.5, FAULT_SECONDS - 6), 2),
            seconds=round(chance.choice((0.1, 0.5, 1.5, 3, 3, 6, 12)) * chance.uniform(0.7, 1.3), 2),
            role=chance.choice(_roles(plan)),
            seed=chance.getrandbits(32),
        )
        for kind in chosen
    ]
    return tuple(sorted(faults, key=lambda fault: fault.at))
