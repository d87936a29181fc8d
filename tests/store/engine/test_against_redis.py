"""Random commands to an engine and to `redis-server`: the same replies, errors included."""

from __future__ import annotations

import re

import pytest

from tests.store.differential import in_substance, pair
from tests.store.drawn import GROUPS
from tests.store.world import RUNS, World

LONG_NUMBER = re.compile(rb",?(-?(?:\d+\.\d+|\d{17,}|[\d.]+e[+-]\d+))\r\n")


def alike(args, reply):
    """Return a reply without what has changed since Redis 7.0, the version of Debian 12."""
    head, body = reply
    if args[:3] == [b"command", b"getkeysandflags", b"sinterstore"]:
        return head, []
    if isinstance(body, list):
        return head, [alike(args, each) for each in body]
    if args[0].startswith(b"z") and (score := LONG_NUMBER.fullmatch(body or head)):
        return head[:1], float(score[1])
    return reply


def alike_in_any_version(args, reply):
    return in_substance(args, alike(args, reply))


@pytest.mark.soak
@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_get_the_replies_of_redis(protocol):
    with pair(protocol) as both:
        compared = alike if both.version() in {"7.0", "7.4"} else alike_in_any_version
        differences = both.differences(GROUPS, range(RUNS), alike=compared)
    assert not differences, differences


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("bitpos k 0 x 1 y", "not an integer"),
        ("bitpos k 0 0 x y", "syntax"),
        ("bitpos k 0 0 x bit", "not an integer"),
        ("bitcount k 0 x y", "not an integer"),
        ("bitcount k 0 1 y", "syntax"),
    ],
)
def test_a_range_of_bits_is_checked_in_the_order_of_redis_7_4(line, error):
    assert error in str(World().nodes[0](line))
