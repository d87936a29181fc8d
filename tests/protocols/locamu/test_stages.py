"""The steps by which the nodes of a tree of release 0.4.0 learn of each other's upgrade."""

from dataclasses import replace

import pytest

from causalcast.model import MembershipChanged, Roster
from causalcast.protocols import stack
from causalcast.protocols.locamu.messages import Children, TreePosition, Welcome
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.process import LOCAMU
from tests.protocols.recording import RecordingPort

NAMES = ("r", "r.g", "r.g.a", "r.g.b")


class Old(Neighbourhood):
    first_stage = ""


def node(name, names=NAMES, f=1):
    port = RecordingPort(name)
    process = stack(replace(LOCAMU, membership=Old), f=f).process(port, Roster(names))
    process.start()
    return process, port


@pytest.mark.parametrize(("name", "events"), [("r.g.a", [MembershipChanged(left=("r.g.b",))]), ("r", [])])
def test_a_node_that_becomes_lean_announces_the_links_that_it_drops(name, events):
    process, port = node(name)
    process.membership.upgrade()
    port.events.clear()
    process.receive("r.g", Children((), stage="lean"))
    assert port.events == events


def test_an_upgraded_node_tells_its_stage_once_more_to_a_node_that_was_upgraded_later():
    process, port = node("r")
    process.membership.upgrade()
    process.receive("r.g", Children(()))
    port.sent()
    for expected in ([("r.g", Children((), stage="waiting"))], []):
        process.receive("r.g", Children((), stage="waiting"))
        assert port.sent() == expected


@pytest.mark.parametrize(
    ("is_upgraded", "path", "told", "stage"),
    [(True, "r.j", "lean", "lean"), (True, "r", "ready", "waiting"), (False, "r.j", "lean", "")],
)
def test_a_joiner_takes_the_stage_of_its_contact_unless_it_replays_0_4_0_or_is_a_new_root(
    is_upgraded, path, told, stage
):
    process, _ = node("j", ["j"])
    if is_upgraded:
        process.membership.upgrade()
    process.join("contact")
    near = (("contact", TreePosition("r.a" if path == "r" else "r")),)
    process.receive("contact", Welcome(path, near, (), told))
    assert process.membership.view.stage == stage
