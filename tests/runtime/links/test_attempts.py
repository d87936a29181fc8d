"""The numbers of a link's connections, in every short history of restarts and of changes of the dialling side."""

import itertools

import pytest

from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.transport.frames import LinkError, read_hello
from tests.runtime.links.pair import identity

STEPS = 5


class Side:
    """One member with a journal, which uses its link as `DynamicMesh` does."""

    def __init__(self, name, peer):
        self.names = name, peer
        self.generation = 0
        self.start()

    def start(self):
        name, peer = self.names
        self.generation += 1
        self.link = MemberLink(identity(name), peer, lambda _: None)
        self.is_dialling = False

    def dial(self):
        if not self.is_dialling:
            self.link.begin_generation(self.generation)
            self.is_dialling = True
        self.link.lost()
        self.link.dial()
        return read_hello(bytearray(self.link.output(1 << 16)))[0]

    def give_way(self):
        if self.is_dialling:
            self.link.yield_dialling()
            self.is_dialling = False

    def accept(self, hello):
        self.give_way()
        self.link.accept(hello)


def connect(caller, callee):
    delayed, latest = caller.dial(), caller.dial()
    callee.accept(latest)
    with pytest.raises(LinkError, match="a later connection"):
        callee.accept(delayed)


def restart(caller, callee):
    caller.start()
    connect(caller, callee)


def lose_a_crossed_dial(caller, _):
    caller.dial()
    caller.give_way()


def test_the_latest_connection_is_always_accepted_and_a_delayed_one_never():
    moves = itertools.product((connect, restart, lose_a_crossed_dial), (0, 1))
    for history in itertools.product(moves, repeat=STEPS):
        sides = Side("a", "b"), Side("b", "a")
        for move, caller in history:
            move(sides[caller], sides[1 - caller])
