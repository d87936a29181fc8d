"""The world of `chaos.groups`, with the names and addresses of a fleet, and without excuses."""

from __future__ import annotations

import random
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, override

from causalcast import Delivered
from chaos.groups.evictions import EvictionReasons
from chaos.groups.gaps import GapReasons
from chaos.groups.members import PORT, Member, Run, World
from chaos.groups.oracle import Life, Oracle
from chaos.groups.plan import Plan, parent

if TYPE_CHECKING:
    from causalcast import Event, Group
    from causalcast.virtual.loop import VirtualLoop

SEEDS: Final = 3
"""On TCB and the overlays, the first so many members are everybody's `join` list."""
ROOT: Final = "hq"
HUB: Final = "hq.hub"
SITE_SIZE: Final = 6
"""A site of a tree is a gateway below the hub, and its five sensors."""
ROOM_SIZE: Final = 4
"""How many members subscribe to a small topic."""


def names_of(system: str, size: int) -> list[str]:
    """Return the names of a fleet. They begin with those of each smaller fleet, and parents precede their children."""
    if system != "locamu":
        return [f"m{number:03}" for number in range(size)]
    places = (divmod(number, SITE_SIZE) for number in range(size - 2))
    return [ROOT, HUB, *(f"{HUB}.g{site}.s{sensor}" if sensor else f"{HUB}.g{site}" for site, sensor in places)]


class FleetWorld(World):
    """A world whose members are added as the day goes on."""

    def __init__(self, plan: Plan, loop: VirtualLoop, oracle: Oracle, folder: Path) -> None:
        super().__init__(plan, loop, oracle, folder)
        self.topics = self.topics[:1]
        self.rooms: dict[str, list[str]] = {}
        """By member, the small topics to which it subscribes beside the common `topics`."""
        self.listed: list[str] = []
        """The names in the settings of VCube-PS."""
        self.seeds = [] if plan.system == "locamu" else names_of(plan.system, SEEDS)
        """Everybody's `join` list. Without one, each node of a tree lists its parent."""
        self.may_be_evicted: set[str] = set()
        """The names that the day allows one eviction each."""
        self.may_miss: set[str] = set()
        """The names that the day allows gaps."""
        self.consumer = ""
        """The member that stores each message under its id, as the manual's exactly-once consumer does."""
        self.table: dict[str, bytes] = {}
        """The consumer's payloads by their ids. They outlive its processes, and the group."""
        self.evictions = _NoReasons(self)
        oracle.gaps = _NoGaps(self)

    def deal_rooms(self, names: list[str], count: int) -> None:
        """Give each of `names` so many topics, each shared with a few others that the seed draws."""
        chance = random.Random(f"rooms {self.plan.seed}")
        for turn in range(count):
            for place, name in enumerate(chance.sample(names, len(names))):
                self.rooms.setdefault(name, []).append(f"room-{turn}-{place // ROOM_SIZE}")

    @override
    def options(self, member: Member, *, is_replaced: bool) -> dict[str, Any]:
        name = member.name
        system = self.plan.system
        options = {"listen": f"{member.hosts[0]}:{PORT}", "stack": self.plan.stack, "compression": "never"}
        if system == "vcube-ps":
            return options | {"peers": {peer: f"{peer}:{PORT}" for peer in self.listed if peer != name}}
        if self.seeds:
            contacts = self.seeds
        elif name != ROOT:
            contacts = [parent(name)]
        else:
            contacts = []
        return options | {"join": [f"{contact}:{PORT}" for contact in contacts]}


class FleetMember(Member):
    """A member that subscribes to its small topics, and whose eviction is a failure unless the day allows it."""

    _world: FleetWorld

    @override
    def _enter(self, run: Run, group: Group) -> Life:
        life = super()._enter(run, group)
        for topic in self._world.rooms.get(self.name, ()):
            if topic not in life.asked:
                self.subscribe(topic)
        return life

    @override
    def took(self, run: Run, life: Life, event: Event) -> None:
        super().took(run, life, event)
        world = self._world
        if self.name == world.consumer and isinstance(event, Delivered):
            message = event.message
            world.oracle.counts["stored messages"] += 1
            if world.table.setdefault(message.id, message.payload) != message.payload:
                world.oracle.fail("table", f"{life.identity} discards a new message, since its table has {message.id}")

    @override
    def _evicted(self, why: str) -> None:
        world = self._world
        world.oracle.counts["evictions"] += 1
        if self.name not in world.may_be_evicted:
            world.oracle.fail("evicted", f"{self.name} was healthy: {why}")
        world.may_be_evicted.discard(self.name)
        self._end_life()


class _NoReasons(EvictionReasons):
    @override
    def look(self) -> None:
        """Skip the search for excuses, which is cubic in the members. `FleetMember` asks for none."""


class _NoGaps(GapReasons):
    def __init__(self, world: FleetWorld) -> None:
        super().__init__(world.plan, world.oracle, world.loop.time)
        self._world = world

    @override
    def judge(self, life: Life, missed: int) -> None:
        if missed and life.name not in self._world.may_miss:
            self._oracle.fail("gap", f"{life.identity} has missed {self._oracle.describe(missed)}")
