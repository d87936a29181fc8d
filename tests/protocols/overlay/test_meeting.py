"""A member looks for neighbours at the address of a restarted seed, while that seed joins through it."""

import random
from collections import defaultdict, deque

import pytest

from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.overlay.stacks import OVERLAY_STACKS


class Node:
    """The port of one process, on FIFO links without timers."""

    def __init__(self, name, chosen, links, seed):
        self.name, self.links, self.random, self.payloads = name, links, random.Random(seed), []
        self.process = chosen.process(self, Roster((name,)))
        self.process.start()

    def now_ns(self):
        return 0

    def send(self, destinations, message):
        for each in destinations:
            self.links[self.name, each].append(message)

    def deliver(self, message):
        self.payloads.append(message.payload)

    def ignore(self, *_):
        pass

    def disconnect(self, peer):
        assert peer not in self.process.membership.neighbours

    announce = connect = set_timer = cancel_timer = ignore


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", [each.name for each in OVERLAY_STACKS if each.session_links])
def test_a_joiner_that_its_contact_has_just_found_gets_in(name):
    for seed in range(300):
        draw, links = random.Random(seed), defaultdict(deque)
        nodes = {each: Node(each, stack(name), links, seed) for each in "abj"}

        def carry(steps=10_000, draw=draw, links=links, nodes=nodes):
            for _ in range(steps):
                if busy := [link for link, waiting in links.items() if waiting]:
                    sender, receiver = link = draw.choice(busy)
                    nodes[receiver].process.receive(sender, links[link].popleft())
                else:
                    return

        nodes["b"].process.join("a")
        carry()
        nodes["j"].process.join("a")
        for finder in draw.sample("ab", draw.randint(1, 2)):
            carry(draw.randrange(3))
            nodes[finder].process.membership.meet("j")
        carry()
        assert nodes["j"].process.membership.member, seed
        for node in nodes.values():
            node.process.broadcast(node.name.encode())
        carry()
        for each, node in nodes.items():
            assert sorted(node.payloads) == [other.encode() for other in nodes if other != each], seed
            assert all(each in nodes[peer].process.membership.neighbours for peer in node.process.membership.neighbours)
