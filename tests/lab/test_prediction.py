"""The comparisons predict what the hosts of `causalcast.open` do."""

import pytest

from causalcast.demo import large_group
from causalcast.lab.experiment import load
from harness.prediction import compare


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", load("five-systems").grid["stack"])
def test_latency_and_copies_agree_within_a_quarter(stack):
    # The two sides draw different overlays, so these need several seeds. Spray's density varies twofold between them.
    simulated, hosted = compare(stack, 16, range(1, 1 + {"pc": 12, "cptcast": 4}.get(stack, 1)))
    assert simulated.latency_ms == pytest.approx(hosted.latency_ms, rel=0.25)
    assert simulated.copies == pytest.approx(hosted.copies, rel=0.25)


def test_a_parameter_that_only_the_hosts_have_is_noticed():
    simulated, hosted = compare("vcube-ps", 16, [1], deployed=False)
    assert simulated.latency_ms > 2 * hosted.latency_ms


@pytest.mark.parametrize(
    "name", ["five-systems", "benchmark-v1", "choosing", pytest.param(large_group.EXPERIMENT, id="demo")]
)
def test_a_comparison_is_of_deployed_stacks_with_drawn_roles_and_is_audited(name):
    experiment = load(name)
    assert (experiment.run["deployed"], experiment.run["roles"], experiment.audit) == (True, "random", True)
