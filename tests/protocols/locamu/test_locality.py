"""What stays off a site's line: the topics for one node and for its ancestors, and the backlog of an ancestor."""

from collections import Counter
from dataclasses import replace

import pytest

from causalcast import TopicError
from causalcast.protocols.locamu import locamu
from causalcast.protocols.locamu.locamu import LoCaMu
from causalcast.protocols.locamu.messages import Copy
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.routing import RoutedLoCaMu
from causalcast.protocols.locamu.shape import HERE, UP
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.steps import Broadcast, Subscribe, Suspect, Trust
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, faults_of
from tests.protocols.locamu.schedules import ACROSS

BELOW_A_HUB = ["r", "r.g", "r.h", "r.g.a", "r.g.b", "r.g.c", "r.g.d"]
BELOW_THE_ROOT = ["r", "r.h", "r.a", "r.b", "r.c", "r.d"]
BACKLOG = 60


def uploaded(entry, names, ancestor, *, is_down, spares):
    """The copies that four idle sites send to `ancestor`, which takes two copies of each link between two timers."""
    run = Run(entry, names=names)
    near = [*run.view(ancestor).near]
    for name in names:
        run.nodes[name].dissemination.log.spares = spares
    for name in near if is_down else ():
        run.nodes[name].suspect(ancestor)
    for _ in range(BACKLOG):
        run.publish("r.h", "")
    copies = Counter()
    for second in range(BACKLOG):
        run.stalled = {(name, ancestor) for name in near}
        run.flow()
        run.fire_timers()
        for name in near:
            if second == 3:
                run.nodes[name].trust(ancestor)
            enough = copies[name] + 2
            while copies[name] < enough and (frames := run.links.get((name, ancestor))):
                copies[name] += type(frames[0]) is Copy
                run.stalled = set(run.links) - {(name, ancestor)}
                run.arrive()
    assert run.faults() == set()
    return sum(copies[name] for name in names[-4:])


@pytest.mark.parametrize("entry", [LOCAMU, ROUTED], ids=["flooded", "routed"])
@pytest.mark.parametrize("is_down", [True, False], ids=["returns", "is slow"])
@pytest.mark.parametrize(("names", "ancestor"), [(BELOW_A_HUB, "r.g"), (BELOW_A_HUB, "r"), (BELOW_THE_ROOT, "r")])
def test_idle_sites_do_not_each_upload_the_backlog_of_an_ancestor(limits, entry, names, ancestor, is_down):
    limits(locamu, SLOW_LINE_BYTES=600)
    once = BACKLOG if names is BELOW_THE_ROOT else 0
    assert uploaded(entry, names, ancestor, is_down=is_down, spares=True) <= once + 4 * 6
    if not (is_down and (names, ancestor) == (BELOW_A_HUB, "r")):  # there the rule *defer* is enough
        assert uploaded(entry, names, ancestor, is_down=is_down, spares=False) > 3 * BACKLOG


@pytest.mark.parametrize("entry", [LOCAMU, ROUTED], ids=["flooded", "routed"])
def test_random_faults_break_no_promise_if_a_single_message_counts_as_a_backlog(limits, entry):
    limits(locamu, SLOW_LINE_BYTES=100)
    for seed in range(examples(gate=8, full=200)):
        assert faults_of(Run(entry, seed), ("", "leaves", "inner", "root")[seed % 4]) == set(), seed


def readers(run):
    return sorted(name for kind, name, *_ in run.history if kind == "deliver")


def test_a_site_that_is_the_only_way_to_its_parent_serves_it_after_a_while_and_then_at_once(limits):
    limits(locamu, SLOW_LINE_BYTES=600)
    run = Run(LOCAMU, names=["r", "r.g", "r.g.a"])
    run.nodes["r"].suspect("r.g")
    for timers in (locamu.DEFERRAL_TIMERS + 3, 0):
        before = len(readers(run))
        for _ in range(20):
            run.publish("r", "")
        run.flow()
        for _ in range(timers):
            run.fire_timers()
            run.flow()
        assert len(readers(run)) - before == 2 * 20


@pytest.mark.parametrize(("topic", "expected"), [(HERE, []), (UP, ["r", "r.g", "r.g.a"])])
def test_a_topic_reaches_nobody_or_the_ancestors_and_leaves_nothing_behind(topic, expected):
    run = Run(LOCAMU, names=[*BELOW_A_HUB, "r.g.a.x", "r.g.a.x.y"])
    run.down.add("r.g")
    run.publish("r.g.a.x", topic)
    run.rest()
    run.restart("r.g")
    run.rest()
    assert readers(run) == expected
    assert not run.has_entries("near")


def test_an_ancestor_of_an_old_release_gets_its_messages_after_its_upgrade():
    run = Run(LOCAMU, names=["r", "r.g", "r.g.a"])
    run.publish("r.g.a", "")
    for is_old, expected in ((True, ["r", "r", "r.g"]), (False, ["r", "r", "r.g", "r.g"])):
        for name in ("r", "r.g.a"):
            run.nodes[name].dissemination.set_release("r.g", is_old=is_old)
            run.nodes[name].membership.changed()
        if is_old:
            run.publish("r.g.a", UP)
        run.rest()
        assert readers(run) == expected
    assert not run.has_entries("near")


def test_a_routed_tree_refuses_the_topic_for_ancestors():
    with pytest.raises(TopicError, match="not routed"):
        Run(ROUTED, names=["r", "r.a"]).nodes["r.a"].broadcast(b"", UP)


@pytest.mark.parametrize("names", [("r", "r.a", "r.b"), ("r", "r.g", "r.g.a", "r.g.b")])
@pytest.mark.parametrize("topics", [(UP, UP), ("", UP), (UP, "")])
def test_in_every_schedule_of_a_detour_only_a_message_for_ancestors_can_be_overtaken(names, topics):
    above, site = names[-3:-1]
    scripts = {name: (Subscribe(name, UP),) for name in names[:-2]}
    scripts[site] = (Suspect(site, above), *(Broadcast(site, b"", each) for each in topics), Trust(site, above))
    if above != "r":
        scripts["r"] += (Suspect("r", above), Trust("r", above))
    case = Case(LOCAMU, names, 0, fifo=True, prompt=Promptness.ALL, scripts=scripts, timers=0)
    outcome = explore(replace(case, properties=frozenset({"P1", "P3", ACROSS})), limit=200_000)
    assert outcome.exhausted or outcome.found
    assert (outcome.found and outcome.found.violation.property) == (ACROSS if topics == (UP, "") else None)


@pytest.mark.parametrize(("dissemination", "topic"), [(LoCaMu, UP), (RoutedLoCaMu, "t")])
def test_an_upward_message_is_not_looked_at_for_each_site(dissemination, topic):
    class Counting(dissemination):
        looks = 0

        def _carries(self, peer, row):
            Counting.looks += 1
            return super()._carries(peer, row)

        def _is_unsure(self, peer, topic):
            Counting.looks += 1
            return super()._is_unsure(peer, topic)

    def looks_for_a_message(size):
        sites = [f"r.h.{number}" for number in range(size)]
        run = Run(replace(LOCAMU, dissemination=Counting), names=["r", "r.h", *sites])
        Counting.looks = 0
        for name in sites:
            run.publish(name, topic)
        while run.links or run.timers:
            run.flow()
            run.fire_timers()
        assert not run.has_entries("near")
        return Counting.looks / size

    assert looks_for_a_message(30) == looks_for_a_message(3) > 0
