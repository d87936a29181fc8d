"""A variant that tests a cause changes that one thing. Those of vectors are in `test_replay.py`."""

from causalcast.lab.metrics import probe
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.simulation import NS_PER_MS, Constant, Exponential, Network, Stream

HOLDS_NOTHING = "causalcast.lab.metrics.readings:HOLDS_NOTHING"


def reception(stack, session):
    workload = Stream(30, subscribers=16, session=session)
    latency = probe("publications", {"reception": True})
    prepare(RunSpec(stack, 64, workload, Network(Constant(100 * NS_PER_MS))), 1, [latency]).run()
    return latency.result()["publication_latency_ns"]


def test_without_churn_there_is_nothing_to_hold():
    assert reception(HOLDS_NOTHING, None).counts == reception("vcube-ps", None).counts


def test_subscribers_that_hold_nothing_pass_publications_on_sooner_and_lose_few():
    holding, passing = (reception(stack, Exponential(10_000 * NS_PER_MS)) for stack in ("vcube-ps", HOLDS_NOTHING))
    assert passing.statistic("mean") < 0.9 * holding.statistic("mean")
    assert passing.count > 0.9 * holding.count
