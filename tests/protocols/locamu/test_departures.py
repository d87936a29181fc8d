"""What the nodes of a tree learn when a near node leaves, closes or is evicted."""

from unittest.mock import Mock

import pytest

from causalcast.model import NotAMemberError
from causalcast.protocols.locamu.leaving import owed_counts
from causalcast.protocols.locamu.messages import Gone
from causalcast.protocols.locamu.process import LOCAMU
from tests.protocols.locamu.routed_runs import Run, path

LINE = ["r", "r.a", "r.a.b", "r.a.b.c"]


class Tree(Run):
    """Nodes that know each other's addresses, as on sockets."""

    def __init__(self, names, f):
        super().__init__(LOCAMU, names=names, f=f)
        for name in names:
            self[name].attach(Mock(where=lambda peer: f"{peer}:7400"), path)
        self.flow()

    def __getitem__(self, name):
        return self.nodes[name].membership

    def leave_at_once(self, *names):
        for name in names:
            self[name].leave_now()
        # A host reads on until its frames are acknowledged.
        self.gone.clear()
        self.flow()

    def beyond(self, name):
        isolation = self.view(name).isolation
        return isolation and sorted(peer for peer, _ in isolation.beyond)


def test_a_leaver_tells_all_near_nodes_and_names_to_its_orphans_the_nodes_that_they_cannot_reach():
    tree = Tree([*LINE, "r.a.y"], f=0)
    tree.leave_at_once("r.a")
    assert [[*tree.view(name).near] for name in ("r", "r.a.b", "r.a.y")] == [[], ["r.a.b.c"], []]
    assert tree.beyond("r.a.b") == tree.beyond("r.a.b.c") == ["r", "r.a.y"]
    assert (tree.beyond("r"), tree.beyond("r.a.y")) == (None, ["r", "r.a.b"])


def test_a_node_that_leaves_together_with_its_parent_learns_who_stays_beyond_it():
    tree = Tree([*LINE[:3], "r.a.y"], f=0)
    tree.leave_at_once("r.a", "r.a.b")
    assert tree.beyond("r.a.b") == ["r", "r.a.y"]


def test_only_an_ancestor_can_tell_a_node_that_it_is_isolated():
    tree = Tree(LINE, f=0)
    tree.nodes["r.a"].receive("r.a.b", Gone("r", evicted=False, beyond=(), orphan="r.a"))
    assert tree.view("r.a").isolation is None


def test_an_orphan_is_no_longer_isolated_once_a_new_root_has_joined():
    tree = Tree(["r", "r.a", "r.z"], f=0)
    tree.leave_at_once("r")
    assert tree.beyond("r.a") == ["r.z"]
    tree.join("r.a", "r+")
    tree.flow()
    assert ([*tree.view("r.a").near], tree.beyond("r.a")) == (["r+"], None)


def test_a_successor_gets_the_position_of_the_root_only_from_a_child_of_the_root():
    tree = Tree(LINE, f=1)
    for name, position in (("r.a", "r"), ("r.a.b", "r.a.b.heir")):
        tree[name].successor = "heir"
        assert tree[name].path_of("heir") == position


def test_a_node_that_has_closed_for_good_is_dropped_by_all_near_nodes():
    tree = Tree(LINE, f=1)
    tree.remove("r.a.b.c", "left")
    tree["r.a.b"].departed("r.a.b.c")
    tree.flow()
    assert not any("r.a.b.c" in tree.view(name).near for name in LINE[:3])


def test_a_far_node_cannot_be_evicted():
    with pytest.raises(NotAMemberError, match="evict it at its parent"):
        Tree(LINE, f=1)["r"].evict("r.a.b.c")


def test_a_leaver_owes_a_message_until_an_ancestor_has_it():
    tree = Tree(LINE, f=1)
    tree.stalled = {("r.a", "r.a.b"), ("r.a.b.c", "r.a.b"), ("r.a.b", "r.a.b.c")}
    tree.nodes["r.a.b"].broadcast(b"1")
    assert [*owed_counts(tree["r.a.b"]).values()] == [1]
    tree.stalled.remove(("r.a", "r.a.b"))
    for _ in range(3):
        tree.flow()
        tree.fire_timers()
    assert owed_counts(tree["r.a.b"]) == {}


def test_a_new_leaf_makes_no_node_wait_for_a_release():
    tree = Tree(["r", "r.a", "r.a.b", "r.z"], f=2)
    tree.join("r.a")
    while tree.arrive():
        assert not any(tree.view(name).awaited or tree.view(name).unreleased for name in tree.names)
