"""Followers keep their promise under faults, by an independent checker that has caught each rule's absence."""

import random

import pytest

from chaos import followers
from fuzz.followers import Target, seeds
from tests.effort import examples

FAULTS = {
    "ahead": "a copy differs at the end",
    "catch-up": "an effect came before its cause",
    "never-back": "a copy went back",
    "lost": "a copy differs at the end",
    "causes": "an effect came before its cause",
    "deadline": "a write was made after it had failed",
    "restart": "a restart has failed a write",
}


@pytest.mark.parametrize("seed", range(examples(gate=2, full=30)))
def test_a_small_fleet_has_no_fault(seed):
    checker = followers.run(seed, 12, tail=5 if seed % 2 else 10_000)
    assert not checker.faults
    assert checker.deliveries > 2000
    assert checker.may_vanish
    assert "confirmed" in checker.outcomes.values()


@pytest.mark.sampled(3)
@pytest.mark.parametrize("control", followers.CONTROLS)
def test_the_checker_notices_a_rule_that_is_switched_off(control):
    tail = 5 if control == "never-back" else 10_000
    assert any(FAULTS[control] in followers.run(seed, 12, tail=tail, control=control).faults for seed in range(1, 6))


def test_a_malformed_message_ends_only_its_connection():
    draw = random.Random(1)
    inputs = seeds()
    target = Target()
    try:
        for data in inputs:
            target.run(data)
        for _ in range(examples(gate=300, full=20_000)):
            changed = bytearray(draw.choice(inputs))
            for _ in range(draw.randint(1, 3)):
                changed[draw.randrange(1, len(changed))] = draw.randrange(256)
            target.run(bytes(changed))
    finally:
        target.close()
    assert len(inputs) > 20
