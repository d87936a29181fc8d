"""What one process of Spray does with its arcs when peers join and fail."""

from unittest.mock import Mock

import pytest

from causalcast.model import Roster
from causalcast.protocols.overlay.membership.arcs import ENOUGH_ARCS, Exchange, Introduce
from causalcast.protocols.overlay.membership.spray import GIVERS_TIMER, Spray
from tests.protocols.recording import RecordingPort


def spray(arcs, incoming="", *, seeds=True):
    port = RecordingPort("me")
    view = Spray(port, Roster(["me"]), seeds=seeds)
    view.above = Mock(transfers_state=False)
    view.adopt(arcs, incoming, lambda _: [])
    return view, port


@pytest.mark.parametrize("is_late", [False, True])
def test_an_arc_that_cannot_be_dialled_goes_back_only_while_the_link_of_its_giver_lingers(is_late):
    view, port = spray("a", "p")
    view.receive("p", Exchange(False, ("x",)))
    if is_late:
        del port.timers[GIVERS_TIMER, "x"]
        view.timer((GIVERS_TIMER, "x"))
    view.link_down("x")
    assert (("p", Introduce("x")) in port.sent()) != is_late
    assert (GIVERS_TIMER, "x") not in port.timers
    assert "x" not in view.arcs


def test_a_contact_with_few_arcs_introduces_a_joiner_to_different_neighbours():
    view, port = spray("a")
    view.receive("a", Introduce("j", as_contact=True))
    assert port.sent() == [("a", Introduce("j", contact="a"))]


def test_an_arc_from_an_exchange_is_replaced_when_it_fails_even_if_its_end_has_joined_here():
    view, _ = spray("a", "p")
    view.receive("a", Introduce("j", as_contact=True))
    view.receive("p", Exchange(False, ("j", "k")))
    count = len(view.arcs)
    assert count <= ENOUGH_ARCS
    view.timer((GIVERS_TIMER, "j"))
    view.link_down("j")
    assert len(view.arcs) == count


@pytest.mark.parametrize(("draw", "count"), [(0.2, 3), (0.3, 4)])
def test_the_paper_replaces_a_lost_arc_except_with_a_chance_of_one_in_the_size_of_the_view(draw, count):
    view, port = spray("abcd", seeds=False)
    port.random = Mock(random=lambda: draw)
    view.link_down("d")
    assert (len(view.arcs), set(view.arcs)) == (count, set("abc"))


def test_on_sockets_a_view_with_enough_arcs_replaces_no_lost_one():
    arcs = "abcdefgh"[: ENOUGH_ARCS + 1]
    view, _ = spray(arcs)
    view.link_down("a")
    assert "".join(view.arcs) == arcs[1:]
