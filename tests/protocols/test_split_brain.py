"""The rule for two groups that meet, tried on all pairs, and the minute for which a guess keeps them apart."""

import itertools

from causalcast.protocols.deployments import FOREIGN_GRACE_S, Deployment, ForeignAddresses
from causalcast.protocols.split_brain import Claimant, loses_split_brain


def claimants(rank):
    for must_stay in (False, True):
        yield Claimant(True, must_stay, 1, rank)
        for size in (1, 2, 3):
            yield Claimant(False, must_stay, size, rank)


PAIRS = [*itertools.product(claimants("a"), claimants("b")), *itertools.product(claimants("b"), claimants("a"))]


def test_at_most_one_group_gives_way_and_none_that_must_stay():
    for own, other in PAIRS:
        assert not (loses_split_brain(own, other) and (own.must_stay or loses_split_brain(other, own)))


def test_a_lone_founder_gives_way_to_an_older_group_and_never_the_other_way_round():
    for founder, group in PAIRS:
        if founder.is_lone_founder and not group.is_lone_founder:
            assert (loses_split_brain(founder, group), loses_split_brain(group, founder)) == (
                not founder.must_stay,
                False,
            )


def test_between_two_of_a_kind_only_data_on_both_sides_needs_an_operator_and_else_the_larger_stays():
    for own, other in PAIRS:
        if own.is_lone_founder == other.is_lone_founder:
            assert (loses_split_brain(own, other) or loses_split_brain(other, own)) != (
                own.must_stay and other.must_stay
            )
            if own.size < other.size and not own.must_stay:
                assert loses_split_brain(own, other)


def test_an_address_counts_after_a_minute_and_two_accidents_do_not_add_up():
    listed = ForeignAddresses()
    assert [listed.found_at("a", "why", at) for at in (0, 30, 59)] == [False] * 3
    assert not listed.found_at("b", "", FOREIGN_GRACE_S)
    assert listed.found_at("a", "why", FOREIGN_GRACE_S)
    assert listed.reason(FOREIGN_GRACE_S) == "why"
    listed.none_at("a")
    assert not listed.found_at("a", "why", FOREIGN_GRACE_S + 1)
    assert not listed.found_at("a", "why", 2 * FOREIGN_GRACE_S + 2)
    assert listed.reason(3 * FOREIGN_GRACE_S + 3) == ""


def test_an_overruled_guess_takes_nobody_for_foreign_in_either_direction_and_counts_again_afterwards():
    own, other = Deployment(["a:1"]), Deployment(["a.lan:1"])
    for is_overruled in (True, False):
        own.is_overruled = is_overruled
        assert own.is_foreign_to(other.digest) == other.is_foreign_to(own.digest) != is_overruled
