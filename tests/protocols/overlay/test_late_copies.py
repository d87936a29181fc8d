"""Plumtree recognises a late copy of a message for as long as its `Retention` says, and then forgets the origin."""

from types import SimpleNamespace

import pytest

from causalcast.protocols.overlay.history.retention import Retention
from causalcast.protocols.overlay.path import PathMessage
from causalcast.protocols.overlay.plumtree import Plumtree


class Member:
    """A member without neighbours, which is its own port. All its timers expire at the end of a period."""

    def __init__(self, retention):
        self.timers = []
        self.delivered = []
        self.tree = Plumtree(self, SimpleNamespace(neighbours=()), retention)
        self.tree.upward = self.delivered.append

    def send(self, destinations, message):
        pass

    def set_timer(self, delay_ns, timer):
        self.timers.append(timer)

    def wait(self, periods):
        for _ in range(periods):
            due, self.timers = self.timers, []
            for timer in due:
                self.tree.timer(timer)


@pytest.mark.parametrize("forget_after", [1, 2, 4])
@pytest.mark.parametrize("phase", range(4))
def test_a_late_copy_is_not_delivered_and_a_silent_origin_is_forgotten_in_the_end(forget_after, phase):
    member = Member(Retention(forget_after=forget_after))
    earlier, message = PathMessage("a", 1, b""), PathMessage("b", 1, b"")
    member.tree.receive("peer", earlier)
    member.wait(phase)
    member.tree.receive("peer", message)
    member.wait(forget_after)
    member.tree.receive("slow peer", message)
    assert member.delivered == [earlier, message]
    member.wait(forget_after)
    assert not member.tree.knows("b")
    assert not member.timers
