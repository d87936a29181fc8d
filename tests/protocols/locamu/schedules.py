"""Random trees under random schedules."""

import contextlib
import random
from dataclasses import replace

from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.locamu import messages
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.shape import distance, is_sideways, on_way
from causalcast.simulation.world import world as w


def is_near(one, other, f):
    return 0 < distance(one, other) <= f + 1 and not is_sideways(one, other, f)


def topics_of(name):
    steps = name.split(".")
    return ["", *(f"t@{'.'.join(steps[:depth])}" for depth in range(2, len(steps) + 1))]


def name_of(identity):
    return identity.partition("+")[0]


class Replacing(Neighbourhood):
    """Does what the host does: `NAME+` takes the position of `NAME`, which is evicted first."""

    name_of = staticmethod(name_of)

    def receive(self, sender, message):
        if isinstance(message, messages.Join) and name_of(sender) in self.view.near:
            self.evict(name_of(sender))
        super().receive(sender, message)


def line(membership):
    """The stack for a - b - c - d - e, where b has gone."""

    def without_b(port, roster):
        made = membership(port, Roster((*roster, "b")) if len(roster) > 1 else roster, children=1)
        made.view.near.pop("b", None)
        return made

    return replace(LOCAMU, membership=without_b)


class Play:
    """A random tree with a topic for each subtree; its methods are the steps that a test mixes."""

    def __init__(self, entry, seed, *, joiners=0, fifo=True, least=None, spare=""):
        """With `spare`, one more joiner has the name of a member with that suffix."""
        self.random = source = random.Random(seed)
        self.f = source.choice((1, 1, 2))
        names, reach = ["r"], source.choice((1, 2, 9))
        size = source.randint(least or (1 if joiners else 3), 7)
        for number in range(1, size + joiners):
            names.append(f"{source.choice(names[-reach:])}.{number}")
        if spare:
            names.append(source.choice(names[: size // 2]) + spare)
        self.world = w.World(stack(entry, f=self.f), names[:size], names[size:])
        self.fifo = fifo
        self.speeds = {}
        self.suspicions = []
        for name in names[:size]:
            for topic in topics_of(name)[1:]:
                self.do(w.Subscribe(name, topic))
        self.world.settle()

    def do(self, step):
        with contextlib.suppress(w.ImpossibleStepError):
            self.world.do(step)

    def anyone(self):
        return self.random.choice(self.world.roster.names)

    def view(self, name):
        return self.world.processes[name].membership.view

    def run(self, steps, **weights):
        for action in self.random.choices([*weights], [*weights.values()], k=steps):
            getattr(self, action)()
        return self

    def step(self, kinds=(w.Receive, w.Take, w.Fire)):
        if steps := [each for each in self.world.enabled(fifo=self.fifo) if isinstance(each, kinds)]:
            speeds = [self.speeds.setdefault(each, self.random.choice((1, 8, 64))) for each in steps]
            self.world.do(self.random.choices(steps, speeds)[0])
        return bool(steps)

    def arrive(self):
        return self.step((w.Receive, w.Take))

    def say(self):
        name = self.anyone()
        self.do(w.Broadcast(name, b"", self.random.choice(topics_of(name))))

    def suspect(self):
        self.suspicions.append((self.anyone(), self.anyone()))
        self.do(w.Suspect(*self.suspicions[-1]))

    def trust(self):
        if self.suspicions:
            self.do(w.Trust(*self.suspicions.pop(self.random.randrange(len(self.suspicions)))))

    def restart(self):
        self.do(w.Restart(self.anyone()))

    def join(self):
        name = self.anyone()
        self.do(w.JoinStep(name, name.rpartition(".")[0]))

    def leave(self):
        name = self.anyone()
        below = [each for each in self.world.roster if each.startswith(f"{name}.")]
        if not any(each in self.world.absent or self.view(each).phase == "joining" for each in below):
            self.do(w.LeaveStep(name))

    def crash(self):
        """For ever and with what it had in flight, unless more than f in a row would be down."""
        name, nodes = self.anyone(), self.world.roster
        down = {name, *self.world.crashed}
        ends = [(one, other) for one in down for other in down if distance(one, other) == self.f]
        if not any(all(each in down for each in nodes if on_way(one, each, other)) for one, other in ends):
            self.do(w.CrashStep(name))
            for peer in nodes:
                self.do(w.Lose(name, peer))

    def heal(self):
        while self.suspicions:
            self.trust()
        while self.world.absent:
            self.join()
        while self.step():
            pass
        return self.world


ACROSS = "across-topics"
