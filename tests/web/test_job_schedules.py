"""The rules for holding and handing over jobs, on every schedule of small cases.

A schedule interleaves the steps of each process with the deliveries of a causal broadcast. Any message may be delayed
for any time, so the schedules include all partitions.
"""

import pickle
from dataclasses import dataclass, field
from itertools import chain, repeat
from types import SimpleNamespace

import msgspec
import pytest

from causalcast.web.named_channels import LEASE_S, RECENT_S, NamedChannels
from tests.web.internals import forget_senders_without_a_trace

decode = msgspec.msgpack.Decoder(tuple[int, str, msgspec.Raw]).decode


@dataclass
class Process:
    named: NamedChannels
    steps: list[str]
    clock: list[int]
    """How many messages of each process this one has got."""
    sent: list = field(default_factory=list)
    unread: list = field(default_factory=list)
    now: float = 0
    is_running: bool = True


class World:
    """Each process is given by its role, and the steps that it takes once all know each other."""

    def __init__(self, *plans):
        self.jobs = 0
        self.ran = []
        self.processes = []
        for index, (role, *steps) in enumerate(map(str.split, plans)):
            named = NamedChannels(str(index), expiry=10**6)
            self.processes.append(Process(named, steps, [0] * len(plans)))
            {"receiver": lambda it: it.begin("mail", 0), "holder": NamedChannels.note_reader}.get(role, id)(named)
            named.ask()
            self.publish(index)
        while deliveries := [move for move in self.moves() if move[1] is not None]:
            self.play(*deliveries[0])

    def publish(self, index):
        process = self.processes[index]
        while process.named.outgoing:
            process.sent.append((process.named.outgoing.pop(0), tuple(process.clock)))
            self.deliver(index, index)

    def deliver(self, index, origin):
        process = self.processes[index]
        payload, _ = self.processes[origin].sent[process.clock[origin]]
        process.clock[origin] += 1
        process.unread += map(msgspec.msgpack.decode, process.named.handle(*decode(payload), process.now))

    def moves(self):
        for index, process in enumerate(self.processes):
            if process.steps and (process.steps[0] != "exit" or process.named.has_handed_over):
                yield index, None
            for origin, other in enumerate(self.processes if process.is_running else ()):
                if process.clock[origin] < len(other.sent):
                    past = other.sent[process.clock[origin]][1]
                    if all(map(int.__le__, past, process.clock)):
                        yield index, origin

    def play(self, index, origin):
        process = self.processes[index]
        named = process.named
        match "deliver" if origin is not None else process.steps.pop(0):
            case "deliver":
                self.deliver(index, origin)
            case "send":
                named.send("mail", raw(self.jobs), process.now)
                self.jobs += 1
            case "begin":
                named.begin("mail", process.now)
            case "run":
                self.ran += process.unread
                process.unread = []
            case "end":
                named.end("mail", map(raw, process.unread), process.now)
                process.unread = []
            case "leave":
                named.leave({"mail": [*map(raw, process.unread)]}, process.now)
                process.unread = []
            case "return":
                named.return_to_senders(process.now)
            case "pass":
                named.pass_on_held(process.now)
            case "wait":
                process.now += LEASE_S + 2 * RECENT_S
                named.beat(process.now)
            case "exit":
                process.is_running = False
        self.publish(index)

    def key(self):
        """Return a digest of all that the future depends on."""
        running = [each for each in self.processes if each.is_running]
        got = [min(each.clock[origin] for each in running) for origin in range(len(self.processes))]
        in_transit = [
            [(payload, [*map(max, past, got)]) for payload, past in each.sent[count:]]
            for each, count in zip(self.processes, got, strict=True)
        ]
        states = [(each.named, each.steps, each.clock, each.unread) for each in running]
        return hash(msgspec.msgpack.encode((self.ran, in_transit, states), enc_hook=plain))


def plain(value):
    return vars(value) if hasattr(value, "__dict__") else [*value]


@pytest.fixture(autouse=True)
def reproducible_names(monkeypatch):
    """Equal states must look equal, so a time of day and a new id depend on nothing that a schedule changes."""
    monkeypatch.setattr("causalcast.web.named_channels.time", SimpleNamespace(time_ns=lambda: 1))
    ids = chain(range(1, 4), repeat(4))
    monkeypatch.setattr("causalcast.web.named_channels.secrets", SimpleNamespace(randbits=lambda _: next(ids)))


def raw(number):
    return msgspec.Raw(msgspec.msgpack.encode(number))


def outcomes(*plans):
    """Return, for the end of each schedule, the jobs that have run, are unread, or are held without a receiver."""
    found = set()
    visited = set()
    worlds = [World(*plans)]
    while worlds:
        world = worlds.pop()
        moves = [*world.moves()]
        if not moves:
            unread = [job for each in world.processes if each.is_running for job in each.unread]
            held = [job for each in world.processes if each.is_running for job in each.named.held.take("mail", 0)]
            has_receiver = any(each.named.is_receiving("mail") for each in world.processes)
            waiting = [] if has_receiver else [msgspec.msgpack.decode(job.content) for job in held]
            found.add(tuple(sorted(world.ran + unread + waiting)))
            assert not any(each.steps for each in world.processes), "a process waits for its handover forever"
        frozen = pickle.dumps(world)
        for move in moves:
            successor = pickle.loads(frozen)
            successor.play(*move)
            if (key := successor.key()) not in visited:
                visited.add(key)
                worlds.append(successor)
    return found


DEPLOYS = {
    "the only receiver restarts": ("receiver run leave exit", "holder begin", "sender send exit"),
    "a sender exits before there is a receiver": ("holder", "holder begin", "sender send exit"),
    "a holder stops": ("holder leave exit", "holder begin", "sender send exit"),
    "a holder passes its jobs on": ("holder send pass", "holder pass", "holder begin"),
    "two receivers stop together": ("receiver leave exit", "receiver leave exit", "holder send"),
    "a receiver pauses": ("receiver run end begin", "receiver", "sender send exit"),
    "a receiver returns after it has left": ("receiver leave begin", "receiver send leave"),
    "the last worker stops while its senders run": ("receiver run leave return exit", "sender send", "sender send"),
    "the last worker stops as its successor starts": ("holder leave return exit", "sender begin", "sender send"),
}
PARTITIONS = {
    "the last two workers stop together": ("holder leave return", "holder leave return", "sender send"),
    "the leases end": ("receiver wait run", "receiver wait run", "sender wait send"),
    "a receiver forgets a sender": ("receiver run wait leave", "receiver wait", "sender send"),
}


@pytest.mark.parametrize("case", DEPLOYS)
def test_each_job_runs_exactly_once_in_a_deploy(case):
    plans = DEPLOYS[case]
    assert outcomes(*plans) == {tuple(range(sum(plan.split().count("send") for plan in plans)))}


@pytest.mark.parametrize("case", PARTITIONS)
def test_a_job_runs_at_most_once_however_long_messages_are_delayed(case):
    assert {(0,)} <= outcomes(*PARTITIONS[case]) <= {(), (0,)}


def test_the_check_finds_a_receiver_that_denies_the_jobs_of_a_forgotten_sender(monkeypatch):
    forget_senders_without_a_trace(monkeypatch)
    assert (0, 0) in outcomes(*PARTITIONS["a receiver forgets a sender"])


def test_the_check_finds_an_heir_that_forgets_the_jobs_under_way(monkeypatch):
    monkeypatch.setattr("causalcast.web.named_channels.RECENT_JOBS", 0)
    assert () in outcomes(*DEPLOYS["the only receiver restarts"])


def test_the_check_finds_a_sender_that_does_not_take_its_jobs_back(monkeypatch):
    monkeypatch.setattr("causalcast.web.named_channels.RECENT_JOBS", 0)
    assert () in outcomes("holder leave return exit", "sender send")
