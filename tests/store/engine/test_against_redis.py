"""Random commands to an engine and to `redis-server`: the same replies, errors included."""

import re

import pytest

from tests.store.differential import in_substance, pair
from tests.store.drawn import GROUPS
from tests.store.world import RUNS, World

LONG_NUMBER = re.compile(rb",?(-?(?:\d+\.\d+|\d{17,}|[\d.]+e[+-]\d+))\r\n")
RANGE_WORD = re.compile(rb"-?\d+|bit")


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


def alike_before_7_4(args, reply):
    """Since Redis 7.4, BITCOUNT and BITPOS refuse a range that is no number before they look at the key."""
    if args[0] in (b"bitcount", b"bitpos") and not all(map(RANGE_WORD.fullmatch, args[2:])):
        return b"-", b""
    return alike(args, reply)


def alike_in_any_version(args, reply):
    return in_substance(args, alike(args, reply))


@pytest.mark.sampled(1)
@pytest.mark.soak
@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_get_the_replies_of_redis(protocol):
    with pair(protocol) as both:
        compared = {"7.0": alike_before_7_4, "7.4": alike}.get(both.version(), alike_in_any_version)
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
