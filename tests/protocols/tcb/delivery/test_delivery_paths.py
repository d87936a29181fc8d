"""The three paths of a delivery in `TCBOrdering` give the same events and the same state."""

import random

import pytest

from causalcast.model import Delivered, Roster, Stable
from causalcast.protocols.tcb.state.phantoms import PHANTOM_TIMER
from causalcast.protocols.tcb.wire.messages import DottedMessage
from tests.protocols.tcb.worlds import SEEDS, STACK


class Peer:
    """A process with a port that only records. `hand_over` is the way in which it gets a batch of messages."""

    def __init__(self, name, roster, hand_over):
        self.name = name
        self.hand_over = hand_over
        self.links = {other: [] for other in roster.others(name)}
        self.queue = []
        self.taken = []
        self.process = STACK.process(self, roster)
        self.process.start()

    def send(self, destinations, message):
        for name in destinations:
            self.links[name].append(message)

    def deliver(self, message):
        self.queue.append(Delivered(message))

    def stable(self, tag, topic=""):
        self.queue.append(Stable(tag, topic))

    def set_timer(self, delay_ns, timer):
        """Phantoms are sent when the test says so."""

    def cancel_timer(self, timer):
        """See `set_timer`."""

    def take_all(self):
        for event in self.queue:
            self.process.take(event)
            tag = event.tag if isinstance(event, Stable) else event.message.tag
            self.taken.append((event, tag.context, tag.counts))
        self.queue.clear()


def by_the_general_path(process, sender, batch):
    for message in batch:
        if isinstance(message, DottedMessage):
            process.ordering.accept(message)
            process.ordering.finish_step()
        else:
            process.receive(sender, message)


def one_by_one(process, sender, batch):
    for message in batch:
        process.receive(sender, message)


def in_bursts(process, sender, batch):
    messages = iter(batch)
    while (other := process.ordering.follow(sender, messages)) is not None:
        process.receive(sender, other)


def outcome(seed, hand_over):
    """What each member has taken, keeps and has still to send, after random bursts, takes and phantoms."""
    draw = random.Random(seed)
    roster = Roster("abcd"[: 2 + seed % 3])
    peers = [Peer(name, roster, hand_over) for name in roster]
    for step in range(400):
        one, other = draw.sample(peers, 2)
        match draw.choice(("broadcast", "receive", "receive", "receive", "take", "take", "phantom")):
            case "broadcast":
                for number in range(draw.choice((1, 2, 30))):
                    one.process.broadcast(b"%d.%d" % (step, number), draw.choice(("", "", "topic")))
            case "receive":
                link = other.links[one.name]
                batch = link[: draw.randint(1, 60)]
                del link[: len(batch)]
                one.hand_over(one.process, other.name, batch)
            case "take":
                one.take_all()
            case "phantom":
                one.process.timer(PHANTOM_TIMER)
    for peer in peers:
        peer.take_all()
    return [(peer.taken, peer.process.tables(), peer.links) for peer in peers]


@pytest.mark.parametrize("quick_path", [one_by_one, in_bursts])
def test_a_quick_path_does_what_the_general_path_does(quick_path):
    for seed in SEEDS:
        expected = outcome(seed, by_the_general_path)
        assert any(isinstance(event, Stable) for taken, _, _ in expected for event, _, _ in taken)
        assert outcome(seed, quick_path) == expected, f"seed {seed}"
