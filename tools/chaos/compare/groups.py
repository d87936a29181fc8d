"""Play a plan of `chaos.groups` with default limits, and say what its programs have seen.

Two releases never keep the same timing, and the usual workload draws each step from what the last one found. Here the
members send in turn at fixed times instead, so that the number of a turn names the same message on both.
"""

import asyncio
import itertools
from functools import partial
from typing import Final, override

from msgspec.structs import replace

from chaos.compare.outcome import SLACK_S, Outcome
from chaos.groups.members import Member, World
from chaos.groups.plan import FIXED_LIMITS, Plan
from chaos.groups.run import FORGETTING_S, comes_together, run_world, under_faults
from chaos.groups.workload import Workload
from harness.limits import set_limits_by_path

TURNS: Final = 60
"""About so many messages are sent while the faults last."""
SHORTEST_TURN_S: Final = 0.5


class _InTurn(Workload):
    """The members send one after another, whatever has happened."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._sent: dict[str, tuple[int, str, set[str]]] = {}
        """By turn, the bit of its message, the message in words, and the members that were settled with its sender."""

    @override
    async def run(self) -> None:
        world = self._world
        turn_s = max(world.plan.seconds / TURNS, SHORTEST_TURN_S)
        members = [world.members[name] for name in world.plan.names]
        for turn, (topic, sender) in enumerate(itertools.cycle(itertools.product(world.topics, members))):
            await asyncio.sleep((turn + 1) * turn_s - world.loop.time())
            settled = {member.name for member in members if self._is_settled(member, topic)}
            if not self.pauses and (bit := self.send(sender, topic)):
                words = f"the message that {sender.name} sends at {world.loop.time():.1f} s"
                self._sent[f"turn {turn}"] = bit, words, settled if sender.name in settled else set()

    def _is_settled(self, member: Member, topic: str) -> bool:
        if member.life is None or topic not in member.life.since:
            return False
        messages = self._world.oracle.messages
        first = member.life.since[topic]
        return first < len(messages) and max(member.entered_at, messages[first].at) <= self._world.loop.time() - SLACK_S

    def outcome(self) -> Outcome:
        """Return what the programs have seen so far."""
        oracle = self._world.oracle
        has = dict.fromkeys(self._world.plan.names, 0)
        for life in oracle.lives:
            if life.name in has:
                has[life.name] |= life.has
        got = {name: [turn for turn, (bit, _, _) in self._sent.items() if bits & bit] for name, bits in has.items()}
        settled = {name: [turn for turn in turns if name in self._sent[turn][2]] for name, turns in got.items()}
        turns = {turn: words for turn, (_, words, _) in self._sent.items()}
        return Outcome({}, turns, got, settled, oracle.history.errors, oracle.history.waits)


def ordinary(plan: Plan) -> Plan:
    """Return `plan` with the default limits, since the others are private, and with all members in all topics."""
    return replace(plan, limits={}, kept_messages=0, scope="", keeps_topics=True)


def play(plan: Plan, timing: int) -> Outcome:
    """Run a plan. This changes the limits of this process for good."""
    set_limits_by_path(FIXED_LIMITS)
    plan = ordinary(plan)
    workloads: list[_InTurn] = []

    async def living(world: World) -> None:
        workloads.append(_InTurn(world))
        await under_faults(world, workloads[0], partial(comes_together, world, workloads[0]))

    result = run_world(plan, World, living, 10 * (plan.seconds + FORGETTING_S), timing)
    if not workloads:
        return Outcome(result.failures)
    return replace(workloads[0].outcome(), failures=result.failures, cpu_s=result.cpu_s)
