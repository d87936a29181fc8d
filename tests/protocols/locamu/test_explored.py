"""Every schedule of small lines of `locamu`, and the schedule that fails when one of its rules is taken out."""

from dataclasses import replace

import pytest

from causalcast.protocols import stack
from causalcast.protocols.locamu.locamu import LoCaMu
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.shape import distance, hops_to_scope, on_way
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.properties import own_tables
from causalcast.simulation.world.steps import Broadcast, JoinStep, LeaveStep, Subscribe, Suspect, Trust
from tests.effort import examples
from tests.protocols.locamu.schedules import ACROSS

LINE = stack(LOCAMU, children=1)
SAFETY = frozenset({"P1", "P3"})


def line(names, broadcasts, **more):
    return Case(LINE, tuple(names), broadcasts, fifo=True, prompt=Promptness.ALL, **more)


def doubt(by, *of):
    return {by: (*(Suspect(by, each) for each in of), *(Trust(by, each) for each in of))}


def assert_holds(case):
    outcome = explore(case, limit=20_000_000)
    assert outcome.found is None
    assert outcome.exhausted


def near_pairs(names):
    return [(one, other) for one in names for other in names if 0 < abs(ord(one) - ord(other)) <= 2]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("names", ["abc", "abcd"])
def test_any_crash_with_any_suspicion_keeps_order_between_two_timers(names):
    senders = (1, 0, 1, 0)[: len(names)]
    pairs = near_pairs(names)
    for by, of in examples(gate=pairs[::4] if len(names) > 3 else pairs, full=pairs):
        for dead in names:
            crash = tuple(int(each == dead) for each in names)
            script = {by: (Suspect(by, of),)} if of == dead else doubt(by, of)
            assert_holds(line(names, senders, crashes=crash, scripts=script, timers=0, properties=SAFETY))


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_a_crash_and_a_suspicion_lose_nothing_whenever_timers_come():
    cases = [(dead, *pair) for dead in "abc" for pair in near_pairs("abc")]
    for dead, by, of in examples(gate=[("b", "a", "b")], full=cases):
        crash = tuple(int(each == dead) for each in "abc")
        assert_holds(line("abc", (1, 0, 0), crashes=crash, scripts=doubt(by, of)))


@pytest.mark.soak
@pytest.mark.timeout(0)
@pytest.mark.thorough
def test_four_nodes_lose_nothing_while_links_are_faster_than_timers():
    cases = [(dead, *pair) for dead in "abcd" for pair in near_pairs("abcd")]
    for dead, by, of in cases:
        crash = tuple(int(each == dead) for each in "abcd")
        assert_holds(line("abcd", (1, 0, 0, 0), crashes=crash, scripts=doubt(by, of), slow_timers=True))


def test_slow_timers_leave_fewer_states_and_still_show_a_message_that_never_comes():
    case = line("abc", (1, 0, 0), scripts=B_SHUNS_C, slow_timers=True)
    outcome = explore(case)
    assert outcome.exhausted
    assert explore(replace(case, slow_timers=False), reduce=False, limit=outcome.states).limited
    assert explore(replace(case, stack=replace(LINE, dissemination=NeverLate))).found.violation.property == "P2"


def test_a_leaf_joins_speaks_and_leaves_while_others_speak():
    script = {"c": (JoinStep("c", "b"), Broadcast("c"), LeaveStep("c"))}
    assert_holds(line("abc", (1, 0, 0), scripts=script, timers=0, properties=SAFETY | {"P8"}))


class NewestFirst(LoCaMu):
    def _due(self, peer):
        return super()._due(peer)[::-1]


class TakesDuplicates(LoCaMu):
    def _is_new(self, copy):
        return True


class OnlyOnwards(LoCaMu):
    def _lacks(self, peer, copy):
        return super()._lacks(peer, copy) and self._is_onwards(peer, copy.origin)

    def _find_recipients(self, row):
        return [each for each in super()._find_recipients(row) if self._is_onwards(each[0], row[0])]

    def _is_onwards(self, peer, origin):
        view = self._neighbourhood.view
        return on_way(view.near.get(origin, view).path, view.path, view.near[peer].path)


class NoCatchUp(LoCaMu):
    def reroute(self):
        self._choose_direct()
        for link in self.log.links.values():
            link.served = self.log.end


class KeepsForNeighbours(LoCaMu):
    def _confirmed(self, row, survey):
        view = self._neighbourhood.view
        peers = [peer for peer, place in view.near.items() if distance(view.path, place.path) == 1]
        return min(self._has(peer, row) for peer in peers)


class ForgetsRowsEarly(LoCaMu):
    def _nobody_keeps(self, row, survey):
        return True


class NeverLate(LoCaMu):
    def _serve_if_late(self, peer, rows):
        pass


class NoTimer(LoCaMu):
    def _wake(self):
        pass


class WritesLate(LoCaMu):
    def restore(self, log):
        log.seen = dict.fromkeys(log.seen, 0)
        super().restore(log)


class NoMargin(LoCaMu):
    def _carries(self, peer, row):
        return not hops_to_scope(self._neighbourhood.view.near[peer].path, row[1])


B_SHUNS_C = {"b": (Suspect("b", "c"),)}
DETOUR = {
    "b": (Subscribe("b", "t@a.b"),),
    "c": (Suspect("c", "b"), Broadcast("c", b"1", "t@a.b"), Broadcast("c", b"2"), Trust("c", "b")),
}
RULES = {
    "order": (NewestFirst, "P3", line("ab", (2, 0), scripts=doubt("a", "b"), timers=0)),
    "duplicates": (TakesDuplicates, "P1", line("abc", (1, 0, 0), scripts=doubt("a", "b"), timers=0)),
    "back": (OnlyOnwards, "P2", line("abc", (1, 0, 0), scripts={"a": (Suspect("a", "b"),)})),
    "catch-up": (NoCatchUp, "P2", line("ab", (1, 0), scripts=doubt("a", "b"))),
    "keep": (KeepsForNeighbours, "P2", line("abc", (1, 0, 0), scripts=B_SHUNS_C)),
    "rows": (ForgetsRowsEarly, "P1", line("abc", (1, 0, 0), scripts=doubt("a", "b"), timers=1)),
    "late": (NeverLate, "P2", line("abc", (1, 0, 0), scripts=B_SHUNS_C)),
    "timer": (NoTimer, "P7", line("ab", (1, 0), sizes=own_tables)),
    "disk": (WritesLate, "P1", line("abc", (1, 0, 0), scripts=doubt("a", "b"), restarts=1, timers=0)),
    "margin": (NoMargin, ACROSS, line("abc", 0, scripts=DETOUR, timers=0)),
}


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    without, broken, case = RULES[rule]
    case = replace(case, properties=frozenset({broken}))
    assert_holds(case)
    assert explore(replace(case, stack=replace(LINE, dissemination=without))).found.violation.property == broken
