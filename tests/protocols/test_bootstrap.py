"""The rule that chooses a group's founder, on all lists of three processes."""

import itertools

from causalcast.protocols.bootstrap import Seeker, who_bootstraps

NAMES = "abc"


def test_two_processes_that_ask_each_other_never_both_found_and_one_list_has_a_founder():
    lists = [each for size in (1, 2, 3) for each in itertools.combinations(NAMES, size)]
    for chosen in itertools.product(lists, repeat=3):
        asks = dict(zip(NAMES, chosen, strict=True))
        for order in itertools.permutations(NAMES):
            claims = dict.fromkeys(NAMES, True)
            founders = set()
            for me in order * 3:
                seekers = [Seeker(each, each == me, claims[each], each == me or claims[each]) for each in asks[me]]
                decision = who_bootstraps(seekers, all_have_answered=True)
                claims[me] = decision.claims or me in founders
                if decision.bootstraps:
                    founders.add(me)
            assert all(me in asks[me] for me in founders)
            assert not any(a in asks[b] and b in asks[a] for a, b in itertools.combinations(founders, 2))
            if len(set(chosen)) == 1:
                assert founders == {chosen[0][0]}


def test_nobody_founds_while_an_address_is_silent():
    assert who_bootstraps([Seeker("a", is_me=True)], all_have_answered=False) == ("a", True, False)


def test_the_first_waits_until_another_has_withdrawn_its_claim():
    me = Seeker("a", is_me=True)
    assert not who_bootstraps([me, Seeker("b", is_me=False, claims=True)], all_have_answered=True).bootstraps
    assert who_bootstraps([me, Seeker("b", is_me=False)], all_have_answered=True).bootstraps


def test_a_process_that_only_sends_ranks_last():
    seekers = [Seeker("a", is_me=True, send_only=True), Seeker("b", is_me=False)]
    assert who_bootstraps(seekers, all_have_answered=True) == ("b", False, False)
