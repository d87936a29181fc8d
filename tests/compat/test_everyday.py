"""Plans of faults and ordinary programs have the same outcomes on the last release and on this code.

A difference is a break, unless `INTENDED` lists it with the words in which the page on upgrading tells users of it.
Empty that list when `LAST_RELEASE` changes. To compare one plan, or to see one program on the last release, run

    python -m chaos.compare groups:a_cut_off_site_has_a_backlog
    PYTHONPATH=build/releases/COMMIT python -m tests.compat.everyday "leave after a crash"
"""

import json
import os
import re
import subprocess
import sys
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from causalcast.runtime import limits
from chaos.compare import comparing, outcome
from chaos.compare.intended import CHANGES, Change
from chaos.compare.outcome import SLACK_S
from chaos.compare.runs import trials_of
from chaos.groups.mechanisms import Planted
from chaos.planting import environment_with, plant
from harness.processes import ROOT, SyncChild
from harness.releases import LAST_RELEASE
from tests.conftest import environment_or_skip
from tests.groups.runs import COMPARED


class Outcome(NamedTuple):
    result: object
    seconds: float


class Intended(NamedTuple):
    """A difference that users are told of, as programs show it."""

    cases: str
    """A pattern for the beginning of the cases' names. Each of these cases must differ."""
    result: object
    """Their result on this code."""
    upgrading: str
    """Words of its line in the section "From LAST_RELEASE" of the page on upgrading."""
    longer_s: float = 0
    """How much longer they may take."""


class IntendedInPlan(NamedTuple):
    """A break that users are told of, as a plan shows it."""

    run: str
    """One of `COMPARED`."""
    breaks: str
    """A pattern for the beginning of what has become worse. It must match something."""
    upgrading: str


OLDER_MESSAGES = "starts during a partition"
INTENDED = (
    *(IntendedInPlan(f"buses:{seed}", r"\S+ gets GapError", OLDER_MESSAGES) for seed in (20, 22, 27)),
    Intended("leave with peers and no stack", [["hq.b"], ["hq", "hq.a"]], "open a group with `peers` and no `stack`"),
)
"""Entries of both kinds."""


def is_same(old, new):
    return new.result == old.result and new.seconds <= old.seconds + SLACK_S


def breaks(old, new, intended):
    """Return a line for each difference that is not `intended`, and for each intended one that does not show."""
    found = [
        f"no case begins with {each.cases!r}" for each in intended if not any(re.match(each.cases, c) for c in old)
    ]
    for case, before in old.items():
        listed = [each for each in intended if re.match(each.cases, case)]
        expected = Outcome(listed[0].result, before.seconds + listed[0].longer_s) if listed else before
        if not is_same(expected, new[case]):
            found.append(f"{case}: {new[case]}, and on the last release {before}")
        elif listed and is_same(before, new[case]):
            found.append(f"{case}: it is listed as a difference, and is none")
    return found


def trial_of(run):
    ((_, trial),) = trials_of(run)
    return trial


@pytest.fixture(scope="module")
def old_player():
    with comparing.player(environment_or_skip(LAST_RELEASE)) as player:
        assert player.version == LAST_RELEASE
        yield player


@pytest.fixture(scope="module")
def new_player():
    with comparing.player(os.environ) as player:
        yield player


@pytest.mark.sampled(24)
@pytest.mark.parametrize("run", COMPARED)
def test_a_plan_goes_no_worse_than_on_the_last_release(old_player, new_player, run):
    verdict = comparing.compare(trial_of(run), old_player, new_player)
    intended = [each.breaks for each in INTENDED if isinstance(each, IntendedInPlan) and each.run == run]
    assert {what: how for what, how in verdict.breaks.items() if not any(re.match(p, what) for p in intended)} == {}
    assert [each for each in intended if not any(re.match(each, what) for what in verdict.breaks)] == []
    assert verdict.deliveries or verdict.mended or any(fault.kind == "quiet" for fault in trial_of(run).plan.faults)


@pytest.mark.parametrize(
    ("limit", "value", "expected"),
    [
        ("GRACE_S", 30, {"a_member_without_a_journal_is_cut_off_for_most_of_a_grace_period": "m2 gets EvictedError"}),
        (
            "JOIN_S",
            4,
            {
                "a_member_of_tcb_starts_while_its_only_seed_is_down": "m2 gets JoinError",
                "a_member_of_an_overlay_starts_while_its_only_seed_is_down": "m2 gets JoinError",
                "a_node_starts_while_its_parent_is_down": "r.2 gets JoinError",
            },
        ),
        ("JOIN_S", 15, {"a_node_starts_while_its_parent_is_down": "r.2 waits for a JoinError"}),
    ],
    ids=["a grace period of 30 s", "a join that gives up after 4 s", "a join that waits for 15 s"],
)
def test_a_planted_change_of_a_default_is_a_break(old_player, tmp_path, limit, value, expected):
    right = f"\n{limit}: Final = {getattr(limits, limit)}\n"
    plant(Planted(limit, "runtime/limits.py", right, f"\n{limit}: Final = {value}\n", by=""), tmp_path)
    with comparing.player(environment_with(tmp_path)) as planted:
        for run, what in expected.items():
            assert run in COMPARED
            assert what in comparing.compare(trial_of(run), old_player, planted).breaks


@pytest.mark.parametrize(
    ("after", "added", "run", "expected"),
    [
        ("self._prepare_to_enter()", "await asyncio.sleep(1)", "buses:30", "waits to get in"),
        (
            "self._make_fence()  # the duplicate filter must start now, and a forked process needs a bus id of its own",
            "self._ballast = [[] for _ in range(9999)]",
            "web:visitors_leave",
            "objects",
        ),
    ],
    ids=["a slower start", "more objects"],
)
def test_a_planted_cost_of_a_bus_is_a_break(old_player, tmp_path, after, added, run, expected):
    right = f"        {after}\n"
    plant(Planted(expected, "runtime/bus/bus.py", right, f"{right}        {added}\n", by=""), tmp_path)
    with comparing.player(environment_with(tmp_path)) as planted:
        assert any(expected in what for what in comparing.compare(trial_of(run), old_player, planted).breaks)


BEFORE = outcome.Outcome(
    messages={"turn 1": "one", "turn 2": "two"},
    got={"a": ["turn 1", "turn 2"]},
    settled={"a": ["turn 2"]},
    errors={"a gets E": [10, 50]},
    waits={"a waits": 5, "a starts": 0.03},
    told={"a is told": "a loss"},
    costs={"writes": 4},
)


@pytest.mark.parametrize(
    ("changes", "worse"),
    [
        ({"got": {"a": ["turn 1"]}}, ["a lacks the message of turn 2"]),
        ({"got": {"a": ["turn 2", "turn 3"]}}, []),
        ({"got": {"a": ["turn 1"]}, "sent": ["turn 1", "turn 2"]}, ["a lacks the message of turn 2"]),
        ({"got": {"a": ["turn 1"]}, "sent": ["turn 1"]}, []),
        ({"errors": {"a gets F": [10]}}, ["a gets F"]),
        ({"errors": {"a gets E": [10, 50, 90]}}, ["a gets E"]),
        ({"errors": {"a gets E": [10, 45]}}, ["a gets E"]),
        ({"errors": {"a gets E": [9, 70]}}, []),
        ({"errors": {"a gets E": [50]}}, []),
        ({"waits": {"a waits": 8}}, ["a waits"]),
        ({"waits": {"a waits": 6, "b waits": 9}}, []),
        ({"waits": {"a starts": 1.05}}, ["a starts"]),
        ({"waits": {"a starts": 0.4}}, []),
        ({"told": {}, "untold": ["a is told"]}, ["it has gone that a is told"]),
        ({"told": {}, "untold": ["b is told"]}, []),
        ({"costs": {"writes": 8}}, ["writes"]),
        ({"costs": {"writes": 5, "objects": 100}}, []),
        ({"failures": {"split": ""}}, ["the oracle finds 'split'"]),
    ],
)
def test_only_what_is_worse_for_a_program_is_a_break(changes, worse):
    assert list(comparing.worse(BEFORE, replace(BEFORE, **changes), comparing.PROMPT_SLACK_S)) == worse


@pytest.mark.parametrize(("failed_before", "close_s", "is_break"), [([35], 0, False), ([35], 5, True), (None, 0, True)])
def test_a_start_may_fail_sooner_only_after_a_quicker_close(failed_before, close_s, is_break):
    errors = {"a gets JoinError": failed_before} if failed_before else {}
    before = outcome.Outcome(errors=errors, waits={"a waits in close": 5})
    after = outcome.Outcome(errors={"a gets JoinError": [30]}, waits={"a waits in close": close_s})
    assert bool(comparing.worse(before, after)) == is_break


@pytest.mark.parametrize(("unlucky", "is_break"), [({0}, False), ({0, 1, 2, 3}, False), (range(5), True)])
def test_a_break_counts_only_under_all_timings(unlucky, is_break):
    before = comparing.Player("old", lambda _: BEFORE)
    after = comparing.Player("new", lambda trial: replace(BEFORE, got={}) if trial.timing in unlucky else BEFORE)
    assert bool(comparing.compare(trial_of("1"), before, after).breaks) == is_break


@pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.name)
def test_an_intended_change_needs_its_cause_and_hides_no_fault_error_or_lost_warning(change):
    assert not change.has_cause(BEFORE, BEFORE)
    others = ("the oracle finds 'lost'", "a gets JoinError", "it has gone that a is told", "objects that remain")
    assert [each for each in others if re.match(change.breaks, each)] == []


@pytest.mark.parametrize(("with_cause", "knows_changes"), [(range(5), True), ({0, 2}, True), (range(5), False)])
def test_a_change_accounts_for_a_break_only_if_it_has_its_cause_under_all_timings(
    with_cause, knows_changes, monkeypatch
):
    change = Change("new", "a lacks", lambda _, new: bool(new.circumstances), "")
    monkeypatch.setattr("chaos.compare.intended.CHANGES", (change,))
    before = comparing.Player("old", lambda _: BEFORE)
    after = comparing.Player("new", lambda at: replace(BEFORE, got={}, circumstances=["x"] * (at.timing in with_cause)))
    verdict = comparing.compare(trial_of("1"), before, after, knows_changes=knows_changes)
    is_intended = knows_changes and len(with_cause) == comparing.TIMINGS
    assert (bool(verdict.breaks), verdict.intended) == ((False, ("new",)) if is_intended else (True, ()))


@pytest.mark.parametrize(("failure", "is_break"), [("split", False), (outcome.NO_RESULT, True)])
def test_a_fault_of_both_releases_is_no_break_unless_nothing_was_compared(failure, is_break):
    player = comparing.Player("both", lambda _: outcome.Outcome({failure: ""}))
    assert bool(comparing.compare(trial_of("1"), player, player).breaks) == is_break


def outcomes_in(environment, folder):
    """Run all programs, and return the release that has run them and the outcome of each case."""
    line = [sys.executable, "-m", "tests.compat.everyday"]
    options = {"cwd": ROOT, "env": environment | {"PYTHONHASHSEED": "0", "TMPDIR": str(folder)}}
    with SyncChild(line, stdout=subprocess.PIPE, **options) as child:
        release, *cases = map(json.loads, child.stdout)
    assert child.returncode == 0
    return release, {name: Outcome(result, seconds) for name, result, seconds in cases}


@pytest.mark.long
@pytest.mark.timeout(900)
def test_ordinary_programs_behave_as_on_the_last_release(last_release, tmp_path_factory):
    old_release, old = outcomes_in(last_release, tmp_path_factory.mktemp("old"))
    _, new = outcomes_in(dict(os.environ), tmp_path_factory.mktemp("new"))
    assert old_release == LAST_RELEASE
    assert old.keys() == new.keys()
    intended = [each for each in INTENDED if isinstance(each, Intended)]
    assert not (found := breaks(old, new, intended)), "\n".join(found)


def test_each_intended_difference_has_its_line_under_upgrading():
    page = (ROOT / "docs/operate/upgrading.md").read_text("utf-8")
    section = page.partition(f"\n## From {LAST_RELEASE}\n")[2].partition("\n## ")[0]
    assert [each.upgrading for each in (*INTENDED, *CHANGES) if each.upgrading not in section] == []
    assert {each.run for each in INTENDED if isinstance(each, IntendedInPlan)} <= set(COMPARED)


@pytest.mark.parametrize(
    ("new", "intended", "is_break"),
    [
        (Outcome("ok", 2), [], False),
        (Outcome("JoinError", 1), [], True),
        (Outcome("ok", 9), [], True),
        (Outcome("JoinError", 1), [Intended("start", "JoinError", "")], False),
        (Outcome("EvictedError", 1), [Intended("start", "JoinError", "")], True),
        (Outcome("ok", 9), [Intended("start", "ok", "", longer_s=8)], False),
        (Outcome("ok", 1), [Intended("start", "ok", "")], True),
        (Outcome("ok", 1), [Intended("leave", "JoinError", "")], True),
    ],
)
def test_another_result_a_new_wait_and_an_outdated_entry_are_reported(new, intended, is_break):
    assert bool(breaks({"start: pc": Outcome("ok", 1)}, {"start: pc": new}, intended)) == is_break


@pytest.mark.parametrize(("failure", "is_mended"), [("split", True), (outcome.NO_RESULT, False)])
def test_a_trial_without_a_result_on_the_older_release_is_not_mended(failure, is_mended):
    old = comparing.Player("old", lambda _: outcome.Outcome(failures={failure: "why"}))
    new = comparing.Player("new", lambda _: outcome.Outcome(failures={}))
    verdict = comparing.compare(trial_of("1"), old, new)
    assert (bool(verdict.mended), bool(verdict.breaks)) == (is_mended, not is_mended)
