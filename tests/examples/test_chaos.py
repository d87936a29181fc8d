"""Real members under random faults, judged by the audit; and the plan of the faults."""

import contextlib
import io
import json
import runpy
import sys
from collections import Counter
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from chaos.faults import FIXED, LASTING_SECONDS, MOVING, open_plan, plan

NAMES = ("m0", "m1", "m2", "m3", "m4")


def test_a_plan_follows_from_its_seed_and_is_over_in_time() -> None:
    faults = list(plan(NAMES, 300, 7))
    assert faults == list(plan(NAMES, 300, 7)) != list(plan(NAMES, 300, 8))
    assert Counter(fault.kind for fault in faults).keys() == set(FIXED)
    for fault in faults:
        least, most = LASTING_SECONDS.get(fault.kind, (0.0, 0.0))
        assert fault.lasts <= most
        assert fault.begins + fault.lasts <= 300
        assert fault.lasts >= min(least, 300 - fault.begins)
        assert 0 < len(set(fault.members)) < len(NAMES)


def test_a_plan_for_members_that_come_and_go_has_faults_of_all_kinds() -> None:
    faults = list(open_plan(300, 7, MOVING))
    assert Counter(fault.kind for fault in faults).keys() == set(MOVING)
    assert all(fault.begins + fault.lasts <= 300 and not fault.members for fault in faults)


def outcome_of(group: str, tmp_path: Path, seconds: int) -> dict[str, Any]:
    """A run of some seconds. `make chaos` has the long ones."""
    line = f"chaos --engine=local --group {group} --seconds {seconds} --seed 3 --json --out {tmp_path}"
    with (
        mock.patch.object(sys, "argv", line.split()),
        contextlib.redirect_stdout(io.StringIO()) as printed,
        pytest.raises(SystemExit) as ended,
    ):
        runpy.run_module("chaos")  # in this process, which has the audit's libraries and the fork servers
    assert ended.value.code == 0, printed.getvalue()
    found = json.loads(printed.getvalue())
    outcome: dict[str, Any] = found["groups"][0]
    assert found["verdict"] == outcome["verdict"] == "pass"
    assert outcome["counts"] == {}
    return outcome


@pytest.mark.long
@pytest.mark.thorough
def test_the_audit_passes_when_an_inner_node_of_a_tree_is_replaced_amid_faults(tmp_path: Path) -> None:
    outcome = outcome_of("tree", tmp_path, 15)
    assert outcome["faults"]["disk"] == 1
    assert outcome["deliveries"] > 3 * outcome["messages"] > 0


@pytest.mark.long
@pytest.mark.thorough
def test_the_audit_passes_after_faults_of_every_kind(tmp_path: Path) -> None:
    outcome = outcome_of("fixed", tmp_path, 15)
    assert all(outcome["faults"].values())
    assert (
        outcome["members"]
        < outcome["runs"]
        <= outcome["members"] + outcome["faults"]["kill"] + outcome["faults"]["deploy"]
    )
    assert outcome["deliveries"] == outcome["messages"] * (outcome["members"] - 1) > 0


@pytest.mark.long
@pytest.mark.thorough
def test_the_audit_passes_when_members_join_leave_and_are_evicted_too(tmp_path: Path) -> None:
    outcome = outcome_of("moving", tmp_path, 8)
    assert outcome["faults"].keys() >= set(MOVING)
    assert outcome["members"] > 5
    assert outcome["deliveries"] > outcome["messages"] > 0


@pytest.mark.long
@pytest.mark.thorough
def test_replicas_of_one_configuration_stay_one_group_without_an_operator(tmp_path: Path) -> None:
    outcome = outcome_of("service", tmp_path, 10)
    assert outcome["faults"]["crash"]
    assert outcome["runs"] > outcome["members"]
    assert outcome["deliveries"] > outcome["messages"] > 0


@pytest.mark.long
@pytest.mark.thorough
@pytest.mark.usefixtures("last_release")
def test_the_audit_passes_when_a_member_of_an_overlay_is_killed_and_replaced(tmp_path: Path) -> None:
    outcome = outcome_of("overlay", tmp_path, 5)
    assert outcome["faults"]["kill"]
    assert outcome["runs"] > outcome["members"]
    assert outcome["deliveries"] > outcome["messages"] > 0
