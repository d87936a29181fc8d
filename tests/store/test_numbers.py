"""Floats are printed as Redis 7.4 prints them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from causalcast.store.numbers import double, double_text

PRINTED_BY_REDIS = """0 -0 3 -3 0.1 0.3 0.30000000000000004 1234.5678901 12345.678901 1.23456789012e+4 0.001234567
    1.234567e-4 0.000001 -0.000015 1e-7 1.5e-9 5e-324 100000000000000000 4611686018427387904 9223372036854776000
    1e+20 -1.5e+300 1.7000000001234567e+9 inf -inf"""


@pytest.mark.parametrize("text", PRINTED_BY_REDIS.split())
def test_a_float_is_printed_in_the_notation_of_redis(text):
    assert double_text(float(text)) == text.encode()


@given(st.floats(allow_nan=False))
def test_a_printed_float_is_read_as_the_same_float(number):
    assert double(double_text(number)) == number
