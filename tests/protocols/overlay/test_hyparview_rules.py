"""What one process of HyParView says to its peers, rule by rule."""

from unittest.mock import Mock

import pytest

from causalcast.model import MembershipChanged, Roster
from causalcast.protocols.overlay.membership.hyparview import JOIN_TIMER, ROUND_TIMER, HyParView, HyParViewParameters
from causalcast.protocols.overlay.membership.hyparview_messages import (
    Answer,
    Disconnect,
    ForwardJoin,
    Join,
    Neighbour,
    Shuffle,
)
from tests.protocols.recording import RecordingPort

OF = HyParViewParameters(active=3, passive=4)


class Peer:
    """The process `me`, whose views are given as strings of one letter for each peer."""

    def __init__(self, active="", passive="", *, transfers_state=False):
        self.port = RecordingPort("me")
        self.view = HyParView(self.port, Roster(["me"]), OF)
        self.view.above = Mock(transfers_state=transfers_state)
        self.view.rest()
        self.view.adopt(active, (), lambda _: [*passive])

    @property
    def active(self):
        return "".join(sorted(self.view.neighbours))

    @property
    def passive(self):
        """Ask for the passive view by a shuffle, whose names the process then has no use for."""
        replies = self.gets(self.active[0], Shuffle("asker", 1, ("me",) * OF.passive))
        return "".join(sorted(name for _, reply in replies for name in reply.names))

    def gets(self, sender, message):
        self.view.receive(sender, message)
        return self.port.sent()

    def round(self):
        del self.port.timers[ROUND_TIMER]
        self.view.timer(ROUND_TIMER)
        return self.port.sent()

    def wake(self):
        """Let rounds begin, as they do when a member comes or goes nearby."""
        self.gets(self.active[0], Join())


def asked(sent):
    return "".join(sorted(peer for peer, message in sent if isinstance(message, Neighbour)))


@pytest.mark.parametrize("sizes", [{"active": 1}, {"passive": -1}])
def test_views_that_cannot_keep_an_overlay_together_are_refused(sizes):
    with pytest.raises(ValueError, match="at least 2 active peers"):
        HyParView(RecordingPort("me"), Roster(["me"]), **sizes)


def test_the_first_round_begins_within_one_period():
    port = RecordingPort("me")
    HyParView(port, Roster(["me"]), OF).start()
    assert 0 < port.timers[ROUND_TIMER] <= OF.round_ns


def test_a_message_of_another_layer_is_refused_by_its_name():
    with pytest.raises(Exception, match="MembershipChanged"):
        Peer().gets("a", MembershipChanged())


@pytest.mark.parametrize("transfers_state", [False, True])
def test_a_join_is_complete_with_the_answer_unless_a_state_must_follow(transfers_state):
    peer = Peer(transfers_state=transfers_state)
    peer.view.join("a")
    peer.gets("a", Answer(True))
    assert (peer.active, peer.view.member) == ("a", not transfers_state)


def test_a_joiner_refuses_others_and_tries_again_through_a_peer_that_it_has_heard_of():
    peer = Peer("", "b")
    peer.view.join("a")
    peer.port.sent()
    assert peer.gets("c", Join()) == peer.gets("c", Neighbour(True)) == [("c", Answer(False))]
    peer.gets("a", Answer(False))
    assert JOIN_TIMER in peer.port.timers
    peer.view.timer(JOIN_TIMER)
    assert peer.port.sent() == [("b", Join())]


@pytest.mark.parametrize(
    ("active", "sender", "is_high", "is_accepted"),
    [("ab", "x", False, True), ("abc", "x", False, False), ("abc", "x", True, True), ("abc", "a", False, True)],
)
def test_a_request_is_accepted_if_there_is_room_or_it_is_urgent(active, sender, is_high, is_accepted):
    peer = Peer(active)
    answer, *farewells = peer.gets(sender, Neighbour(is_high))
    assert answer == (sender, Answer(is_accepted))
    assert (sender in peer.active, len(peer.active)) == (is_accepted, OF.active)
    dropped = "".join(set(active) - set(peer.active))
    assert farewells == [(each, Disconnect(False, sender)) for each in dropped]
    assert (peer.passive, peer.port.links) == (dropped, set(peer.active))


@pytest.mark.parametrize("walk", [ForwardJoin("j", 0, ("x",)), Shuffle("x", 1, ())])
def test_a_peer_that_wrongly_takes_this_process_for_a_neighbour_is_told(walk):
    assert ("x", Disconnect(False)) in Peer("a").gets("x", walk)
    assert ("a", Disconnect(False)) not in Peer("a").gets("a", walk)


def test_the_end_of_a_walk_becomes_a_neighbour_of_the_joiner_once_that_has_agreed():
    peer = Peer("a")
    assert (asked(peer.gets("a", ForwardJoin("j", 0, ("a",)))), peer.active) == ("j", "a")
    peer.gets("j", Answer(True))
    assert peer.active == "aj"


@pytest.mark.parametrize("is_gone", [False, True])
def test_a_neighbour_that_parts_stays_in_reserve_unless_it_has_left(is_gone):
    peer = Peer("ab", "p")
    assert asked(peer.gets("b", Disconnect(is_gone))) == "p"
    assert (peer.active, peer.passive) == ("a", "p" if is_gone else "bp")


def test_a_replaced_neighbour_is_told_and_its_link_ends():
    peer = Peer("ab", "p")
    peer.view.switch_neighbour("b")
    assert peer.port.sent() == [("b", Disconnect(False)), ("p", Neighbour(False))]
    assert peer.port.links == {"a", "p"}


def test_a_full_passive_view_trades_the_names_that_it_gives_for_those_that_it_gets():
    peer = Peer("a", "pqrs")
    for names in ("wx", "yz", "uv"):
        before = set(peer.passive)
        [(_, reply)] = peer.gets("a", Shuffle("o", 1, tuple(names)))
        assert len(reply.names) == 2
        assert set(peer.passive) == before - set(reply.names) | set(names)


def test_a_suspected_neighbour_is_told_replaced_and_sought_again():
    peer = Peer("abc", "p")
    peer.view.suspect("c")
    assert peer.port.sent() == [("c", Disconnect(False)), ("p", Neighbour(False))]
    assert (peer.active, peer.port.links) == ("ab", {"a", "b", "p"})
    peer.view.link_down("p")
    assert (peer.port.sent(), peer.passive) == ([], "")
    assert sorted(asked(peer.round()) + asked(peer.round()) + asked(peer.round())) == ["c", "p"]
    assert all(asked(peer.round()) == "" for _ in range(20))


def test_a_new_loss_is_sought_in_the_next_round_however_long_an_old_one_has_lasted():
    peer = Peer("abc")
    peer.view.link_down("c")
    while not asked(peer.round()):
        pass
    peer.view.link_down("c")
    for _ in range(40):
        for name in asked(peer.round()):
            peer.view.link_down(name)
    while not asked(peer.round()):
        pass
    peer.view.link_down("c")
    peer.view.link_down("b")
    assert asked(peer.round())


def test_a_peer_that_has_refused_is_asked_again_in_the_next_round():
    peer = Peer("ab", "p")
    assert asked(peer.gets("b", Disconnect(True))) == "p"
    assert peer.gets("p", Answer(False)) == []
    assert asked(peer.round()) == "p"


def test_rounds_shuffle_and_mix_after_a_change_and_then_end():
    peer = Peer("abc", "pqrs")
    peer.wake()
    rounds = [peer.round() for _ in range(OF.quiet_rounds)]
    assert ROUND_TIMER not in peer.port.timers
    for sent in rounds:
        [shuffle] = [message for _, message in sent if isinstance(message, Shuffle)]
        assert sorted(shuffle.names) == sorted(["me", *"abc", *"pqrs"])
    # The first attempt to mix has no answer, so the second is left out.
    assert [len(asked(sent)) for sent in rounds] == [0, 0, 1, 0, 0, 0]
    assert len({sent[0][0] for sent in rounds}) > 1


def test_a_joiner_takes_no_part_in_rounds():
    peer = Peer("abc", "p")
    peer.wake()
    peer.view.join("x")
    peer.port.sent()
    assert [peer.round() for _ in range(OF.mix_every)] == [[]] * OF.mix_every


@pytest.mark.parametrize(("active", "is_pinned"), [("ab", False), ("abc", False), ("abc", True)])
def test_a_found_peer_takes_the_place_of_the_neighbour_that_it_was_promised_unless_that_is_busy(active, is_pinned):
    peer = Peer(active)
    peer.view.meet("x")
    [(_, request)] = peer.port.sent()
    assert (request.high, bool(request.instead)) == (True, len(active) == OF.active)
    peer.view.is_transferring = lambda name: is_pinned and name == request.instead
    farewells = peer.gets("x", Answer(True))
    assert len(peer.active) == OF.active
    if is_pinned:
        assert request.instead in peer.active
    else:
        assert farewells == [(each, Disconnect(False, wait=True)) for each in request.instead]
