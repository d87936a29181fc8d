"""Buses under random faults, and the proof that the oracle finds what it is there for."""

import pytest

from chaos import buses
from tests.effort import examples
from tests.groups.internals import BUS_FAULTS


@pytest.mark.parametrize("seed", range(examples(gate=len(buses.STACKS), full=70)))
def test_each_reader_gets_every_publication_in_order_or_a_gap(seed):
    run = buses.run(seed)
    assert run.failures == []
    assert run.counts["deliveries"] > 500


@pytest.mark.parametrize("fault", BUS_FAULTS)
def test_a_planted_fault_is_found(fault, monkeypatch):
    words = BUS_FAULTS[fault](monkeypatch)
    seeds = range(0, 4 * len(buses.STACKS), len(buses.STACKS))
    assert any(words in failure for seed in seeds for failure in buses.run(seed).failures)
