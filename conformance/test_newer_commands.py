"""Random commands that Redis 7.0 lacks get the replies of Redis 8 and of Valkey, errors included."""

from __future__ import annotations

import os

import pytest

from conformance.servers import program
from tests.store.differential import pair
from tests.store.drawn import VALUES

RUNS = int(os.environ.get("CAUSALCAST_STORE_RUNS", "300"))
SHARED = [
    """hset K V V ?V ?V; hset K V V; hdel K V; hscan K 0 ?novalues; hscan K 0 match P ?novalues;
    hscan K 0 novalues count 1|17; hscan K 0 match novalues""",
]
"""Groups of templates for `tests.store.drawn.draw`."""
GROUPS = {"redis-8": [*SHARED], "valkey": [*SHARED]}
NEWER_VALUES = VALUES | {}


def alike(args, reply):
    """Return a reply without what the servers may give differently."""
    head, body = reply
    if args[0] == b"hscan" and head[:1] == b"*":
        return body[0], sorted(body[1][1])
    return reply


@pytest.mark.parametrize("protocol", [b"2", b"3"])
@pytest.mark.parametrize("name", GROUPS)
def test_random_commands_get_the_replies_of_a_newer_server(name, protocol):
    with pair(protocol, program(name)) as both:
        differences = both.differences(GROUPS[name], range(RUNS), NEWER_VALUES, alike)
    assert not differences, differences
