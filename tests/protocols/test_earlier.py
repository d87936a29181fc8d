"""A process takes on the rules of an earlier release for a replay, and has only today's classes afterwards."""

from dataclasses import replace

import pytest

from causalcast import __version__
from causalcast.protocols import STACKS, StackProcess, stack
from causalcast.protocols.earlier.subclasses import Earlier
from causalcast.protocols.overlay.plumtree import Plumtree
from causalcast.protocols.releases import CURRENT, release_of
from causalcast.simulation.world.world import World
from harness.releases import COMMITS
from tests.protocols.internals import parts_of

ALL_STACKS = [*STACKS.values(), stack("locamu(routed=true)")]


def process_of(entry):
    return World(entry, ["a", "b"]).processes["a"]


def earlier_classes(process):
    classes = {kind for part in parts_of(process) for kind in type(part).__mro__}
    return classes.intersection(Earlier.__subclasses__())


@pytest.mark.parametrize("entry", ALL_STACKS, ids=lambda entry: entry.name)
def test_a_process_has_its_own_classes_again_after_the_rules_of_every_release(entry):
    process = process_of(entry)
    assert isinstance(process, StackProcess)
    before = [type(part) for part in parts_of(process)]
    for release in map(release_of, [*COMMITS, *reversed(COMMITS)]):
        process.follow_rules_of(release)
        assert all(part.rules == release < part.before for part in parts_of(process) if isinstance(part, Earlier))
    process.follow_rules_of(CURRENT)
    assert [type(part) for part in parts_of(process)] == before


def classes_used_by(version):
    processes = [process_of(entry) for entry in ALL_STACKS]
    for process in processes:
        process.follow_rules_of(release_of(version))
    return set().union(*map(earlier_classes, processes))


def test_the_earlier_releases_use_every_earlier_class_and_this_one_none():
    assert set().union(*map(classes_used_by, COMMITS)) == set(Earlier.__subclasses__())
    assert not classes_used_by(__version__)


def test_a_subclass_of_a_layer_keeps_its_methods_and_attributes_in_a_replay():
    class Own(Plumtree):
        def answer(self):
            return self.value

    process = process_of(replace(stack("plumtree"), dissemination=Own))
    process.dissemination.value = 7
    process.follow_rules_of((0, 9))
    assert (isinstance(process.dissemination, Earlier), process.dissemination.answer()) == (True, 7)
    process.follow_rules_of(CURRENT)
    assert type(process.dissemination) is Own
