"""How many jobs a sweep submits at once."""

from types import SimpleNamespace

import pytest

from causalcast.lab.sweeps.sweep import Simulated


@pytest.mark.parametrize(
    ("master", "jobs"), [("local", 3), ("local[3]", 3), ("local-cluster[2,2,1024]", 6), ("yarn", 6)]
)
def test_jobs_wait_wherever_executors_can_be_added(master, jobs):
    session = SimpleNamespace(sparkContext=SimpleNamespace(master=master, defaultParallelism=3))
    assert Simulated().at_once(session) == jobs
