"""`!=` is the opposite of `==` for the values that define their own equality."""

import pytest

from causalcast import Lost
from causalcast.model import Dot, Roster, Tag


@pytest.mark.parametrize("make", [lambda n: Tag("a", n, (), (n,), Roster(["a"])), lambda n: Lost(Dot("a", n), b"")])
def test_equal_values_are_not_unequal(make):
    assert [make(1) != other for other in (make(1), make(2), None)] == [False, True, True]
