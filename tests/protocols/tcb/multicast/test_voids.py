"""What a holder remembers of the void messages of a stream."""

from causalcast.protocols.tcb.multicast.voids import Voids


def test_void_messages_stay_recent_until_all_of_their_origin_are_stable_and_then_stay_void():
    dots = [("a", 1), ("a", 2), ("b", 1), ("b", 3)]
    voids = Voids()
    for dot in dots:
        voids.add(*dot)
    voids.sweep(lambda _origin, counter: counter <= 2)
    assert list(filter(voids.is_recent, dots)) == [("b", 1), ("b", 3)]
    assert all(dot in voids for dot in dots)
    assert voids.within(lambda dot: dot[1] <= 2) == 3
