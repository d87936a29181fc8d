"""How many jobs a sweep submits at once."""

from types import SimpleNamespace

import pytest

from causalcast.lab.sweeps import sweep
from causalcast.lab.sweeps.sweep import Simulated
from causalcast.spark import internals


@pytest.mark.parametrize(
    ("master", "jobs"), [("local", 3), ("local[3]", 3), ("local-cluster[2,2,1024]", 6), ("yarn", 6)]
)
def test_jobs_wait_wherever_executors_can_be_added(master, jobs, monkeypatch):
    monkeypatch.setattr(internals, "task_slots", lambda _: 3)
    session = SimpleNamespace(sparkContext=SimpleNamespace(master=master, defaultParallelism=200))
    assert Simulated().at_once(session) == jobs


def test_a_cluster_without_executors_is_given_jobs_to_wait_with(monkeypatch):
    monkeypatch.setattr(internals, "task_slots", lambda _: 0)
    assert Simulated().at_once(SimpleNamespace(sparkContext=SimpleNamespace(master="yarn"))) == 2


def test_connect_is_asked_for_its_cores_only_now_and_then(monkeypatch):
    counts = iter([2, 5])
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(sweep, "time", clock)
    monkeypatch.setattr(sweep, "is_connect", lambda _: True)
    monkeypatch.setattr(sweep, "has_executors", lambda _: True)
    monkeypatch.setattr(sweep.jobs, "slots", lambda _: next(counts))
    maker = Simulated()
    assert [maker.at_once(None), maker.at_once(None)] == [4, 4]
    clock.monotonic = lambda: sweep.CONNECT_RECOUNT_S
    assert maker.at_once(None) == 10
