"""The rule that gives a gap for members that have terminated behind a partition, on all small fleets."""

from itertools import permutations, product

import pytest

from causalcast.runtime.bus.suspects import KNOWN_NAMES, RESTART_S, TOGETHER_S, Suspects

FATES = "stays", "returns", "refuses", "is replaced", "stays away"
"""What becomes of a member. All but the first fall silent."""
SUCCESSOR = 2


def gaps_in(fleet, order):
    """Return how many gaps a subscriber gets. `fleet` has each other member's host and fate.

    `order` is that of the hellos after the partition, which all come before the first verdict.
    """
    suspects = Suspects()
    reached = len(fleet) + 1
    for number, (host, fate) in enumerate(fleet):
        assert not suspects.meet(f"m{number}", 1, 0, 0)
        if fate != "stays":
            reached -= 1
            suspects.suspect(f"m{number}", host, reached, 10 + number)
    for number, (_, fate) in enumerate(fleet):
        if fate == "refuses":
            suspects.acquit(f"m{number}")
    for number in order:
        process, started_at = (1, 0) if fleet[number][1] == "returns" else (SUCCESSOR, 55)
        assert suspects.meet(f"m{number}", process, started_at, 60) == (fleet[number][1] == "is replaced")
    return sum(suspects.is_lost(f"m{number}") for number in order)


def has_gap_for(suspects, name, *hello):
    return suspects.meet(name, SUCCESSOR, *hello) and suspects.is_lost(name)


@pytest.mark.parametrize("size", [1, 2, 3, 4])
def test_one_gap_comes_exactly_if_several_hosts_were_lost_together_and_this_bus_had_no_majority(size):
    with_gap = 0
    for fleet in product(product("xy", FATES), repeat=size):
        fates = [fate for _, fate in fleet]
        lost = [host for host, fate in fleet if fate in ("is replaced", "stays away")]
        is_due = "is replaced" in fates and len(set(lost)) > 1 and len(lost) >= 1 + fates.count("stays")
        heard = [number for number, fate in enumerate(fates) if fate in ("is replaced", "refuses", "returns")]
        for order in permutations(heard):
            gaps = gaps_in(fleet, order)
            assert gaps == is_due, (fleet, order)
            with_gap += gaps
    assert (with_gap > 0) == (size > 1)


@pytest.mark.parametrize(
    ("apart_s", "heard_after_s", "has_gap"),
    [(TOGETHER_S, RESTART_S + 1, True), (TOGETHER_S + 1, RESTART_S + 1, False), (0, RESTART_S, False)],
)
def test_separate_failures_and_quick_restarts_give_no_gap(apart_s, heard_after_s, has_gap):
    suspects = Suspects()
    suspects.meet("b", 1, 0, 0)
    suspects.suspect("a", "x", 2, 100 - apart_s)
    suspects.suspect("b", "y", 1, 100)
    assert has_gap_for(suspects, "b", 55, 100 + heard_after_s) == has_gap


def test_only_the_latest_names_are_kept():
    suspects = Suspects()
    for number in range(KNOWN_NAMES + 1):
        suspects.meet(f"m{number}", 1, 0, 0)
        suspects.suspect(f"m{number}", f"host{number}", 1, 0)
    assert has_gap_for(suspects, f"m{KNOWN_NAMES}", 55, 60)
    suspects.suspect("m0", "host0", 1, 100)
    suspects.suspect("m1", "host1", 1, 100)
    assert not has_gap_for(suspects, "m0", 55, 200)


@pytest.mark.parametrize("first", ["neighbour", "other", "survivor"])
def test_presumed_members_count_until_any_process_of_that_time_is_met(first):
    suspects = Suspects()
    suspects.meet("neighbour", 1, 0, 0)
    suspects.suspect("neighbour", "x", 1, 10)
    suspects.suspect("other", "y", 1, 10, is_presumed=True)
    gaps = has_gap_for(suspects, first, 0 if first == "survivor" else 50, 60)
    gaps += has_gap_for(suspects, "neighbour", 50, 61)
    assert gaps == (first != "survivor")
