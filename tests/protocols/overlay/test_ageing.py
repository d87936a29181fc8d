"""The views of Spray, as it runs on sockets, do not drift with the number of members that have come and gone."""

from functools import partial
from statistics import mean
from types import SimpleNamespace

import pytest

from causalcast.model import Roster
from causalcast.protocols.overlay.membership.spray import Spray
from tests.protocols.overlay.slow_group import Port, SlowGroup

SEEDS = "abc"
SIZE = 24


def ignore(*_):
    pass


GONE = SimpleNamespace(receive=ignore, timer=ignore, link_down=ignore)


class ChurningGroup(SlowGroup):
    """Three seeds, and members that join through any of them."""

    def __init__(self, seed):
        super().__init__(len(SEEDS), seed, delay_s=0)
        self.running = list(SEEDS)
        self.wait(1)

    def wait(self, seconds):
        end = self.now + seconds
        while self.events and self.events[0][0] <= end:
            self.step()
        self.now = end

    def join(self, then_s, contacts=SEEDS):
        name = f"m{len(self.members)}"
        port = Port(self, name)
        port.retire = ignore
        member = self.members[name] = Spray(port, Roster((name,)), seeds=True)
        member.above = SimpleNamespace(neighbour_up=ignore, neighbour_down=ignore)
        member.start()
        member.join(self.random.choice(contacts))
        self.running.append(name)
        self.wait(then_s)
        return name

    def leave_or_crash(self, name):
        if self.random.random() < 0.5:
            self.members[name].leave()
        self.members[name] = GONE
        self.running.remove(name)
        for other in self.running:
            self.at(self.now, partial(self.members[other].link_down, name))
        self.wait(0)

    def grow(self, size):
        while len(self.running) < size:
            self.join(then_s=0.05)
        self.wait(130)


def links_after(history):
    """The mean number of a member's links in groups that grow to `SIZE` after their `history`."""
    links = []
    for seed in range(5):
        group = ChurningGroup(seed)
        history(group)
        group.grow(SIZE)
        links += [len(group.members[name].neighbours) for name in group.running]
    return mean(links)


@pytest.mark.parametrize("size", [len(SEEDS), SIZE])
@pytest.mark.parametrize(("life_s", "most_growth"), [(0.01, 1.15), (3, 1.5)])
def test_short_jobs_leave_few_links_behind(size, life_s, most_growth):
    def run_jobs(group):
        group.grow(size)
        for _ in range(150):
            group.leave_or_crash(group.join(then_s=life_s))

    assert links_after(run_jobs) <= most_growth * links_after(lambda group: group.grow(size))


def test_replacing_all_members_many_times_keeps_four_to_eight_links_for_each():
    def replace_members(group):
        group.grow(SIZE)
        for _ in range(200):
            group.leave_or_crash(group.running[len(SEEDS)])
            # With several contacts, the group relies on its hosts to merge the parts that form around them.
            group.join(then_s=2, contacts=SEEDS[:1])

    assert 4 <= links_after(replace_members) <= 8
