"""Spray, as it runs on sockets, stays in one piece although links are slow or cannot be dialled."""

import pytest

from causalcast.protocols.overlay.membership.arcs import REPLY_NS, ROUND_TIMER, Exchange, Meet
from tests.protocols.overlay.judged import reached
from tests.protocols.overlay.slow_group import JOINED_S, SlowGroup


@pytest.mark.parametrize("delay_s", [0, 20])
@pytest.mark.parametrize("size", [4, 5])
def test_exchanges_lose_no_arc_and_leave_one_overlay(size, delay_s):
    for seed in range(50):
        group = SlowGroup(size, seed, delay_s)
        while group.events[0][0] < JOINED_S:
            group.step()
        arcs = sum(len(each.arcs) for each in group.members.values())
        while group.events:
            group.step()
        assert sum(len(each.arcs) for each in group.members.values()) == arcs, seed
        assert reached({name: set(each.neighbours) for name, each in group.members.items()}) == size, seed


@pytest.mark.parametrize(("view", "mixed"), [("bc", "bc"), ("bcdd", "cdde"), ("bcdde", "bcdde"), ("bcc", "bce")])
def test_a_small_view_gives_up_no_last_arc_for_a_stranger(view, mixed):
    member = SlowGroup(5, 0, 0).members["a"]
    member.above.is_safe = lambda _: False  # No exchange begins.
    member.adopt(view, (), lambda _: ["e"])
    for _ in range(member.parameters.mix_every):
        member.timer(ROUND_TIMER)
    member.receive("e", Meet(True))
    assert "".join(member.arcs) == mixed


@pytest.mark.parametrize("has_lasted", [False, True])
def test_an_arc_whose_link_never_comes_about_goes_back_to_its_giver(has_lasted):
    group = SlowGroup(3, 0, 0)
    group.events.clear()
    taker, giver, _ = group.members.values()
    taker.adopt("", "b", lambda _: [])
    giver.adopt("", "a", lambda _: [])
    taker.receive("b", Exchange(False, ("b", "c")))
    while has_lasted and group.events:
        group.step()
    taker.link_down("c")
    while group.events:
        group.step()
    assert ("c" in giver.arcs) != has_lasted


def test_a_link_on_which_an_exchange_gets_no_reply_is_opened_anew():
    group = SlowGroup(2, 0, 0)
    group.events.clear()
    member, partner = group.members.values()
    member.adopt("b", "", lambda _: [])  # The partner knows nothing of this link.
    member.timer(ROUND_TIMER)
    while group.events and not partner.neighbours:
        group.step()
    assert (list(member.neighbours), list(partner.neighbours)) == (["b"], ["a"])
    assert group.now == pytest.approx(REPLY_NS / 1e9, abs=member.parameters.round_ns / 1e9)
