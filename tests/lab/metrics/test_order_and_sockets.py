"""The probes of causal order, and runs on real processes."""

from __future__ import annotations

import json

import pytest

from causalcast.lab.experiment import parse
from causalcast.lab.sweeps.grid import runs
from causalcast.lab.sweeps.task import measure
from tests.cli.in_process import invoke

TRIANGLE = """
title = "A question and its answer"
source = ""
shows = ""
probes = { order = {}, cause_wait = {} }
[run]
stack = "STACK"
nodes = 3
workload = { workload = "replies", wait = "constant:0" }
network = { delay = "constant:10", links = [LINKS] }
"""


def measured(stack, links=""):
    experiment = parse(TRIANGLE.replace("STACK", stack).replace("LINKS", links).encode(), "f")
    return measure(runs(experiment, "f", all_probes=False)[0]).measured


SLOW = ", ".join(f'{{ sender = "@{one}", receiver = "@{(one + 2) % 3}", delay = "constant:100" }}' for one in range(3))


def test_an_answer_that_overtakes_its_question_is_out_of_order_or_waits():
    """Whoever asks, one hears it after 10 ms, and the other has that one's answer 80 ms before the question."""
    loose, causal = measured("unordered", SLOW), measured("cbcast", SLOW)
    assert (loose["out_of_order"], loose["waited_percent"], loose["without_cause"]) == (1, 0, 0)
    assert loose["out_of_order_percent"] == causal["waited_percent"] == pytest.approx(100 / 6)
    assert causal["out_of_order"] == 0
    assert causal["cause_wait_ns"].counts == {0: 5, 80_000_000: 1}


@pytest.mark.parametrize("stack", ["tcb-dynamic", "causal-aggregation", "vcube-tree-tcb", "vcube-ps", "locamu", "pc"])
def test_a_payload_is_found_however_a_stack_wraps_it(stack):
    found = measured(stack)
    assert found["out_of_order"] == 0
    assert found["cause_wait_ns"].statistic("count") > 0


def experiment(tmp_path, *changes):
    text = TRIANGLE.replace("STACK", "cbcast").replace("LINKS", "").replace("probes = {", "probes = { latency = {},")
    for old, new in changes:
        text = text.replace(old, new)
    (tmp_path / "life.toml").write_text(text)
    return "lab", "run", str(tmp_path / "life.toml"), "--sockets", "--out", str(tmp_path)


def test_real_processes_give_the_same_counts_and_no_shorter_delays(tmp_path):
    done = invoke(*experiment(tmp_path, ("nodes = 3", "nodes = 2"), ("cbcast", "tcb-dynamic")), "--json")
    assert done.returncode == 0, done
    rows = {(row["metric"], row["statistic"]): row for row in json.loads(done.stdout)["beside"]}
    for counted in (("deliveries", "value"), ("cause_wait_ns", "count")):
        assert rows[counted]["sockets"] == rows[counted]["simulator"] == 2
    assert rows["latency_ns", "min"]["sockets"] >= rows["latency_ns", "min"]["simulator"] == 10_000_000
    assert (tmp_path / "sockets" / "life.json").exists()


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (("nodes = 3", "nodes = 33"), "at most 32 processes"),
        (("links = []", "loss = 0.1"), "cannot have run.network.loss"),
        (("nodes = 3", 'nodes = 3\nthinking = "constant:1"'), "cannot have run.thinking"),
        (("order = {}", "tables = {}"), "cannot have the probe tables"),
    ],
)
def test_what_real_processes_would_ignore_is_refused(tmp_path, change, says):
    done = invoke(*experiment(tmp_path, change))
    assert done.returncode == 2
    assert says in done.stderr
