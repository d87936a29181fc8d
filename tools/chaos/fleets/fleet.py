"""What an operator does with a fleet, and the strict check of its outcome.

* Every start succeeds at its first attempt, and has its subscriptions within `START_S`.
* Nobody is evicted, and nobody gets a gap.
* Every message reaches all that had subscribed when it was sent, and that still run.
* Within `REST_S` of the day's end, all are one group, no status reports trouble, and every backlog is empty.

The oracle checks order, duplicates and tags meanwhile. A day that must cost more says so in its own code.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Final

from causalcast.virtual.network import Wire
from chaos.fleets.world import SITE_SIZE, FleetMember, FleetWorld, names_of
from chaos.groups import checks, tags
from chaos.groups.members import Member
from chaos.groups.run import comes_true
from chaos.groups.workload import Workload

START_S: Final = 10.0
REST_S: Final = 60.0
LOOK_S: Final = 0.1
"""How often a start is looked at."""
LOAD_PAUSE_S: Final = 0.5
"""The mean time between two messages of the fleet."""
WAITING_MESSAGES: Final = 12
"""However long the operator waits, the fleet sends about so many messages meanwhile, which bounds the run's cost."""
DRAIN_S: Final = 2.0
"""A member stops sending so long before it loses its state, since no system promises a message that never got out."""
DOWN_S: Final = (0.3, 2.0)
"""The shortest and the longest time between the end of a process and the start of the next, in a restart."""
PROBES: Final = 24
"""So many members send once more at the end, to show that all are one group."""
BACKLOGS: Final = ("untaken", "pending", "unstable", "backlog_bytes", "resend_bytes")
"""The fields of a status that must become 0. A tree has its backlog in the table `kept`."""


class DayFailedError(Exception):
    """The oracle has recorded a failure, and the rest of the day would only repeat it."""


class Fleet:
    """The members of one day, under a light load from random senders."""

    def __init__(self, world: FleetWorld, size: int, *, has_journals: bool) -> None:
        self.world = world
        self.system = world.plan.system
        self.names = names_of(self.system, size)
        self.muted: set[str] = set()
        """The members that send nothing until their next start."""
        self.has_load = True
        self.with_journals = self.names if has_journals else []
        world.listed = self.names
        self._spare = set(self.names)
        """The names that have never started."""
        self._chance = random.Random(f"fleet {world.plan.seed}")
        self._workload = Workload(world)
        self._pause_s = LOAD_PAUSE_S
        self._tasks = [asyncio.create_task(self._keep_sending())]

    @property
    def zone(self) -> list[str]:
        """A third of the fleet: every third member, one seed among them, or every third site of a tree."""
        if self.system == "locamu":
            return [name for at, name in enumerate(self.names[2:]) if at // SITE_SIZE % 3 == 0]
        return self.names[2::3]

    def end(self) -> None:
        """Kill all members, and end the load."""
        for task in self._tasks:
            task.cancel()
        for member in self.world.members.values():
            member.kill()

    # ------------------------------------------------------------------ the operator

    async def start(
        self, names: Sequence[str], *, over_s: float = 0, within_s: float = START_S, stays_muted: bool = False
    ) -> None:
        """Start members, evenly spread over `over_s`, and wait until each is in. Each has `within_s` for that."""
        members = [self.member(name) for name in names]
        self.world.publish_names()
        self.muted.difference_update(() if stays_muted else names)
        self._spare.difference_update(names)
        await asyncio.gather(
            *(self._start(each, at * over_s / len(names), within_s) for at, each in enumerate(members))
        )
        self._end_if_failed()

    async def stop(self, names: Sequence[str]) -> None:
        """Close members at the same time, as SIGTERM does."""
        await asyncio.gather(*(member.close() for member in self._hold_down(names, "stops")))

    async def restart(self, names: Sequence[str], *, over_s: float, is_killed: bool) -> None:
        """End each member at a random moment within `over_s`, start it again, and wait until all are in.

        A node of a tree may fail to join while its parent is being replaced. Its supervisor then starts it again.
        """

        async def restarting(name: str, after_s: float, down_s: float) -> None:
            await asyncio.sleep(after_s)
            (member,) = self._hold_down([name], "kills" if is_killed else "stops")
            if is_killed:
                member.kill()
            else:
                await member.close()
            await self._start(member, down_s, REST_S, may_fail=self.system == "locamu" and member.disk is None)

        draw = self._chance.uniform
        await asyncio.gather(*(restarting(name, draw(0, over_s), draw(*DOWN_S)) for name in names))
        self._end_if_failed()

    async def remove(self, names: Sequence[str]) -> None:
        """Have members leave for good, at the same time."""

        async def leaving(member: Member) -> None:
            if (outcome := await member.leave()) != "left":
                self.world.oracle.fail("leave", f"the leave of {member.name} has ended as {outcome!r}")
            member.kill(Wire.close)
            del self.world.members[member.name]

        await asyncio.gather(*map(leaving, self._hold_down(names, "removes")))

    async def switch_off(self, names: Sequence[str], *, for_good: bool) -> None:
        """End machines without a word. If that is `for_good`, their successors have empty disks and new addresses."""
        await self.mute(names)
        for member in self._hold_down(names, "switches off"):
            member.kill(Wire.vanish)
            if for_good:
                member.wipe()
                member.move()

    async def mute(self, names: Sequence[str]) -> None:
        """Have members stop sending, and give their last messages time to get out."""
        self.muted.update(names)
        await asyncio.sleep(DRAIN_S)

    def evict(self, name: str, *, at: str) -> None:
        """Evict `name` at a running member."""
        active = self.member(at).active
        assert active is not None
        run, group, _ = active
        self.world.oracle.note(f"the operator evicts {name} at {at}")
        run.process.call(lambda: group.evict(name))

    def cut_off(self, names: Sequence[str]) -> None:
        """Separate `names` from all others. An empty list heals the network."""
        self.world.oracle.note(f"cut off: {', '.join(names) or 'nobody'}")
        self.world.loop.network.divide({host: 1 for name in names for host in self.world.members[name].hosts})

    async def wait(self, seconds: float) -> None:
        """Let time pass under load."""
        self._pause_s = max(seconds / WAITING_MESSAGES, LOAD_PAUSE_S)
        await asyncio.sleep(seconds)
        self._pause_s = LOAD_PAUSE_S
        self._end_if_failed()

    def member(self, name: str) -> Member:
        """Return the member `name`. A new one gets a machine and a supervisor, and waits for `start`."""
        members = self.world.members
        if name not in members:
            members[name] = FleetMember(self.world, name, has_journal=name in self.with_journals)
            members[name].held_down = 1
            self._tasks.append(asyncio.create_task(members[name].supervise()))
        return members[name]

    def _hold_down(self, names: Sequence[str], action: str) -> list[Member]:
        self.world.oracle.note(f"the operator {action} {', '.join(names)}")
        members = [self.world.members[name] for name in names]
        for member in members:
            member.held_down = 1
        return members

    async def _start(self, member: Member, after_s: float, within_s: float, *, may_fail: bool = False) -> None:
        world = self.world
        await asyncio.sleep(after_s)
        began = world.loop.time()
        member.why_not_in = ""
        member.held_down = 0
        member.changed.set()
        while (active := member.active) is None or active[2].asked - active[2].since.keys():
            if (member.why_not_in and not may_fail) or world.loop.time() - began > within_s:
                world.oracle.fail("start", f"after {world.loop.time() - began:.0f} s, {checks.not_in(member)}")
                return
            await asyncio.sleep(LOOK_S)
        counts = world.oracle.counts
        counts["slowest start in ms"] = max(counts["slowest start in ms"], round(1000 * (world.loop.time() - began)))

    # ------------------------------------------------------------------ the load

    def send(self, name: str = "") -> bool:
        """Have `name`, or a random member, send one message in one of its topics. Returns whether it could."""
        members = self.world.members
        senders = [each for each in ([name] if name else members) if members[each].active and each not in self.muted]
        if not senders:
            return False
        sender = self._chance.choice(senders)
        topic = self._chance.choice([*self.world.topics, *self.world.rooms.get(sender, ())])
        return bool(self._workload.send(members[sender], topic))

    async def _keep_sending(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            if self.has_load and self._chance.random() < LOOK_S / self._pause_s:
                self.send()

    # ------------------------------------------------------------------ the check

    async def judge(self, within_s: float = REST_S) -> None:
        """End the load, and check that the fleet comes to rest within so many seconds. Raises `DayFailedError`."""
        world = self.world
        deadline = world.loop.time() + within_s
        self.has_load = False
        self.muted.clear()

        async def demand(kind: str, check: Callable[[], str]) -> None:
            await self._demand(kind, check, deadline)

        await demand("start", lambda: checks.not_all_in(world))
        await demand("lost", self._lacking)
        world.may_miss.clear()
        await self.probe(list(world.members), deadline - world.loop.time())
        await demand("status", lambda: checks.untrue_at_rest(world, self._spare))
        if self.system == "tcb-dynamic":
            await demand("status", lambda: checks.only_relayed(world))
        await demand("backlog", checks.MemoryCheck(world, (*BACKLOGS, "kept") if self.system == "locamu" else BACKLOGS))
        if self.system == "tcb-dynamic":
            await demand("stable", lambda: tags.never_stable(world.oracle, world.lives))
        world.oracle.counts["recoveries judged"] += 1

    async def probe(self, names: list[str], within_s: float = REST_S) -> None:
        """Have `PROBES` of `names` send, and check that all members get that in time. Raises `DayFailedError`."""
        for name in self._chance.sample(names, min(len(names), PROBES)):
            if not self.send(name):
                self.world.oracle.fail("split", f"{name} cannot send")
        await self._demand("split", self._lacking, self.world.loop.time() + within_s)

    async def _demand(self, kind: str, check: Callable[[], str], deadline: float) -> None:
        await comes_true(self.world, kind, check, deadline - self.world.loop.time())
        self._end_if_failed()

    def _lacking(self) -> str:
        oracle = self.world.oracle
        for life in self.world.lives:
            if lacking := sum(oracle.lacks(life, topic) for topic in life.since):
                return f"{life.identity} lacks {lacking.bit_count()} messages, first {oracle.describe(lacking)}"
        return ""

    def _end_if_failed(self) -> None:
        if self.world.oracle.failures:
            raise DayFailedError
