"""Members that treat spans as one give the same events, messages and state as those with only single messages."""

import itertools
import random
from collections import Counter, deque

import pytest
from msgspec.structs import replace

from causalcast.model import Delivered, ProtocolViolationError, Roster, Stable
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.snapshots.snapshot import decode_state
from causalcast.protocols.tcb.state import backlog
from causalcast.protocols.tcb.wire.messages import DottedMessage
from causalcast.protocols.tcb.wire.spans import MessageSpan
from tests.protocols.tcb.worlds import SEEDS, STACK

NEVER = 10**9
"""As `SPAN_LEAST`, it keeps all spans out of the graph."""


class Member:
    """A process with a port that only records."""

    def __init__(self, name, founders):
        self.name = name
        self.roster = Roster(founders)
        self.links = {}
        self.queue = deque()
        self.timers = {}
        self.log = []
        """All that the process has sent, and its application has taken."""
        self.adopt(STACK.process(self, self.roster))

    def adopt(self, process):
        self.process = process
        self.protocol = TCBProtocol(process, None, process.ordering.ledger.backlog.store)
        self.protocol.enqueue_with(self.queue.extend)

    def send(self, destinations, message):
        self.log.append((tuple(destinations), repr(message)))
        for name in destinations:
            self.links.setdefault(name, deque()).append(message)

    def deliver(self, message):
        self.queue.append(Delivered(message))

    def stable(self, tag, topic=""):
        self.queue.append(Stable(tag, topic))

    def announce(self, event):
        self.queue.append(event)

    def set_timer(self, _delay_ns, timer):
        self.timers[timer] = None

    def cancel_timer(self, timer):
        self.timers.pop(timer, None)

    def retire(self):
        self.timers.clear()

    def state(self):
        """The snapshot, without the order in which the graph keeps its nodes."""
        state = decode_state(self.process.ordering.snapshot())
        return repr(replace(state, nodes=sorted(state.nodes, key=lambda node: (node.column, node.counter))))


def follows(message, previous):
    are_messages = type(message) is type(previous) is DottedMessage
    return are_messages and message == DottedMessage(
        previous.origin,
        previous.counter + 1,
        ((previous.origin, previous.counter),),
        message.payload,
        topic=previous.topic,
        digest=message.digest,
    )


def dot_of(event):
    tag = event.message.tag if type(event) is Delivered else getattr(event, "tag", None)
    return type(event), tag and (tag.origin, tag.counter)


class Run:
    """A group, and the steps of a schedule. With `spans`, each step uses them wherever it can."""

    def __init__(self, founders, *, spans):
        self.members = {name: Member(name, founders) for name in founders}
        self.spans = spans
        self.used = Counter()

    def broadcast(self, name, count, topic=""):
        member = self.members[name]
        payloads = [b"%d" % number for number in range(count if member.protocol.is_member else 0)]
        while payloads:
            member.log.append(repr(member.process.broadcast(payloads.pop(0), topic)))
            self.used["own"] += member.process.ordering.ledger.graph.growing is not None
            tags = member.protocol.next_tags(len(payloads) // 2)
            messages = member.protocol.extend_span(tags, payloads[: len(tags)]) if tags else None
            for tag, message in zip(tags, messages or (), strict=False):
                member.send(member.protocol.gauges.neighbours, message)
                member.log.append(repr(tag))
                del payloads[0]
                self.used["own at once"] += 1

    def carry(self, sender, name, most):
        member = self.members[name]
        link = self.members[sender].links.get(name, ())
        batch = deque(link.popleft() for _ in range(min(most, len(link))))
        while batch:
            burst = [batch.popleft()]
            member.process.receive(sender, burst[0])
            while self.spans and batch and follows(batch[0], burst[-1]):
                burst.append(batch.popleft())
            if len(burst) > 1:
                payloads = [message.payload for message in burst[1:]]
                span = MessageSpan(burst[1].counter, burst[1].topic, payloads, burst[0].digest, burst[-1].digest)
                assert span.unfolded(sender) == burst[1:]
                member.protocol.receive_span(sender, span)
                self.used["received"] += sender in member.protocol.spans

    def carry_singly(self, sender, name, most):
        """Carry single frames, as a link does that resends them, on the host's path for those."""
        member = self.members[name]
        link = self.members[sender].links.get(name, ())
        messages = iter([link.popleft() for _ in range(min(most, len(link)))])
        had_spans = sender in member.protocol.spans
        while (message := member.protocol.follow(sender, messages)) is not None:
            member.process.receive(sender, message)
        self.used["folded"] += sender in member.protocol.spans and not had_spans

    def take(self, name, most):
        member = self.members[name]
        events = deque(member.queue.popleft() for _ in range(min(most, len(member.queue))))
        member.log += map(repr, events)
        while events:
            event = events.popleft()
            member.process.take(event)
            kind, dot = dot_of(event)
            span = []
            for step in range(1, 1 + member.protocol.following(event)):
                if not events or dot_of(events[0]) != (kind, (dot[0], dot[1] + step)):
                    break
                span.append(events.popleft())
            if span:
                member.protocol.take_span(span)
                self.used[kind] += 1
                self.used["of a page"] += kind is Stable and bool(member.process.tables()["pages"])

    def fire(self, name):
        member = self.members[name]
        for timer in list(member.timers):
            if member.timers.pop(timer, True) is None:
                member.process.timer(timer)

    def join(self, contact):
        if self.members[contact].protocol.is_member:
            name = f"j{len(self.members)}"
            self.members[name] = Member(name, [name])
            self.members[name].process.join(contact)

    def leave(self, name):
        if self.members[name].protocol.is_member:
            self.members[name].process.leave()

    def suspect(self, name, other):
        self.members[name].process.suspect(other)

    def park(self, name, other):
        self.members[name].protocol.park(other)

    def multicast(self, name):
        if self.members[name].protocol.is_member and not self.members[name].protocol.multicast.is_on:
            self.members[name].protocol.step("begin", "")

    def restart(self, name):
        member = self.members[name]
        member.timers.clear()
        member.adopt(STACK.recover(member, member.roster, member.process.snapshot()))
        member.protocol.begin_run(len(member.log))

    def rest(self):
        for _ in range(3):
            for sender, name in itertools.permutations(self.members, 2):
                self.carry(sender, name, NEVER)
            for name in self.members:
                self.take(name, NEVER)
                self.fire(name)

    def outcome(self):
        return [(each.log, list(map(repr, each.queue)), each.process.tables()) for each in self.members.values()]


def drawn(seed, *, spans):
    """A random schedule. Every second seed also has joins, leaves, evictions, restarts and parked members."""
    draw = random.Random(seed)
    run = Run("abcd"[: 2 + seed % 3], spans=spans)
    weights = {"broadcast": 20, "carry": 45, "carry_singly": 15, "take": 30, "fire": 10}
    if seed % 2:
        weights |= {"join": 0.6, "leave": 0.2, "suspect": 0.2, "park": 0.6, "restart": 1, "multicast": 0.2}
    for step in draw.choices(list(weights), list(weights.values()), k=250):
        one, other = draw.sample(list(run.members), 2)
        count = draw.choice((1, 3, 9, 40))
        arguments = {
            "broadcast": (count, draw.choice(("", "", "topic"))),
            "carry": (other, 3 * count),
            "carry_singly": (other, 3 * count),
            "take": (5 * count,),
            "suspect": (other,),
            "park": (other,),
        }
        getattr(run, step)(one, *arguments.get(step, ()))
    return run


@pytest.mark.sampled(1)
@pytest.mark.parametrize("page_weight", [2 * 2**20, 8_000])
def test_spans_change_nothing_in_random_schedules(limits, page_weight):
    limits(backlog, PAGE_WEIGHT=page_weight, MARKS=6)
    used = Counter()
    for seed in SEEDS:
        outcomes = []
        for least in (NEVER, 1 + seed % 4):
            limits(SPAN_LEAST=least, SPAN_MOST=25)
            run = drawn(seed, spans=least != NEVER)
            states = [each.state() for each in run.members.values()]
            midway = repr((run.outcome(), states))
            run.rest()
            outcomes.append((midway, run.outcome(), [each.state() for each in run.members.values()]))
        is_same = outcomes[0] == outcomes[1]  # pytest would take minutes to show the difference
        assert is_same, f"seed {seed}"
        used += run.used
    assert used.keys() >= {"own", "own at once", "received", "folded", Delivered, Stable}
    assert used["of a page"] or page_weight > 8_000


@pytest.mark.parametrize("least", [1, 3])
@pytest.mark.parametrize("topics", [("",), ("one", "one", "other")])
def test_spans_change_nothing_when_a_parked_member_catches_up_from_pages(limits, topics, least):
    limits(backlog, PAGE_WEIGHT=20_000, MARKS_WHILE_ABSENT=2)
    limits(SUPPLY_WEIGHT=100_000, SPAN_MOST=12)
    outcomes = []
    for span_least in (NEVER, least):
        limits(SPAN_LEAST=span_least)
        run = Run("abc", spans=span_least != NEVER)
        run.park("a", "c")
        run.park("b", "c")
        for turn in range(9):
            sender, other = ("ab", "ab", "ba")[turn % 3]
            run.broadcast(sender, 31, topics[turn % len(topics)])
            run.carry(sender, other, NEVER)
            run.take(other, 25 + 5 * turn)
        assert run.members["a"].process.tables()["pages"] > 5
        midway = [each.state() for each in run.members.values()]
        for _ in range(20):
            run.rest()
        assert [each.process.tables()["graph"] for each in run.members.values()] == [0, 0, 0]
        outcomes.append((midway, run.outcome(), [each.state() for each in run.members.values()]))
    is_same = outcomes[0] == outcomes[1]
    assert is_same
    assert run.used["of a page"]


def test_a_burst_is_a_span_from_its_second_message_if_the_previous_burst_was_long(limits):
    limits(SPAN_LEAST=4)
    run = Run("abc", spans=True)
    graph = run.members["a"].process.ordering.ledger.graph

    def longest_span_of_a_burst(length):
        run.rest()
        run.broadcast("a", length)
        return max((len(span.tags) for span in graph.spans.get("a", ())), default=0)

    assert [longest_span_of_a_burst(length) for length in (4, 12, 12, 3, 3)] == [0, 8, 11, 2, 0]


def interleavings(programs):
    """Every order of the steps of `programs` that keeps the order within each."""
    if not any(programs):
        yield ()
    for index, program in enumerate(programs):
        if program:
            for rest in interleavings([*programs[:index], program[1:], *programs[index + 1 :]]):
                yield (program[0], *rest)


SMALL_CASES = {
    "an answer names the middle of a span": [
        [("carry", "a", "b", 4), ("take", "b", 3), ("broadcast", "b", 3)],
        [("carry", "b", "c", 9), ("take", "c", 4)],
        [("carry", "a", "c", 9)],
    ],
    "a phantom waits for the middle of a span": [
        [("carry", "a", "b", 9), ("take", "b", 4), ("fire", "b"), ("carry", "b", "c", 9)],
        [("carry", "a", "c", 3), ("carry", "a", "c", 9)],
        [("broadcast", "a", 2)],
    ],
    "the origin is evicted": [
        [("carry", "a", "b", 9), ("take", "b", 3)],
        [("suspect", "b", "a"), ("carry", "b", "c", 9)],
        [("carry", "a", "c", 4)],
    ],
    "somebody joins": [
        [("join", "b"), ("carry", "j3", "b", 1), ("carry", "b", "a", 9), ("broadcast", "a", 3)],
        [("carry", "a", "b", 9), ("take", "b", 9)],
    ],
}


@pytest.mark.parametrize("case", SMALL_CASES)
def test_spans_change_nothing_in_any_schedule_of_a_small_case(limits, case):
    for schedule in interleavings(SMALL_CASES[case]):
        outcomes = []
        for least in (NEVER, 1):
            limits(SPAN_LEAST=least)
            run = Run("abc", spans=least != NEVER)
            for step, *arguments in (("broadcast", "a", 6), *schedule):
                getattr(run, step)(*arguments)
            run.rest()
            outcomes.append((run.outcome(), [each.state() for each in run.members.values()]))
        assert run.used["own"]
        assert outcomes[0] == outcomes[1], schedule


@pytest.mark.parametrize("wrong", [{"payloads": []}, {"payloads": [b"other"] * 5}, {"base": 7}, {"topic": "other"}])
def test_a_span_that_does_not_fit_its_digest_is_refused_whole(wrong):
    run = Run("abc", spans=True)
    run.broadcast("a", 6)
    first, *rest = run.members["a"].links["b"]
    run.carry("a", "b", 1)
    span = MessageSpan(2, "", [message.payload for message in rest], first.digest, rest[-1].digest)
    with pytest.raises(ProtocolViolationError, match="a:2"):
        run.members["b"].protocol.receive_span("a", replace(span, **wrong))
    assert len(run.members["b"].queue) == 1
