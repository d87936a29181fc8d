"""A process of `vcube-ps` that follows its `Agenda` acts as one that looks at every topic in every period."""

import random
from collections import deque

import pytest

from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.vcube import topic
from causalcast.protocols.vcube.recovery import borrowing, expiry
from tests.effort import examples
from tests.protocols.internals import forget_agenda

NAMES = ("a", "b", "c", "d")
TOPICS = ("", "t", "u", "v", "w")
WEIGHTS = {"arrive": 40, "age": 25, "publish": 4, "subscribe": 2, "unsubscribe": 1, "suspect": 0.5, "trust": 1}


class Port:
    def __init__(self, cube, name):
        self.cube = cube
        self.name = name

    def send(self, destinations, message):
        for each in destinations:
            self.cube.links.setdefault((self.name, each), deque()).append(message)
        self.cube.acts.append((self.name, tuple(destinations), message))

    def deliver(self, message):
        self.cube.acts.append((self.name, message.id))

    def announce(self, event):
        self.cube.acts.append((self.name, event))


class Cube:
    """Four processes under a random schedule. Without `plans`, each agenda is forgotten before it is asked."""

    def __init__(self, seed, *, plans):
        self.random = random.Random(seed)
        self.plans = plans
        self.links = {}
        self.acts = []
        self.budget = self.random.choice((1_500, 10**6))
        self.processes = {name: stack("vcube-ps").process(Port(self, name), Roster(NAMES)) for name in NAMES}
        for process in self.processes.values():
            process.start()
            process.dissemination.repairer.begin()
        weights = WEIGHTS | {"lose": self.random.choice((0, 0.3))}
        for act in self.random.choices([*weights], [*weights.values()], k=2_000):
            getattr(self, act)(*self.random.sample(NAMES, 2), self.random.choice(TOPICS))

    def arrive(self, *_):
        for _ in range(3):
            if self.links:
                sender, receiver = key = self.random.choice(sorted(self.links))
                message = self.links[key].popleft()
                if not self.links[key]:
                    del self.links[key]
                self.processes[receiver].receive(sender, message)

    def age(self, name, *_):
        layer = self.processes[name].dissemination
        if not self.plans:
            forget_agenda(layer)
        can_expire = layer.retention.can_expire
        if can_expire or not layer.retention.budget:
            layer.retention.age(self.budget)
        self.acts.append((name, can_expire, self.processes[name].snapshot()))

    def publish(self, name, _, topic):
        self.processes[name].broadcast(b"payload", topic)

    def subscribe(self, name, _, topic):
        self.processes[name].subscribe(topic)

    def unsubscribe(self, name, _, topic):
        self.processes[name].unsubscribe(topic)

    def suspect(self, name, peer, _):
        self.processes[name].suspect(peer)

    def trust(self, name, *_):
        for peer in sorted({*NAMES} - {name}):
            self.processes[name].trust(peer)

    def lose(self, name, peer, _):
        for one, other in ((name, peer), (peer, name)):
            self.links.pop((one, other), None)
        for one, other in ((name, peer), (peer, name)):
            self.processes[one].dissemination.repairer.lapsed(NAMES.index(other))


@pytest.mark.parametrize("age_periods", [5, 30])
def test_an_agenda_changes_neither_frames_nor_events_nor_the_stored_state(age_periods, monkeypatch):
    monkeypatch.setattr(expiry, "AGE_PERIODS", age_periods)
    monkeypatch.setattr(borrowing, "BORROWED_PERIODS", 8)
    monkeypatch.setattr(topic, "RETAINED", 2)
    for seed in range(examples(gate=3, full=300)):
        for one, other in zip(Cube(seed, plans=True).acts, Cube(seed, plans=False).acts, strict=True):
            assert one == other, seed
