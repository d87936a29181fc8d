"""Replicas under random writes and faults hold what an independent oracle computes, and lose nothing in silence."""

import asyncio
from contextlib import suppress

import pytest

from causalcast import CausalcastError, LastHolderError, NoRoomError, NotAMemberError
from causalcast.datatypes.core import timeline
from causalcast.datatypes.hosting.group_clock import GroupClock
from causalcast.datatypes.hosting.host import GroupHost
from causalcast.testing import Cluster
from tests.datatypes import internals
from tests.datatypes.interrupts import interrupted_at
from tests.datatypes.oracle import KEYS, WRITES, Oracle, Write, batches_at, write_at
from tests.effort import examples

BEGINNING = 1_800_000_000
CORE = ("paris", "tokyo", "lima")
"""These have journals and right clocks, can be dialled, and never leave."""
REFUSALS = CausalcastError, TimeoutError, OSError


class Run:
    def __init__(self, cluster):
        self.cluster = cluster
        self.draw = cluster.random
        self.members = []
        """The names that have joined, and have not left."""
        self.without_journal = set()
        self.wrong_clock = set()
        self.writes = {}
        self.held_writes = {}
        self.had = {}
        """The batches that each replica had at its last check, since its last start."""
        self.confirmed = set()
        self.may_be_lost = set()
        self.reported_lost = {}
        """The numbers that some `Replica.lost` has listed, each with whether its loss was certain."""
        self.mirrors = {}
        self.texts = []
        self.tasks = []
        self.joins = 0

    # ------------------------------------------------------------------ members

    def alive(self):
        return [name for name in self.members if name in self.cluster.running]

    def join(self, name=None):
        self.joins += 1
        name = name or f"guest{self.joins}x"
        has_journal = name in CORE or self.draw.random() < 0.8
        with suppress(*REFUSALS):
            self.cluster.replica(name, journal=has_journal, history=self.draw.choice([0, 0, 200]))
            self.members.append(name)
            if not has_journal:
                self.without_journal.add(name)
            if name not in CORE and self.draw.random() < 0.4:
                self.cluster.dial_only(name)
            self.attach(name)

    def restart(self, name):
        self.take_lost(name)
        with suppress(*REFUSALS):
            self.cluster.restart(name)
            self.attach(name)

    def attach(self, name):
        """Do what an application does at its start: follow the changes, show its presence, and have entries swept."""
        replica = self.cluster[name]
        self.had.pop(name, None)
        mirror = [replica.text("text").value]
        self.mirrors[name] = mirror

        def follow(change):
            for position, deleted, inserted in change.edits.get(("text",), ()):
                mirror[0] = mirror[0][:position] + inserted + mirror[0][position + deleted :]

        replica.subscribe(follow)
        replica.presence("here")[name] = True
        replica.expiring("sessions")

    def take_lost(self, name):
        with suppress(NotAMemberError):
            lost = self.cluster[name].lost
            while lost:
                batch = lost.pop()
                numbers = (write.arguments[0] for write in batch.writes if write.path[-1] == "log")
                self.reported_lost |= dict.fromkeys(numbers, batch.certain)

    def spawn(self, coroutine):
        async def without_refusals():
            with suppress(CausalcastError, TimeoutError):
                await asyncio.wait_for(coroutine, 40)

        async def start():
            self.tasks.append(asyncio.create_task(without_refusals()))

        self.cluster.run(start())

    # ------------------------------------------------------------------ writes

    def new_write(self, name, kind):
        number = len(self.writes) + len(self.held_writes) + 1
        return Write(number, batches_at(self.cluster[name]), name, kind, self.draw.choice(KEYS))

    def write(self, name):
        replica = self.cluster[name]
        write = self.new_write(name, self.draw.choice(list(WRITES)))
        with suppress(NoRoomError):
            write_at(replica, write, self.draw)
            self.writes[write.number] = write
            if self.draw.random() < 0.1:
                self.spawn(self.confirm(replica, write.number))

    async def confirm(self, replica, number):
        await replica.replicated(machines=3)
        self.confirmed.add(number)

    def write_held_name(self, name):
        replica = self.cluster[name]
        if "eu" not in replica.held:
            self.spawn(replica.hold("eu"))
        elif name not in CORE and self.draw.random() < 0.2:
            self.spawn(replica.drop("eu"))
        else:
            write = self.new_write(name, "held")
            with suppress(NoRoomError), replica.batch():
                replica.map("eu").grow_only_set("log").add(write.number)
                replica.map("eu").counter("sum").increment(write.number)
                self.held_writes[write.number] = write

    def migrate(self, name):
        replica = self.cluster[name]

        def move():
            write = self.new_write(name, "migrate")
            replica.grow_only_set("log").add(write.number)
            replica.counter("moved").increment(replica.counter("pool").value + 1)
            replica.counter("pool").reset()
            self.writes[write.number] = write

        self.spawn(replica.migrate(move))

    # ------------------------------------------------------------------ faults

    def interrupt(self, name):
        """Ctrl-C hits a write. The program goes on, as in a notebook, unless its member has stopped."""
        self.cluster.advance(0.001)
        if name in self.without_journal or name not in self.alive():
            return
        write = self.new_write(name, self.draw.choice(list(WRITES)))
        self.writes[write.number] = write
        self.may_be_lost.add(write.number)
        with suppress(KeyboardInterrupt, NoRoomError), interrupted_at(self.draw.randrange(150)):
            write_at(self.cluster[name], write, self.draw)
        if name not in self.alive():
            self.restart(name)

    def set_wrong_clock(self, name):
        if name not in CORE and not self.wrong_clock:
            self.wrong_clock.add(name)
            self.cluster.set_clock(name, self.draw.choice([3600, 3600, -3600]))

    def stop(self, name):
        self.cluster.advance(0.001)
        self.take_lost(name)
        if self.draw.random() < 0.6:
            self.cluster.kill(name)
        else:
            self.cluster.run(self.cluster[name].close())

    def bring_back(self, _):
        if away := sorted({*self.members} - {*self.alive()}):
            self.restart(self.draw.choice(away))

    def leave(self, name):
        """No write is excused: a leave that returns has handed all over, unless the member that took it is lost."""
        if name not in CORE:
            self.take_lost(name)
            with suppress(LastHolderError):
                self.cluster.run(self.cluster[name].leave())
                self.members.remove(name)

    def evict(self, name):
        if name in CORE and (away := sorted({*self.members} - {*self.alive(), *CORE})):
            with suppress(NotAMemberError):
                self.cluster[name].evict(self.draw.choice(away))

    def disturb_link(self, name):
        if others := [each for each in self.alive() if each != name]:
            other = self.draw.choice(others)
            self.draw.choice(
                [
                    lambda: self.cluster.cut(name, other),
                    lambda: self.cluster.stall(name, other, self.draw.choice([1, 5, 15])),
                    lambda: self.cluster.link(name, other, round_trip=self.draw.choice([0.05, 0.3]), mbit=1),
                    lambda: self.cluster.partition({name, other}),
                    lambda: self.cluster.partition(name),
                ]
            )()

    def wait(self, _):
        self.cluster.advance(self.draw.choice([0.001, 0.01, 0.1, 1, 1, 3, 12]) * self.draw.random())

    # ------------------------------------------------------------------ checks

    def check(self, name):
        now = BEGINNING + self.cluster.run(loop_time())
        if name not in self.alive():
            return
        replica = self.cluster[name]
        has = batches_at(replica)
        assert self.had.get(name, frozenset()) <= has, f"{name} has forgotten a batch"
        self.had[name] = has
        oracle = Oracle([self.writes[number] for number in sorted(has)])
        assert all(write.past <= has for write in oracle.writes), f"{name} shows an effect before its cause"
        oracle.check(replica)
        if name not in self.wrong_clock:
            oracle.check_sessions(replica, now)
        assert self.mirrors[name] == [replica.text("text").value], "the changes do not rebuild the text"
        self.texts.append(replica.text("text").value)
        if "eu" in replica.held:
            held = batches_at(replica.map("eu"))
            assert replica.map("eu").counter("sum").value == sum(held)
            assert all(self.held_writes[number].past <= has for number in held)

    def play(self, steps):
        for name in (*CORE, None, None):
            self.join(name)
        self.cluster.advance(8)
        for name in CORE[:2]:
            self.cluster.run(self.cluster[name].hold("eu"))
        weights = {
            self.write: 50,
            self.wait: 18,
            self.check: 8,
            self.disturb_link: 4,
            lambda _: self.cluster.heal(): 3,
            self.write_held_name: 4,
            self.migrate: 1,
            self.interrupt: 2,
            self.set_wrong_clock: 2,
            self.stop: 2,
            self.bring_back: 4,
            self.leave: 1,
            self.evict: 1,
            lambda _: len(self.members) < 7 and self.join(): 1,
        }
        for _ in range(steps):
            alive = self.alive()
            (step,) = self.draw.choices(list(weights), list(weights.values())) if len(alive) > 2 else [self.bring_back]
            step(self.draw.choice(alive or CORE))
        self.converge()
        self.check_end()

    def converge(self):
        self.cluster.heal()
        for _ in range(30):
            for name in {*self.members} - {*self.alive()}:
                self.restart(name)
            self.cluster.advance(5)
            if self.alive() == self.members and not (unrest := self.unrest()):
                return
        assert self.alive() == self.members, "a member cannot come back"
        raise AssertionError(unrest)

    def unrest(self):
        replicas = [self.cluster[name] for name in self.members]
        values = [{name: value for name, value in each.items() if name not in ("eu", "sessions")} for each in replicas]
        held = [each.get("eu") for each in replicas if "eu" in each.held]
        problems = {
            "the replicas differ": any(each != values[0] for each in values) or any(each != held[0] for each in held),
            "the members differ": any(len(each.group.members) != len(replicas) for each in replicas),
            "nothing becomes stable": any(each.status().unstable > 3 for each in replicas),
            "losses are never judged": any(each.status().unconfirmed for each in replicas),
            "the comparison raises an alarm": any(each.differences for each in replicas),
            "presence is wrong": any({*each.presence("here")} != {*self.members} for each in replicas),
        }
        return ", ".join(problem for problem, is_there in problems.items() if is_there)

    def check_end(self):
        for name in self.members:
            self.check(name)
            self.take_lost(name)
        paris = self.cluster["paris"]
        kept = batches_at(paris) | batches_at(paris.map("eu"))
        for number, write in (self.writes | self.held_writes).items():
            if number in kept:
                assert not self.reported_lost.get(number), f"{write} is reported as lost, and is there"
            else:
                assert number not in self.confirmed, f"{write} was confirmed, and is lost"
                is_excused = number in self.may_be_lost or write.writer in self.without_journal
                assert is_excused or number in self.reported_lost, f"{write} is lost without a report"
        ranks = {character: rank for rank, character in enumerate(paris.text("text").value)}
        for text in self.texts:
            order = [ranks[character] for character in text if character in ranks]
            assert order == sorted(order), "characters have changed their order"


async def loop_time():
    return asyncio.get_running_loop().time()


def play(seed):
    with Cluster(seed, time_of_day=BEGINNING) as cluster:
        Run(cluster).play(steps=250)


@pytest.mark.parametrize("seed", range(examples(gate=1, full=60)))
def test_replicas_agree_with_the_oracle(seed):
    play(seed)


PLANTED = {
    "timestamps go too early": (timeline, "HORIZON_LAG", 0),
    "every operation has seen all": (timeline.Context, "saw", lambda *_: True),
    "each member sweeps by its own clock": (GroupClock, "earliest_s", internals.own_time_of),
    "an interrupt is no crash": (GroupHost, "crash", lambda *_: None),
}


@pytest.mark.parametrize(
    "fault", [pytest.param(each, marks=pytest.mark.thorough) for each in list(PLANTED)[2:]] + list(PLANTED)[:2]
)
def test_the_oracle_finds_a_planted_fault(monkeypatch, fault):
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises((AssertionError, CausalcastError)):  # noqa: PT012 - any seed may be the one
        for seed in range(30):
            play(seed)
