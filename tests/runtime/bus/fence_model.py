"""A model of buses around the real `Fence`, on the weakest protocol that keeps its own guarantee.

    python -m tests.runtime.bus.fence_model exhaustive BUSES MESSAGES EVICTIONS DIRECT_FRAMES [small]
    python -m tests.runtime.bus.fence_model seeded FIRST COUNT

The protocol may give a member any message that it has not passed yet. That passes the causes which the sender's member
knew, so they come first or never. This one rule covers joins, unread topics, losses and any delay. An eviction makes
the protocol forget everything. With `per_topic`, both the protocol and the guarantee hold only within a topic.
A direct frame passes all that its sender's member has passed, and gives its receiver the sender's causal past.

| Check | What must hold |
|---|---|
| order | No bus gets a message that is in its causal past. This includes duplicates. |
| silent | A message is dropped without a gap only if it was published before the subscription began. |
| unrelated | A dropped message was in an evicted bus's past, unless that bus had missed a cause or met a limit. |
| young | A message is dropped as old only if it is older than the process, unless one of the two was paused. |
| repeat | A process gets no older message of a sender that a hello has told of, within the limits of rule 6. |
| mute | After the empty envelopes have arrived, or a hello of the receiver, every bus is heard. |
| size | The tables and headers stay within their limits, and headers become small again. |
"""

import copy
import random
import sys
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from causalcast.runtime.bus import fence as product
from causalcast.runtime.envelope import ENTRY, HEADER_BYTES, SINGLE
from tests.runtime.internals import fence_tables, is_behind_fence, is_below_floor

SECOND = 10**9
YEAR = 365 * 86_400 * SECOND
SLACK_NS = 1000
"""Covers the nanoseconds that timestamps and numbers gain while the clocks stand still."""
SMALL = {"SENDERS": 2, "PARENTS": 1, "FENCE_ENTRIES": 1}


class ViolationError(Exception):
    """A check of the model has failed."""


def require(holds, check):
    if not holds:
        raise ViolationError(check)


def load(limits, mutant=None):
    """Return a copy of the fence's module with these limits, and with one text replaced by another."""
    source = Path(product.__file__).read_text()
    if mutant:
        assert source.count(mutant[0]) == 1, f"the fence no longer has {mutant[0]!r} exactly once"
        source = source.replace(*mutant)
    module = ModuleType("fence_under_test")
    exec(source, vars(module))
    vars(module).update(limits)
    return module


# ---------------------------------------------------------------------- every execution within small bounds


class BusState(NamedTuple):
    """One bus of the exhaustive search. A set of messages is a bit mask."""

    fence: int
    passed: int = 0
    past: int = 0
    own: int = 0
    """What the bus has itself read or sent."""


class State(NamedTuple):
    buses: tuple[BusState, ...]
    sent: tuple[tuple[bytes, int, int], ...] = ()
    """Each message's envelope, what the protocol orders before it, and its causes."""
    evictions: int = 0
    frames: int = 0
    fenced: int = 0
    """The pasts of the evicted buses. It is -1, which is all messages, once one of them had missed a cause."""


def with_bus(buses, place, bus):
    return (*buses[:place], bus, *buses[place + 1 :])


class Search:
    """Visits every state of rules 1 to 3 and 7, with clocks that stand still."""

    def __init__(self, buses, messages, evictions, frames, limits, mutant=None):
        self.module = load(limits, mutant)
        self.frames = frames
        self.messages = messages
        self.evictions = evictions
        self.fences = []
        self.numbers = {}
        self.call = cache(self._call)
        fences = (self.module.Fence(number, int, int) for number in range(1, buses + 1))
        self.start = State(tuple(BusState(self._intern(each)) for each in fences), fenced=-1 if limits else 0)

    def run(self):
        """Return the number of states. Raises `ViolationError`."""
        seen = {self.start}
        stack = [self.start]
        while stack:
            state = stack.pop()
            for place in range(len(state.buses)):
                if place and state.buses[place - 1] == self.start.buses[place - 1]:
                    break  # unused buses are alike
                for bus, changes in (*self._steps(state, state.buses[place]), *self._direct_steps(state, place)):
                    after = state._replace(**changes)
                    after = after._replace(buses=with_bus(after.buses, place, bus))
                    if after not in seen:
                        seen.add(after)
                        stack.append(after)
        return len(seen)

    def _steps(self, state, bus):
        fence, passed, past, own = bus
        sent = state.sent
        if len(sent) < self.messages:
            bit = 1 << len(sent)
            after, envelope = self.call(fence, "header", SINGLE, 1)
            yield BusState(after, passed | bit, past | bit, own | bit), {"sent": (*sent, (envelope, passed, past))}
        if state.evictions < self.evictions and past:
            after, _ = self.call(fence, "member_was_evicted")
            missed = past & ~own
            changes = {"evictions": state.evictions + 1, "fenced": -1 if missed else state.fenced | past}
            yield BusState(after, 0, past, own), changes
        for index, (envelope, ordered, causes) in enumerate(sent):
            if passed & (bit := 1 << index):
                continue
            after, verdict = self.call(fence, "judge", envelope)
            if verdict is self.module.Verdict.DELIVER:
                require(not past & bit, "order")
                yield BusState(after, passed | ordered | bit, past | causes | bit, own | bit), {}
            else:
                require(verdict is self.module.Verdict.TOO_LATE, "silent")
                require(state.fenced & bit, "unrelated")
                yield BusState(after, passed | ordered | bit, past, own), {}

    def _direct_steps(self, state, place):
        """Yield the results of a direct frame from each other bus to the bus at `place`."""
        receiver = state.buses[place]
        for other, sender in enumerate(state.buses):
            if other != place and sender.past and state.frames < self.frames:
                sender_after, header = self.call(sender.fence, "direct_header")
                after, verdict = self.call(receiver.fence, "judge", header, is_direct=True)
                require(verdict is self.module.Verdict.DELIVER, "mute")
                bus = BusState(after, receiver.passed | sender.passed, receiver.past | sender.past, receiver.own)
                buses = with_bus(state.buses, other, sender._replace(fence=sender_after))
                yield bus, {"buses": buses, "frames": state.frames + 1}

    def _call(self, number, method, *arguments, **named):
        fence = copy.deepcopy(self.fences[number])
        result = getattr(fence, method)(*arguments, **named)
        fence.must_lift = False  # it changes no verdict
        return self._intern(fence), result

    def _intern(self, fence):
        key = repr([sorted(each.items()) if type(each) is dict else each for each in vars(fence).values()])
        if key not in self.numbers:
            self.numbers[key] = len(self.fences)
            self.fences.append(fence)
        return self.numbers[key]


# ---------------------------------------------------------------------- long executions with restarts and clocks


@dataclass(eq=False)
class Process:
    """One run of a bus, and what the oracle knows of it. A set of messages is a bit mask."""

    born_at: int
    stood: int
    """For how long its monotonic clock has not counted."""
    error: int
    """How far its wall clock is ahead."""
    fence: object = None
    owed: int | None = None
    """The index of the first message after its subscription began."""
    own: int = 0
    passed: int = 0
    past: list = field(default_factory=lambda: [0, 0])
    """By topic."""
    saw: dict = field(default_factory=dict)
    """By sender, how many messages existed at a sighting and how late that was, or `None` if that is unclear."""
    met: set = field(default_factory=set)
    told: dict = field(default_factory=dict)
    """The senders whose floor must be exact, each with the delay of its sighting."""
    proved: int = 0
    """The messages that a hello had reached before the subscription began."""
    risky: set = field(default_factory=set)
    """The senders whose floor a pause may have raised."""
    has_stood: bool = False
    is_unaware: bool = False
    """Whether neither of its clocks shows how long it has run."""
    was_set: bool = False


class Sent(NamedTuple):
    envelope: bytes
    index: int
    topic: int
    sender: Process
    at: int
    ordered: int
    causes: int

    @property
    def bit(self):
        return 1 << self.index


class World:
    """One seeded execution. Each has its own mixture of faults, so that some are free of the excuses."""

    def __init__(self, module, seed, *, has_frames):
        self.module = module
        self.chance = chance = random.Random(seed)
        self.is_small = chance.random() < 0.4
        choices = {"SENDERS": (2, 4, 99), "PARENTS": (0, 1, 2), "FENCE_ENTRIES": (1, 2, 9)}
        for name, values in choices.items():
            setattr(module, name, chance.choice(values) if self.is_small else getattr(product, name))
        self.per_topic = chance.random() < 0.3
        self.skips = chance.choice((0, 0.2, 0.8))
        tenth = SECOND // 10
        self.steps_ns = chance.choice(((0,), (0, 1, tenth), (0, tenth, 3 * SECOND), (0, SECOND, 120 * SECOND)))
        self.error_ns = chance.choice((0, 0, 5 * SECOND, YEAR))
        faults = {"evict": 6, "restart": 5, "hello": 12, "pause": 3, "sleep": 3, "set_clock": 2}
        self.weights = {"send": 25, "receive": 50} | {kind: chance.choice((0, most)) for kind, most in faults.items()}
        if has_frames and not self.per_topic:
            self.weights |= {"send_frame": 15, "receive_frame": 15}
        self.frames = []
        self.ids = count(1)
        self.now = 0
        self.messages = []
        self.fenced = 0
        self.is_exact = not self.is_small
        self.has_stood = False
        self.buses = [self.new_bus() for _ in range(chance.randint(2, 6))]

    def run(self):
        """Play the execution. Raises `ViolationError`."""
        chance = self.chance
        for kind in chance.choices([*self.weights], [*self.weights.values()], k=chance.choice((15, 40, 120))):
            self.now += chance.choice(self.steps_ns)
            getattr(self, kind)(chance.choice(self.buses))
        self.check_at_rest()
        self.check_unnoticed_pauses()
        if "send_frame" in self.weights:
            self.check_chains_of_frames()

    def new_bus(self, error=None):
        bus = Process(
            self.now, self.now, self.chance.randint(-self.error_ns, self.error_ns) if error is None else error
        )
        bus.fence = self.module.Fence(
            next(self.ids), lambda: self.now - bus.stood, lambda: 18 * 10**17 + self.now + bus.error
        )
        if self.chance.random() < 0.3:
            self.subscribe(bus)
        return bus

    def other_than(self, bus):
        return self.chance.choice([each for each in self.buses if each is not bus])

    def subscribe(self, bus):
        if bus.owed is None:
            bus.owed = len(self.messages)

    def send(self, bus, *, has_room=False):
        room = self.chance.choice((0, 16, 10**6)) if self.is_small and not has_room else 10**6
        topic = self.chance.randrange(2) if self.per_topic else 0
        envelope = bus.fence.header(SINGLE, 1, room)
        most = ENTRY.size * (self.module.PARENTS + self.module.FENCE_ENTRIES)
        require(len(envelope) - HEADER_BYTES <= min(room, most), "size")
        alike = sum(each.bit for each in self.messages if each.topic == topic)
        message = Sent(envelope, len(self.messages), topic, bus, self.now, bus.passed & alike, bus.past[topic])
        self.messages.append(message)
        bus.passed |= message.bit
        bus.own |= message.bit
        bus.past[topic] |= message.bit
        bus.saw[bus] = (message.index + 1, 0)
        return message

    def receive(self, bus):
        if choices := [each for each in self.messages if not each.bit & bus.passed]:
            message = self.chance.choice(choices)
            for each in choices:
                if each.bit & message.ordered and not each.bit & bus.passed and self.chance.random() >= self.skips:
                    self.deliver(bus, each)
            self.deliver(bus, message)

    def deliver(self, bus, message):
        """Have the fence judge a message, check its verdict, and return whether the message was delivered."""
        self.subscribe(bus)
        kinds = self.module.Verdict
        sender = message.sender
        verdict = bus.fence.judge(message.envelope)
        bus.passed |= message.ordered | message.bit
        past, floors = fence_tables(bus.fence)
        require(past <= self.module.SENDERS + 1 and floors <= self.module.SENDERS, "size")
        require(verdict is not kinds.MALFORMED, "mute")
        require(verdict is not kinds.OUTDATED or message.index < bus.owed, "silent")
        if verdict is kinds.DELIVER:
            require(not message.bit & bus.past[message.topic], "order")
            if sender in bus.told and message.at < bus.born_at - bus.told[sender] - SLACK_NS:
                is_recent = self.now - message.at <= self.module.LATE_NS + SLACK_NS
                require(is_recent and not message.bit & bus.proved, "repeat")
            bus.past[message.topic] |= message.causes | message.bit
            bus.own |= message.bit
            bus.met.add(sender)
            bus.saw[sender] = None if sender in bus.saw else (message.index + 1, self.now - message.at)
        elif not is_behind_fence(bus.fence, message.envelope):
            is_excused = sender in bus.risky or (sender.has_stood and sender not in bus.met) or self.is_small
            require(message.at <= bus.born_at + SLACK_NS or is_excused or verdict is kinds.OUTDATED, "young")
        elif not is_below_floor(bus.fence, message.envelope):
            is_excused = not self.is_exact or self.now > self.module.FOLD_NS or self.per_topic
            require(message.bit & self.fenced or is_excused, "unrelated")
        return verdict is kinds.DELIVER

    def send_frame(self, bus):
        self.frames.append((bus.fence.direct_header(), bus.passed, bus.past[0], bus))

    def receive_frame(self, bus):
        if choices := [each for each in self.frames if each[3] is not bus]:
            header, context, causes, _ = self.chance.choice(choices)
            for each in self.messages:
                if each.bit & context and not each.bit & bus.passed and self.chance.random() >= self.skips:
                    self.deliver(bus, each)
            require(bus.fence.judge(header, is_direct=True) is self.module.Verdict.DELIVER, "mute")
            bus.passed |= context
            bus.past[0] |= causes

    def evict(self, bus):
        bus.fence.member_was_evicted()
        bus.passed = 0
        self.fenced |= bus.past[0]
        self.is_exact &= not bus.past[0] & ~bus.own

    def restart(self, bus):
        self.buses[self.buses.index(bus)] = self.new_bus()

    def hello(self, bus, peer=None):
        peer = peer or self.other_than(bus)
        bus.fence.learn(peer.fence.readings(), has_subscription=bus.owed is not None)
        for sender, sighting in {**peer.saw, peer: (len(self.messages), 0)}.items():
            is_peer = sender is peer
            if sender not in bus.met and (is_peer or sender not in bus.saw):
                bus.risky.discard(sender)
                bus.told.pop(sender, None)
                if bus.is_unaware or (not is_peer and self.has_stood):
                    bus.risky.add(sender)
                is_plain = not (self.is_small or self.has_stood or bus.was_set) and (is_peer or not self.error_ns)
                if sighting and is_plain and sender is not bus:
                    bus.told[sender] = sighting[1]
            if sighting and bus.owed is None:
                bus.proved |= sum(each.bit for each in self.messages[: sighting[0]] if each.sender is sender)
            if sender is not bus:
                bus.saw[sender] = sighting if is_peer or sender not in bus.saw else None
        bus.met.add(peer)
        if self.chance.random() < 0.3:
            self.subscribe(bus)

    def pause(self, bus, *, wall_runs=False, seconds=None):
        """Let time pass in which another bus publishes, and the monotonic clock of `bus` stands still."""
        length = (seconds or self.chance.choice((3, 20))) * SECOND
        self.now += length // 2
        self.send(self.other_than(bus))
        self.now += length // 2
        bus.stood += length
        bus.error -= 0 if wall_runs else length
        bus.is_unaware |= not wall_runs or bus.was_set
        bus.has_stood = True
        self.has_stood = True

    def sleep(self, bus):
        self.pause(bus, wall_runs=True)

    def set_clock(self, bus):
        bus.error = self.chance.randint(-self.error_ns, self.error_ns)
        bus.was_set = True
        bus.is_unaware |= bus.has_stood

    def lift(self):
        self.now += 2 * SECOND
        for bus in self.buses:
            if bus.fence.take_lift():
                self.to_all(bus)

    def to_all(self, bus):
        message = self.send(bus, has_room=True)
        return [self.deliver(each, message) for each in self.buses if each is not bus]

    def check_at_rest(self):
        """One attempt may fail, but not a second. After that, an eviction and a start cost nobody a message."""
        self.now += 100 * SECOND
        for bus in self.buses:
            self.to_all(bus)
        self.lift()
        require(all(all(self.to_all(bus)) for bus in self.buses), "mute")
        first, *others = self.buses
        ahead = self.new_bus(error=2 * YEAR)
        first.fence.learn(ahead.fence.readings(), has_subscription=True)
        self.send(first)
        self.evict(first)
        self.lift()
        self.now += 400 * SECOND
        self.send(first)
        require(all(self.deliver(first, self.send(bus)) for bus in others), "mute")
        self.buses.append(new := self.new_bus())
        self.hello(new, first)
        self.now += 1
        require(self.deliver(first, self.send(new)), "mute")
        self.send(first)
        require(len(self.send(first).envelope) == HEADER_BYTES, "size")
        self.buses.append(only_publishes := self.new_bus())
        self.now += 1
        self.deliver(first, self.send(only_publishes))
        self.lift()
        require(self.deliver(first, self.send(only_publishes)), "mute")

    def check_unnoticed_pauses(self):
        """A short pause of a publisher costs a new subscriber nothing, and a long pause costs it one attempt."""
        self.error_ns = 0
        for seconds in (5, 60):
            self.buses = [publisher := self.new_bus(), contact := self.new_bus()]
            self.hello(contact, publisher)
            self.pause(publisher, seconds=seconds)
            self.buses.append(new := self.new_bus())
            self.hello(new, contact)
            self.subscribe(new)
            self.now += SLACK_NS
            require(self.deliver(new, self.send(publisher)) or seconds == 60, "mute")
            self.lift()
            late = self.send(publisher)
            self.now += 20 * SECOND * (seconds == 60)
            require(self.deliver(new, late), "mute")

    def check_chains_of_frames(self):
        """A cause that a bus gains between two frames is fenced behind their receiver, and the frames fence nothing."""
        self.skips = 1
        for way in ("sent", "read", "by a frame"):
            self.buses = origin, relay, evicted, reader = [self.new_bus() for _ in range(4)]
            self.pass_frame(relay, evicted)
            cause = self.send(relay if way == "sent" else origin, has_room=True)
            if way == "read":
                self.deliver(relay, cause)
            elif way == "by a frame":
                self.pass_frame(origin, relay)
            self.pass_frame(relay, evicted)
            self.evict(evicted)
            self.deliver(reader, self.send(evicted, has_room=True))
            self.deliver(reader, cause)
        self.buses = origin, caller, evicted, reader = [self.new_bus() for _ in range(4)]
        unrelated = self.send(origin, has_room=True)
        self.now += SECOND
        self.pass_frame(caller, reader)
        self.deliver(evicted, self.send(caller, has_room=True))
        self.evict(evicted)
        self.deliver(reader, self.send(evicted, has_room=True))
        require(self.deliver(reader, unrelated) or self.is_small, "unrelated")

    def pass_frame(self, sender, receiver):
        self.frames = []
        self.send_frame(sender)
        self.receive_frame(receiver)


def play(seeds, mutant=None, *, has_frames=False):
    """Play an execution for each seed. Raises `ViolationError`, with the seed."""
    module = load({}, mutant)
    for seed in seeds:
        try:
            World(module, seed, has_frames=has_frames).run()
        except ViolationError as violation:
            raise ViolationError(f"{violation}, seed {seed}") from None


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["exhaustive", buses, messages, evictions, frames, *small]:
            search = Search(int(buses), int(messages), int(evictions), int(frames), SMALL if small else {})
            print(f"{search.run():,} states have no violation")
        case ["seeded", first, number]:
            play(range(int(first), int(first) + int(number)), has_frames=True)
            print(f"{int(number):,} executions have no violation")
        case _:
            sys.exit(__doc__)
