"""Without a grace time, the audit doubts what is missing well inside a subscription, and nothing else."""

import pytest

from causalcast.audit import assert_causal
from causalcast.runtime.limits import LINGER_S
from causalcast.trace.schema import GAP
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


def short_test(handled, *, first=0.06, every=0.01, left=1.1, skew=0):
    """Both readers subscribe at 0. `shop` sends 100 messages, which take 1 ms. `mail` gets those in `handled`."""

    def log(process, events, skew=0):
        return [
            {"process": process, "seq": seq, "event": event, "topic": "t", "time_ns": round((9 + second + skew) * 1e9)}
            | ({"origin": "shop", "counter": counter} if counter else {})
            for seq, (event, second, counter) in enumerate(events, 1)
        ]

    def reader(numbers, left):
        deliveries = (("deliver", first + (n - 1) * every + 0.001, n) for n in numbers)
        return [("subscribe", 0, 0), *deliveries, ("unsubscribe", left, 0)]

    shop = log("shop", [("broadcast", first + (n - 1) * every, n) for n in ALL])
    return shop + log("pay", reader(ALL, 2)) + log("mail", reader(handled, left), skew)


@pytest.mark.parametrize(
    "trace",
    [
        pytest.param(short_test(range(1, 11)), id="the first ten"),
        pytest.param(short_test(range(91, 101)), id="the last ten"),
        pytest.param(short_test(range(46, 56)), id="ten in the middle"),
        pytest.param(short_test(range(1, 11), first=0.001, every=1e-4), id="the first ten of a burst at the start"),
        pytest.param(short_test(range(91, 101), first=1.08, every=1e-4), id="the last ten of a burst at the end"),
    ],
)
def test_a_subscriber_that_lacks_most_messages_of_a_short_test_gets_no_pass(trace):
    with pytest.raises(AssertionError, match="inconclusive: mail lacks messages"):
        assert_causal(trace)


@pytest.mark.parametrize(
    "trace",
    [
        pytest.param(short_test(range(1, 100)), id="all but one"),
        pytest.param(short_test(range(31, 101)), id="slow to begin"),
        pytest.param(short_test(range(1, 11), left=0.16), id="leaves after ten"),
        pytest.param(short_test(range(1, 11), every=1e-4, left=0.1), id="leaves after ten of a burst"),
        pytest.param(short_test(range(91, 101), first=0.001, every=1e-4), id="begins during a burst"),
        pytest.param(short_test(range(1, 11), left=0.16, skew=0.8), id="clock ahead"),
    ],
)
def test_the_edges_of_a_short_subscription_raise_no_doubt(trace):
    assert run_audit(trace).verdict == "pass"


def overlay(handled, *, joined=0, left, sent=(), peer=None):
    """`shop` sends ten messages a second from 0.1 to 30. `pay` gets all, and `mail` those in `handled`.

    `mail` logs its join and its leave at the given seconds, and broadcasts at those in `sent`.
    """

    def log(process, events):
        return [
            {"process": process, "seq": seq, "event": event, "time_ns": round((1000 + second) * 1e9)} | more
            for seq, (second, event, more) in enumerate(sorted(events, key=lambda each: each[0]), 1)
        ]

    def of_shop(event, numbers, delay=0.01):
        return [(n / 10 + delay, event, {"origin": "shop", "counter": n}) for n in numbers]

    def of_mail(event, delay=0.01):
        return [(second + delay, event, {"origin": "mail", "counter": n}) for n, second in enumerate(sent, 1)]

    membership = [(joined, "join", {}), (left, "leave", {"peer": peer} if peer else {})]
    return [
        *log("shop", of_shop("broadcast", range(1, 301), 0) + of_mail("deliver")),
        *log("pay", of_shop("deliver", range(1, 301)) + of_mail("deliver")),
        *log("mail", membership + of_shop("deliver", handled) + of_mail("broadcast", 0)),
    ]


@pytest.mark.parametrize("sent", [(), (0.55, 9.95)])
@pytest.mark.parametrize("seconds", [0.1, 1.5, LINGER_S, 2 * LINGER_S])
def test_a_member_that_consumes_nothing_during_a_slow_leave_passes(seconds, sent):
    assert run_audit(overlay(range(1, 101), left=10 + seconds, sent=sent)).verdict == "pass"


def test_a_slow_join_passes_since_its_row_is_written_when_it_is_complete():
    assert run_audit(overlay(range(81, 301), joined=8, left=31)).verdict == "pass"


@pytest.mark.parametrize(
    "trace",
    [
        pytest.param(overlay(range(1, 101), left=22), id="for longer than a leave takes"),
        pytest.param(overlay(range(1, 101), left=15, sent=[14.55]), id="while it still broadcasts"),
        pytest.param(overlay(range(31, 51), left=6), id="before its first delivery"),
        pytest.param(overlay(range(1, 101), left=15, peer=GAP), id="in a reported gap"),
    ],
)
def test_a_leave_does_not_explain_what_was_lost_before_it_began(trace):
    with pytest.raises(AssertionError, match="inconclusive: mail lacks messages"):
        assert_causal(trace)
