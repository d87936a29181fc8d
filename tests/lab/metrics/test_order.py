"""The probes of causal order."""

import pytest

from causalcast.lab.experiment import parse
from causalcast.lab.sweeps.grid import runs
from causalcast.lab.sweeps.task import measure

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
