"""A group of Spray's memberships, as they run on sockets, on links with delays."""

import heapq
import itertools
import random
from collections import defaultdict
from functools import partial
from unittest.mock import Mock

from causalcast.model import Roster
from causalcast.protocols.overlay.membership.spray import Spray

JOINED_S = 1


class SlowGroup:
    """Memberships alone, on FIFO links that delay each message by up to `delay_s` once all have joined."""

    def __init__(self, size, seed, delay_s):
        self.random = random.Random(seed)
        self.delay_s = delay_s
        self.now = 0
        self.events = []
        self.serials = itertools.count()
        names = "abcdefgh"[:size]
        self.members = {name: Spray(Port(self, name), Roster((name,)), seeds=True) for name in names}
        for position, member in enumerate(self.members.values()):
            member.above = Mock(spec=["neighbour_up", "neighbour_down"])
            member.start()
            if position:
                self.at(position / 20, partial(member.join, "a"))

    def at(self, time, action):
        heapq.heappush(self.events, (time, next(self.serials), action))

    def step(self):
        self.now, _, action = heapq.heappop(self.events)
        action()


class Port:
    connect = disconnect = announce = staticmethod(lambda _: None)

    def __init__(self, group, name):
        self.group = group
        self.name = name
        self.random = group.random
        self.timers = {}
        self.arrivals = defaultdict(float)

    def send(self, peers, message):
        group = self.group
        for peer in peers:
            delay_s = self.random.random() * group.delay_s if group.now > JOINED_S else 0
            self.arrivals[peer] = max(self.arrivals[peer], group.now + delay_s)
            group.at(self.arrivals[peer], partial(group.members[peer].receive, self.name, message))

    def set_timer(self, nanoseconds, timer):
        due = self.timers[timer] = self.group.now + nanoseconds / 1e9
        self.group.at(due, lambda: self.timers.get(timer) == due and self.group.members[self.name].timer(timer))

    def cancel_timer(self, timer):
        self.timers.pop(timer, None)
