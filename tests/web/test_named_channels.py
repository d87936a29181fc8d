"""Each job of a named channel is taken once, whatever the order in which processes get the bus's messages."""

import random

import msgspec
import pytest

from causalcast.web import held_jobs
from causalcast.web.named_channels import LEASE_S, NamedChannels
from tests.effort import SEED

decode = msgspec.msgpack.Decoder(tuple[int, str, msgspec.Raw]).decode


class Process:
    """It gets the messages of a shared log in any causal order."""

    def __init__(self, log, name):
        self.log = log
        self.named = NamedChannels(name, expiry=60)
        self.got = set(range(len(log)))  # a subscription begins now
        self.unread = []

    def flush(self, now=0):
        while self.named.outgoing:
            self.log.append((self.named.outgoing.pop(0), frozenset(self.got)))
            self.get(len(self.log) - 1, now)

    def get(self, index, now=0):
        self.got.add(index)
        self.unread += self.named.handle(*decode(self.log[index][0]), now)

    def step(self, chance, now=0):
        ready = [index for index, (_, past) in enumerate(self.log) if index not in self.got and past <= self.got]
        if ready:
            self.get(chance.choice(ready), now)
            self.flush(now)
        return bool(ready)


def settle(processes, chance, now=0):
    while sum(each.step(chance, now) for each in processes):
        pass


def start(log, name, *, receives, now=0):
    process = Process(log, name)
    (process.named.begin("mail", now) if receives else process.named.ask())
    process.flush(now)
    return process


def job(number):
    return msgspec.Raw(msgspec.msgpack.encode(number))


def deploy(seed):
    """Replace receivers one at a time under load. Return how many jobs were sent, and those that were taken."""
    chance = random.Random(seed)
    log = []
    receivers = [start(log, "first", receives=True)]
    senders = [start(log, f"sender {number}", receives=False) for number in range(2)]
    settle([*receivers, *senders], chance)
    taken = []
    sent = 0
    for turn in range(4):
        receivers.append(start(log, f"receiver {turn}", receives=True))
        if chance.random() < 0.5:
            receivers.append(start(log, f"spare {turn}", receives=True))
        settle(receivers, chance)
        for step in range(30):
            if step == 15:
                leaver = receivers.pop(chance.randrange(len(receivers)))
                leaver.named.leave({"mail": leaver.unread}, 0)
                leaver.flush()
            sender = chance.choice([*senders, *receivers])
            sender.named.send("mail", job(sent), 0)
            sender.flush()
            sent += 1
            for process in chance.choices([*receivers, *senders], k=3):
                process.step(chance)
                if process.unread and chance.random() < 0.5:
                    taken.append(process.unread.pop(0))
    settle([*receivers, *senders], chance)
    taken += [content for each in receivers for content in each.unread]
    return sent, sorted(map(msgspec.msgpack.decode, taken))


@pytest.mark.parametrize("number", range(20))
def test_no_job_is_lost_or_taken_twice_while_receivers_come_and_go(number):
    sent, taken = deploy(f"{SEED} {number}")
    assert taken == list(range(sent))


def test_the_check_finds_an_heir_that_forgets_the_jobs_under_way(monkeypatch):
    monkeypatch.setattr("causalcast.web.named_channels.RECENT_JOBS", 0)
    assert any(len(taken) < sent for sent, taken in map(deploy, range(5)))


@pytest.mark.parametrize("sign", ["a replacement starts", "its link is down", "its lease ends"])
def test_a_killed_receiver_gets_no_more_jobs(sign):
    chance = random.Random(SEED)
    log = []
    killed, survivor = (start(log, name, receives=True) for name in ("killed", "survivor"))
    sender = start(log, "sender", receives=False)
    settle([killed, survivor, sender], chance)
    running = [survivor]
    now = 0
    if sign == "a replacement starts":
        running.append(start(log, "new", receives=True))
    elif sign == "its link is down":
        sender.named.note_links({"survivor"}, sees_all=True)
    else:
        now = LEASE_S
        survivor.named.beat(now)
        survivor.flush(now)
    settle([*running, sender], chance, now)
    for number in range(10):
        sender.named.send("mail", job(number), now)
    sender.flush(now)
    settle([*running, sender], chance, now)
    assert [len(each.unread) for each in running] == [10 // len(running)] * len(running)


@pytest.mark.parametrize("number", range(10))
def test_the_jobs_of_a_long_outage_are_taken_once(number):
    chance = random.Random(f"{SEED} {number}")
    log = []
    receivers = [start(log, name, receives=True) for name in ("one", "two")]
    sender = start(log, "sender", receives=False)
    settle([*receivers, sender], chance)
    now = 3 * LEASE_S
    start(log, "on the sender's machine", receives=False, now=now)
    settle([sender], chance, now)
    for each in range(10):
        sender.named.send("mail", job(each), now)
    sender.flush(now)
    for each in receivers:
        each.named.beat(now)
        each.flush(now)
    settle([*receivers, sender], chance, now)
    assert sorted(msgspec.msgpack.decode(content) for each in receivers for content in each.unread) == [*range(10)]


def test_the_successor_of_a_killed_receiver_gets_the_jobs_that_were_sent_in_between():
    chance = random.Random(SEED)
    log = []
    killed, sender = start(log, "killed", receives=True), start(log, "sender", receives=False)
    settle([killed, sender], chance)
    sender.named.send("mail", job(0), LEASE_S)
    successor = start(log, "successor", receives=True, now=LEASE_S)
    settle([sender, successor], chance, LEASE_S)
    assert successor.unread == [job(0)]


def test_held_jobs_are_bounded_and_expire_and_a_flooded_channel_displaces_no_other(limits):
    limits(held_jobs, HELD_JOBS=10, HELD_BYTES=100)
    named = NamedChannels("holder", expiry=60)
    for number in range(15):
        named.send("flooded", job(number), 0)
    named.send("mail", job(0), 30)
    assert named.held.losses == {("flooded", held_jobs.OVERFLOWED): 6}
    named.beat(61)
    assert (named.held.channels, named.held.losses["flooded", held_jobs.EXPIRED]) == (["mail"], 9)
    named.send("mail", job(bytes(100)), 61)
    assert (len(named.held), named.held.losses["mail", held_jobs.OVERFLOWED]) == (1, 1)


def test_a_channel_for_each_reply_costs_no_more_as_they_accumulate():
    chance = random.Random(SEED)
    log = []
    processes = [start(log, name, receives=True) for name in ("one", "two")]
    settle(processes, chance)
    sizes = []
    for number in range(100, 150):
        before = len(log)
        asker, other = processes[number % 2], processes[1 - number % 2]
        asker.named.begin(f"reply-{number}", 0)
        asker.flush()
        settle(processes, chance)
        sizes.append(sum(len(payload) for payload, _ in log[before:]))
        assert [other.named.count_receivers(each, 0) for each in ("mail", f"reply-{number}")] == [2, 1]
    assert len(set(sizes)) == 1


@pytest.mark.parametrize("number", range(5))
@pytest.mark.parametrize("now", [LEASE_S / 2, 3 * LEASE_S])
@pytest.mark.parametrize("replaced", ["killed", "withdrawn", "still running"])
def test_a_sender_that_has_not_yet_learned_of_a_deploy_loses_no_job(replaced, now, number):
    chance = random.Random(f"{SEED} {number}")
    log = []
    old = [start(log, f"old {each}", receives=True) for each in range(2)]
    sender = start(log, "sender", receives=False)
    settle([*old, sender], chance)
    running = [] if replaced == "killed" else old
    for each in range(2):
        running = [*running, start(log, f"new {each}", receives=True, now=now)]
        settle(running, chance, now)
    for each in old if replaced == "withdrawn" else ():
        each.named.leave({}, now)
        each.flush(now)
        settle(running, chance, now)
    sender.named.note_links((), sees_all=True)
    for each in range(20):
        if each == 10:
            settle([*running, sender], chance, now)
        sender.named.send("mail", job(each), now)
        sender.flush(now)
    settle([*running, sender], chance, now)
    assert sorted(msgspec.msgpack.decode(content) for each in running for content in each.unread) == [*range(20)]


def test_a_busy_receiver_that_returns_takes_the_jobs_that_were_sent_after_the_others_were_killed():
    chance = random.Random(SEED)
    log = []
    processes = [start(log, name, receives=name != "sender") for name in ("busy", "sender", "one", "two")]
    busy, sender = processes[:2]
    settle(processes, chance)
    busy.named.end("mail", [], 0)
    busy.named.beat(0)
    busy.flush()
    settle(processes, chance)
    sender.named.send("mail", job(0), LEASE_S)
    busy.named.begin("mail", LEASE_S)
    busy.flush(LEASE_S)
    settle([busy, sender], chance, LEASE_S)
    assert len(busy.unread) == 1
