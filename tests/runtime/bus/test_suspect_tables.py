"""What `Suspects` remembers from one partition to the next, and the bounds of that memory."""

import pytest

from causalcast.runtime.bus import suspects as module
from causalcast.runtime.bus.suspects import TOGETHER_S, Suspects

FIRST = 1
SUCCESSOR = 2


def partitioned(*names, now=10):
    """Return the suspects of a bus that has lost all of `names`, each on a host of its own."""
    suspects = Suspects()
    for name in names:
        suspects.suspect(name, name, 1, now)
    return suspects


@pytest.mark.parametrize(
    ("known", "started_at", "is_successor"),
    [(SUCCESSOR, 50, False), (FIRST, 5, True), (FIRST, 50, True), (None, 5, False), (None, 50, True)],
)
def test_the_id_tells_a_successor_and_without_one_the_start_does(known, started_at, is_successor):
    suspects = Suspects()
    if known is not None:
        suspects.meet("b", known, 0, 0)
    suspects.suspect("b", "x", 1, 10)
    assert suspects.meet("b", SUCCESSOR, started_at, 60) == is_successor


def test_a_second_suspicion_does_not_restart_the_time_of_a_suspect():
    suspects = partitioned("b", "c")
    suspects.suspect("b", "b", 1, 59)
    assert suspects.meet("b", SUCCESSOR, 50, 60)
    assert suspects.is_lost("b")


@pytest.mark.parametrize(("later_s", "is_lost"), [(TOGETHER_S, True), (TOGETHER_S + 1, False)])
def test_only_members_that_fall_silent_together_shrink_the_partition_of_earlier_suspects(later_s, is_lost):
    suspects = Suspects()
    suspects.suspect("b", "x", 5, 10)
    suspects.suspect("c", "y", 5, 10)
    suspects.suspect("d", "z", 2, 10 + later_s)
    assert suspects.meet("b", SUCCESSOR, 50, 60)
    assert suspects.is_lost("b") == is_lost


@pytest.mark.parametrize("is_replaced_before", [False, True])
def test_an_eviction_acquits_the_suspects_with_and_without_a_successor(is_replaced_before):
    suspects = partitioned("b", "c")
    for name in "bc" * is_replaced_before:
        assert suspects.meet(name, SUCCESSOR, 50, 60)
    suspects.acquit_all()
    assert not suspects.meet("b", SUCCESSOR, 50, 60)
    assert not suspects.is_lost("b")


def test_members_that_are_all_replaced_before_the_verdict_still_count_together():
    suspects = partitioned("b", "c", now=50)
    for name in "bc":
        assert suspects.meet(name, SUCCESSOR, 150, 160)
    assert suspects.is_lost("b")


def test_one_gap_stands_for_all_that_were_lost_together_and_for_no_others():
    suspects = partitioned("b", "c", "d", "e", "f", now=50)
    suspects.suspect("x", "x", 1, 100)
    suspects.suspect("y", "y", 1, 100)
    for name in "bcdx":
        assert suspects.meet(name, SUCCESSOR, 150, 160)
    assert [suspects.is_lost(name) for name in "bcdx"] == [True, False, False, True]
    assert not suspects.meet("e", SUCCESSOR, 150, 160)


@pytest.mark.parametrize(("started_at", "is_lost"), [(5, False), (50, True)])
def test_only_a_process_that_is_older_than_the_silence_acquits_presumed_members(started_at, is_lost):
    suspects = partitioned("b")
    suspects.suspect("c", "c", 1, 10, is_presumed=True)
    suspects.meet("x", FIRST, started_at, 60)
    assert suspects.meet("b", SUCCESSOR, 50, 60)
    assert suspects.is_lost("b") == is_lost


@pytest.mark.parametrize("names", ["bc", "bcd"])
def test_each_table_forgets_its_oldest_name_beyond_the_bound(names, limits):
    limits(module, KNOWN_NAMES=2)
    is_kept = len(names) <= 2

    assert partitioned(*names).meet("b", SUCCESSOR, 50, 60) == is_kept

    suspects = partitioned()
    for name in names:
        suspects.meet(name, FIRST, 0, 0)
    suspects.suspect("b", "b", 1, 10)
    assert suspects.meet("b", SUCCESSOR, 5, 60) == is_kept  # only the former id shows that this is a successor

    suspects = partitioned()
    for name in names:
        suspects.suspect(name, name, 1, 10)
        suspects.meet(name, SUCCESSOR, 50, 60)
    assert suspects.is_lost("b") == is_kept
