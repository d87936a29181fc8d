"""Votes from the time of a split evict nobody when it heals, and healing does not protect a dead member."""

import itertools

import pytest

from causalcast.runtime.limits import GRACE_S, SILENCE_S
from causalcast.testing import Cluster


def start(cluster, names, journals=""):
    for name in names:
        cluster.group(name, journal=name in journals, send_only=True)
    cluster.advance(5)


@pytest.mark.sampled(6)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("healing", ["all links", "one link"])
@pytest.mark.parametrize("change", ["evictions", "joins"])
def test_changes_of_members_during_an_even_split_evict_nobody_when_it_heals(change, healing, seed):
    """Either change gives the left side a majority once it takes effect. Over one link, most hear of it indirectly."""
    left, right = list("abcd"), list("wxyz")
    with Cluster(seed) as cluster:
        start(cluster, left + right)
        cluster.partition(right)
        cluster.advance(15)
        if change == "joins":
            start(cluster, "efg")
            left += "efg"
        else:
            while len(right) > 1:
                cluster.kill(right[-1])
                cluster.run(evict(cluster["w"], right.pop()))
        cluster.advance(GRACE_S + 5)
        for one, other in itertools.product(left, right):
            if healing == "one link" and (one, other) != ("d", "w"):
                cluster.cut(one, other)
                cluster.cut(other, one)
        cluster.partition()
        cluster.advance(6)
        cluster.heal()
        cluster.advance(2 * SILENCE_S)
        for name in left + right:
            assert not cluster[name].evicted
            assert sorted(cluster[name].members) == left + right


async def evict(group, name):
    group.evict(name)


@pytest.mark.parametrize("first_s", [GRACE_S - 5, 3 * GRACE_S])
@pytest.mark.parametrize("second_s", [16, GRACE_S - 5])
def test_two_absences_in_turn_do_not_add_up(first_s, second_s):
    """The second begins just before the first ends. Only a has a journal, so that it may be away for long."""
    with Cluster() as cluster:
        start(cluster, "abcde", journals="a")
        cluster.partition("a")
        cluster.advance(first_s - 3)
        cluster.partition("a", "b")
        cluster.advance(3)
        cluster.partition("b")
        cluster.advance(second_s - 3)
        cluster.heal()
        cluster.advance(2 * SILENCE_S)
        assert not cluster["b"].evicted
        assert sorted(cluster["c"].members) == list("abcde")


@pytest.mark.parametrize("is_backlog_full", [False, True])
def test_a_member_that_stays_away_is_evicted_once_a_majority_is_back(is_backlog_full):
    with Cluster() as cluster:
        start(cluster, "abc")
        cluster.partition("a", "b")
        cluster.advance(2 * GRACE_S)
        if is_backlog_full:
            cluster.run(fill_backlog(cluster["a"]))
        cluster.partition("c")
        due_s = SILENCE_S if is_backlog_full else GRACE_S
        cluster.advance(due_s - 1)
        assert sorted(cluster["a"].members) == list("abc")
        cluster.advance(SILENCE_S + 2)
        assert sorted(cluster["a"].members) == list("ab")


async def fill_backlog(group):
    group.declare_backlog_full()


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("is_backlog_full", [False, True])
def test_two_of_three_sides_do_not_evict_the_third_which_returns_a_moment_later(is_backlog_full, seed):
    with Cluster(seed) as cluster:
        start(cluster, "abc")
        cluster.partition("a", "b")
        cluster.advance(GRACE_S + 15)
        for name in "abc" if is_backlog_full else "":
            cluster.run(fill_backlog(cluster[name]))
        cluster.partition("c")
        cluster.advance(5)
        cluster.heal()
        cluster.advance(2 * SILENCE_S)
        assert cluster.running == list("abc")
        assert sorted(cluster["a"].members) == list("abc")


def test_flapping_members_do_not_postpone_the_eviction_of_a_dead_one():
    """Every 6 s one of three members returns from a silence, so that some link has always just healed."""
    with Cluster() as cluster:
        start(cluster, "abcdexyzq", journals="xyz")
        cluster.kill("q")
        turns = round((GRACE_S + 2 * 18) / 6)
        for away in itertools.islice(itertools.cycle(("xy", "yz", "zx")), turns):
            cluster.partition(*away)
            cluster.advance(6)
        assert sorted(cluster["a"].members) == list("abcdexyz")
