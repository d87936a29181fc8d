"""A member that has skipped messages tells a new neighbour of the gap, and does not hide it behind older messages."""

from causalcast.protocols.overlay.history.ledger import Ledger
from causalcast.protocols.overlay.history.retention import Retention
from causalcast.protocols.overlay.path import PathMessage


def test_a_neighbour_gets_each_message_that_it_lacks_or_is_told_of_the_gap():
    ledger = Ledger(Retention())
    before, other, after = PathMessage("a", 1, b"1"), PathMessage("b", 1, b"1"), PathMessage("a", 5, b"5")
    ledger.add(before)
    ledger.add(other)
    ledger.skip({"a": 4})
    assert ledger.lacking(()) == ([other], [("a", 4)])
    ledger.add(after)
    assert ledger.lacking(()) == ([other, after], [("a", 4)])
    assert ledger.lacking([("a", 4), ("b", 1)]) == ([after], [])


def test_a_gap_frees_the_room_of_its_origin_and_shortens_the_life_of_no_other_message():
    ledger = Ledger(Retention(payload_bytes=20))
    others = [PathMessage("b", counter, bytes(10)) for counter in (1, 2)]
    ledger.add(PathMessage("a", 1, bytes(10)))
    ledger.age()
    ledger.add(others[0])
    ledger.skip({"a": 4})
    ledger.add(others[1])
    ledger.age()
    assert ledger.lacking([("a", 4)]) == (others, [])


def test_the_counts_from_before_a_gap_are_not_guessed():
    ledger = Ledger(Retention())
    ledger.add(PathMessage("b", 1, b""))
    position = ledger.position
    assert ledger.counts_at(position) == (("b", 1),)
    ledger.skip({"a": 4})
    assert ledger.counts_at(position) == ()
