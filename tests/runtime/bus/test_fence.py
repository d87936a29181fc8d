"""The fence against a model of buses whose protocol orders only the messages between two evictions."""

import random
from types import SimpleNamespace

import pytest

from causalcast.runtime.bus import fence as module
from causalcast.runtime.bus.fence import KNOWN_CLOCKS, Fence, Verdict
from causalcast.runtime.envelope import SINGLE
from tests.runtime.internals import known_clocks

SECOND = 10**9


@pytest.fixture
def clock(monkeypatch):
    """The true time, and the error of the machine whose code runs."""
    clock = SimpleNamespace(now=10**6 * SECOND, error=0)
    stand_in = SimpleNamespace(
        time_ns=lambda: clock.now + clock.error, monotonic_ns=lambda: clock.now, monotonic=lambda: clock.now / SECOND
    )
    monkeypatch.setattr(module, "time", stand_in)
    return clock


class ModelBus:
    def __init__(self, clock, error):
        self.clock, self.error = clock, error
        self.use()
        self.fence = Fence()
        self.started_at = clock.now
        self.got = set()
        self.past = set()
        """All causes of what it has got or sent."""
        self.seen = set()
        """What its present member has been delivered."""

    def use(self):
        self.clock.error = self.error
        self.clock.now += 1000

    def send(self, messages):
        self.use()
        number = len(messages)
        envelope = self.fence.header(SINGLE, 1)
        messages.append(SimpleNamespace(envelope=envelope, past={*self.past}, ordered={*self.seen}, at=self.clock.now))
        for each in (self.got, self.past, self.seen):
            each.add(number)

    def receive(self, number, messages):
        """Deliver a message as a protocol would: behind its causes since the last eviction of its sender."""
        message = messages[number]
        for each in sorted(message.ordered - self.seen):
            if each not in self.seen:
                yield from self.receive(each, messages)
        self.use()
        self.seen.add(number)
        verdict = self.fence.judge(message.envelope)
        yield number, verdict
        if verdict is Verdict.DELIVER:
            self.got.add(number)
            self.past |= message.past | {number}

    def meet(self, other):
        other.use()
        readings = other.fence.readings()
        self.use()
        self.fence.learn(readings)


@pytest.mark.parametrize("most_error_s", [0, 5, 86_400])
@pytest.mark.parametrize("seed", range(40))
def test_nothing_comes_twice_or_after_its_effects_and_nothing_that_is_owed_is_dropped_silently(
    seed, most_error_s, clock
):
    chance = random.Random(seed)
    errors = [chance.randint(-most_error_s, most_error_s) * SECOND for _ in range(4)]
    buses = [ModelBus(clock, error) for error in errors]
    messages = []
    delivered = 0
    for _ in range(300):
        clock.now += chance.choice((0, SECOND // 100, SECOND, 30 * SECOND))
        place = chance.randrange(len(buses))
        bus = buses[place]
        match chance.choices(("send", "receive", "meet", "evict", "restart"), (30, 50, 15, 3, 2))[0]:
            case "send":
                bus.send(messages)
            case "meet":
                bus.meet(chance.choice(buses))
            case "evict":
                bus.fence.member_was_evicted()
                bus.seen = set()
            case "restart":
                buses[place] = ModelBus(clock, errors[place])
            case "receive" if unseen := sorted(set(range(len(messages))) - bus.seen):
                for number, verdict in bus.receive(chance.choice(unseen), messages):
                    is_owed = messages[number].at > bus.started_at
                    assert verdict is not Verdict.DELIVER or number not in bus.past
                    assert verdict is not Verdict.OUTDATED or not is_owed
                    delivered += verdict is Verdict.DELIVER
    assert delivered > 10


def test_a_restarted_bus_drops_what_a_known_sender_has_published_before_without_a_gap(clock):
    messages = []
    sender = ModelBus(clock, -300 * SECOND)
    sender.send(messages)
    clock.now += SECOND // 10
    reader = ModelBus(clock, 0)
    sender.send(messages)
    reader.meet(sender)
    assert [verdict for _, verdict in reader.receive(1, messages)] == [Verdict.OUTDATED, Verdict.DELIVER]


def test_an_envelope_that_is_cut_short_causes_a_gap():
    assert Fence().judge(SINGLE) is Verdict.TOO_LATE


def test_the_table_of_clocks_is_bounded(clock):
    bus = ModelBus(clock, 0)
    for _ in range(KNOWN_CLOCKS + 10):
        bus.meet(ModelBus(clock, 0))
    assert known_clocks(bus.fence) == KNOWN_CLOCKS
