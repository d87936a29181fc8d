"""Worlds of `tcb-dynamic`, their drawn schedules and their judge."""

import random
from collections.abc import Callable
from typing import Any

from causalcast.model import ProcessId
from causalcast.protocols import stack
from causalcast.simulation.world.properties import Judge, own_tables
from causalcast.simulation.world.steps import CrashStep, Fire, JoinStep, LeaveStep, Receive, Suspect, Take
from causalcast.simulation.world.world import World
from tests.effort import examples

STACK = stack("tcb-dynamic")


def world(members: str, joiners: str = "") -> World:
    return World(STACK, members.split(), joiners.split())


def admit_ahead(run: World) -> World:
    """Let every contact of `run` admit without waiting for its application, as hosts without a state do."""
    for process in run.processes.values():
        process.membership.joins.admits_ahead = True  # type: ignore[attr-defined]
    return run


def others(run: World, name: ProcessId) -> list[ProcessId]:
    return sorted(run.processes[name].membership.members.others)  # type: ignore[attr-defined]


def state(run: World, name: ProcessId) -> str:
    return run.processes[name].membership.state  # type: ignore[attr-defined,no-any-return]


def kinds(run: World, name: ProcessId) -> list[str]:
    return [f"{entry.kind} {entry.message}" if entry.tag else f"{entry.kind}{entry.peer}" for entry in run.logs[name]]


def judged(run: World) -> None:
    """Nothing of P1 to P8 is broken, though all is at rest."""
    run.settle()
    judge = Judge(run)
    judge.look()
    assert judge.violations == []
    assert judge.at_rest(own_tables) == []


def through(run: World, sender: ProcessId, receiver: ProcessId) -> None:
    """All that is in flight on a link arrives."""
    while run.in_flight[sender, receiver]:
        run.do(Receive(sender, receiver))


def crash_having_told(run: World, name: ProcessId, told: dict[ProcessId, int]) -> None:
    """`name` crashes; of what it had in flight, so much reaches each."""
    run.do(CrashStep(name))
    for (sender, receiver), items in run.in_flight.items():
        if sender == name:
            del items[told.get(receiver, 0) :]


class Drawn:
    """A run in which members come, go, crash with part of what they sent, and are suspected rightly or wrongly."""

    def __init__(self, seed: int, *, crashes: int = 0, wrong: int = 0, leaves: int = 1, repeats: float = 0.0) -> None:
        self.draw = random.Random(seed)
        members, joiners = 3 + seed % 3, 2
        self.run = World(STACK, [f"p{n}" for n in range(members)], [f"q{n}" for n in range(joiners)])
        self.fifo = seed % 2 == 0
        self.repeats = repeats
        self.look: Callable[[World], None] | None = None
        """Is shown the run after every step."""
        self.lagging: list[ProcessId] = []
        """The members whose applications seldom take an event while there is something to do."""
        self.todo = ["broadcast"] * 18 + ["join"] * joiners + ["leave"] * leaves + ["crash"] * crashes
        self.todo += ["suspect"] * wrong
        self.draw.shuffle(self.todo)

    def with_lagging_contacts(self) -> None:
        """Admit joiners ahead of the applications, two of which are mostly far behind."""
        admit_ahead(self.run)
        self.lagging = ["p0", "p1"]

    def alive(self) -> list[ProcessId]:
        run = self.run
        return [n for n in run.roster if n not in run.crashed and n not in run.absent and not run.ports[n].gone]

    def act(self) -> None:
        """One of the things to do."""
        draw, run, alive = self.draw, self.run, self.alive()
        kind = self.todo.pop()
        name = draw.choice(alive)
        if kind == "broadcast" and state(run, name) == "member":
            run.broadcast(name, str(len(self.todo)).encode())
        elif kind == "join":
            run.do(JoinStep(draw.choice(sorted(run.absent)), name))
        elif kind == "leave" and len(alive) > 1 and state(run, name) != "leaving":
            run.do(LeaveStep(name))
        elif kind == "crash" and len(alive) > 1:
            crash_having_told(run, name, {other: draw.randrange(8) for other in run.roster})
        elif kind == "suspect" and len(alive) > 2:
            run.do(Suspect(name, draw.choice([other for other in alive if other != name])))

    def find_out(self) -> bool:
        """Somebody finds out that one that is gone is gone; returns whether anybody could."""
        run = self.run
        gone = [name for name in run.roster if name in run.crashed or run.ports[name].gone]
        for name in self.alive():
            membership: Any = run.processes[name].membership  # type: ignore[attr-defined]
            for peer in gone:
                awaits = state(run, name) == "joining" and membership.joins.contact == peer
                awaits = awaits or membership.joins.waits(peer)
                if awaits or (peer in membership.members.present() and peer not in membership.members.evicting):
                    run.do(Suspect(name, peer))
                    return True
        return False

    def all(self) -> World:
        draw, run = self.draw, self.run
        while self.alive():
            steps = run.enabled(fifo=self.fifo)
            if self.lagging and self.todo and draw.random() < 0.9:
                steps = [step for step in steps if not (isinstance(step, Take) and step.process in self.lagging)]
            if draw.random() < 0.3:
                steps = [step for step in steps if not isinstance(step, Take)] or steps
            if draw.random() < 0.7:
                steps = [step for step in steps if not isinstance(step, Fire)] or steps
            if self.todo and (not steps or draw.random() < 0.12):
                self.act()
            elif steps:
                step = draw.choice(steps)
                result = run.do(step)
                if self.look is not None:
                    self.look(run)
                if isinstance(step, Receive) and not run.ports[step.receiver].gone and draw.random() < self.repeats:
                    run.in_flight[step.sender, step.receiver].append(result)
            elif not self.find_out():
                break
        return run


CHURN: dict[str, dict[str, Any]] = {
    "joins and leaves": {"leaves": 2},
    "repeated messages": {"leaves": 2, "repeats": 0.1},
    "crashes": {"crashes": 2},
    "wrong suspicions": {"wrong": 2},
    "all of it": {"crashes": 1, "wrong": 1, "leaves": 2},
}


SEEDS = range(examples(gate=5, full=100))
