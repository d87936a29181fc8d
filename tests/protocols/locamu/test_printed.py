"""The examples of Santos 2019, and the schedules on which its algorithm 1 fails as printed."""

from dataclasses import replace

import pytest

from causalcast.lab.metrics import tree, tree_cases
from causalcast.protocols import stack
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.tree.renaming import RENAMING, Forwarded, Renamed, Renaming
from causalcast.simulation import World
from causalcast.simulation.world.properties import judge_world
from causalcast.simulation.world.steps import Broadcast, CrashStep, Suspect


def broken(entry, *steps):
    world = World(stack(entry, children=1), "abc")
    for step in steps:
        world.do(step)
    world.settle()
    return [str(each) for each in judge_world(world, {"P1", "P2", "P3"})]


def test_figure_3a_has_four_identifiers_after_the_first_forward():
    assert tree_cases.identifiers_after_j() == "(i,j,1),(i,k,1),(j,k,1),(j,l,1)"


def test_figure_3b_merges_two_copies_and_drops_the_identifiers_of_a_node_too_far_away():
    assert tree_cases.merged_at_l() == "1 delivery; (j,k,1),(j,l,1),(k,l,1),(k,m,1),(l,m,1),(l,n,1)"


class CountsOnlyInTheMessage(Renaming):
    def _forward(self, sender, message):
        super()._forward(sender, message)
        del self._past[self._port.name]


class RecordsBeforeTesting(Renaming):
    def _process(self, sender, message):
        self._record(Forwarded(Renamed(message.copy, message.identifiers | {self._port.name: {}}, {}, 0)))
        super()._process(sender, message)


def test_forward_must_raise_the_nodes_own_past():
    twice = (Broadcast("a"), Broadcast("a"))
    assert "P2 b: a:2 never delivered" in broken(replace(RENAMING, dissemination=CountsOnlyInTheMessage), *twice)
    assert broken(RENAMING, *twice) == []


def test_receive_must_test_for_a_duplicate_first():
    assert "P2 b: a:1 never delivered" in broken(replace(RENAMING, dissemination=RecordsBeforeTesting), Broadcast("a"))


def test_a_node_that_was_skipped_needs_the_message_back_when_the_sender_crashes():
    schedule = (Suspect("a", "b"), Broadcast("a"), CrashStep("a"))
    assert broken(RENAMING, *schedule) == ["P2 b: a:1 never delivered"]
    assert broken(LOCAMU, *schedule) == []


def test_throughput_is_bounded_by_the_offer_the_bandwidth_or_the_round_trip():
    def rate(system, offered):
        return tree.individual_throughput(system, nodes=2, publishers=1, rate=offered, mbps=10, f=1, link_ms=5)

    assert rate("locamu", 50) == pytest.approx(50)
    assert rate("locamu", 0) == pytest.approx(10e6 / 8 / (32 + 10), rel=0.001)
    assert rate("delta-neighbourhood", 0) == pytest.approx(1 / 0.010, rel=0.01)
