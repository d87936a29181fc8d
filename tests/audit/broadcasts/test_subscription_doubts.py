"""Without a grace time, the audit doubts what is missing well inside a subscription, and nothing else."""

import pytest

from causalcast.audit import assert_causal
from tests.audit.local import run_audit

ALL = range(1, 101)


def rows(handled, *, came=0, left=200, delay=0.01, skew=0, has_times=True):
    """`shop` sends a message each second from 1 on. `pay` gets all, and `mail` those in `handled`."""

    def log(process, events, skew=0):
        return [
            {"process": process, "seq": seq, "event": event, "topic": "orders"}
            | ({"time_ns": round((1000 + second + skew) * 1e9)} if has_times else {})
            | ({"origin": "shop", "counter": counter} if counter else {})
            for seq, (event, second, counter) in enumerate(events, 1)
        ]

    def reader(numbers, came, left):
        ending = [] if left is None else [("unsubscribe", left, 0)]
        return [("subscribe", came, 0), *(("deliver", n + delay, n) for n in numbers), *ending]

    shop = log("shop", [("broadcast", n, n) for n in ALL])
    return shop + log("pay", reader(ALL, 0, 200)) + log("mail", reader(handled, came, left), skew)


@pytest.mark.parametrize(
    "trace", [rows(range(1, 11)), rows(range(91, 101)), rows(range(91, 101), left=None), rows(range(1, 100))]
)
def test_messages_that_are_missing_well_inside_a_subscription_get_no_pass(trace):
    with pytest.raises(AssertionError, match="inconclusive: mail lacks messages"):
        assert_causal(trace)
    assert run_audit(trace, grace=1).verdict == "fail"
    assert run_audit(trace, properties=["P1", "P3"]).verdict == "pass"


@pytest.mark.parametrize(
    "trace",
    [
        pytest.param(rows(range(51, 101), came=49.5), id="late"),
        pytest.param(rows(range(1, 50), left=50.5), id="early"),
        pytest.param(rows(range(1, 46), left=50.5, delay=5), id="slow"),
        pytest.param(rows(range(51, 101), came=50.5, skew=-20), id="clock behind"),
        pytest.param(rows(range(1, 51), left=50.5, skew=20), id="clock ahead"),
        pytest.param(rows(range(1, 11), has_times=False), id="no times"),
    ],
)
def test_the_edges_of_a_subscription_raise_no_doubt(trace):
    assert run_audit(trace).verdict == "pass"
