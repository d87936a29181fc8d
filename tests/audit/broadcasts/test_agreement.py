"""The pipeline and the brute-force oracle agree on small random histories."""

import random

import pytest

from tests.audit.agreement import compare, history, spoil
from tests.audit.churn import Churn
from tests.audit.executions import Execution
from tests.audit.local import judge
from tests.audit.oracle import Oracle
from tests.effort import examples

BLOCKS = 10
BLOCK = examples(gate=15, full=200)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("block", range(BLOCKS))
def test_faulty_histories(block: int) -> None:
    for seed in range(block * BLOCK, (block + 1) * BLOCK):
        rows, crashed = history(seed)
        if rows:
            compare(seed, judge(rows, crashed), rows, crashed)


def test_correct_histories_have_no_findings() -> None:
    for seed in range(10_000, 10_000 + examples(gate=40, full=250)):
        rng = random.Random(seed)
        rows = Execution(rng).run(rng.randint(4, 40))
        if rows:
            assert judge(rows) == [], seed
            assert Oracle(rows).judge() == set(), seed


def test_every_kind_of_fault_is_drawn() -> None:
    kinds: set[str] = set()
    for seed in range(250):
        rows, crashed = history(seed)
        if rows:
            kinds |= {case.kind for case in judge(rows, crashed)}
        if len(kinds) == 12:
            break

    assert len(kinds) == 12


def test_histories_with_many_missed_deliveries() -> None:
    for seed in range(1_000, 1_000 + examples(gate=20, full=80)):
        rng = random.Random(seed)
        made = Churn(rng) if rng.random() < 0.5 else Execution(rng)
        made.tags = made.stability = False
        if rows := spoil(rng, made.run(rng.randint(10, 50))):
            compare(seed, judge(rows), rows, ())
