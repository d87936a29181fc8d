"""The benchmark beside the peers accepts no run in which a system breaks its promise."""

import pytest

from benchmarks.bench_peers import count_lost
from harness.processes import RunError

DUE = {2: [0, 1, 2, 3]}
"""Two senders, of which one has the even numbers."""


def test_messages_of_different_senders_may_come_in_any_order():
    assert count_lost("pc", DUE, {2: [1, 0, 3, 2]}, senders=2) == 0


@pytest.mark.parametrize(
    "arrived", [{}, {2: [0, 1, 2]}, {2: [0, 1, 2, 2]}, {2: [2, 1, 0, 3]}, {2: [0, 1, 2, 3], 0: [1]}], ids=str
)
def test_a_lost_repeated_reordered_or_stray_message_ends_the_run(arrived):
    with pytest.raises(RunError, match="pc: member"):
        count_lost("pc", DUE, arrived, senders=2)


def test_gossip_may_lose_and_reorder_but_not_repeat():
    assert count_lost("memberlist", DUE, {2: [2, 0, 1]}, senders=2) == 1
    with pytest.raises(RunError):
        count_lost("memberlist", DUE, {2: [0, 0, 1, 2]}, senders=2)
