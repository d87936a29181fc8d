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
    "zadd K N V N V; zrank|zrevrank K V ?withscore|withscores ?x",
    "set K V; set K V ifeq V ?get ?keepttl; set K V exat T ifeq V; set K V ifeq; get K; expiretime K; sadd K V",
    """client setinfo lib-name|LIB-VER|x V; client no-touch on|off|x; client kill maxage 9000|x; waitaof 1|2|x 0 N;
    function list ?withcode|x ?libraryname|withcode; function flush ?sync|x ?x; function stats;
    function restore V ?flush ?x""",
]
"""Groups of templates for `tests.store.drawn.draw`."""
LAST_ENTRY = "xadd K 3-*|9-* V V; xadd K D V V; xdel K D|9-0|9-1; xread streams K +; xread count N streams K K +|D +|$"
"""Valkey gives nothing for `+` once the last entry that was added is deleted."""
GROUPS = {
    "redis-8": [
        LAST_ENTRY,
        *SHARED,
        "set K V; set K V ifne V ?get; delex K; delex K ifeq|ifne V; delex K V; get K; sadd K V",
    ],
    "valkey": [*SHARED, "set K V; delifeq K V ?V; set K V ifeq V nx|xx; get K; sadd K V"],
}
NEWER_VALUES = VALUES | {}


def alike(args, reply):
    """Return a reply without what the servers may give differently."""
    head, body = reply
    if args[0] == b"hscan" and head[:1] == b"*":
        return body[0], sorted(body[1][1])
    if args[0] == b"command" and (args[2] == b"delex" or {b"ifeq", b"ifne"} & set(args)):
        return head, b""  # Redis and Valkey give different flags
    if b"from script" in head or (args[0] == b"waitaof" and head[:1] == b"-"):
        return b"-", b""  # the newer servers allow WAITAOF in a script, and Valkey names itself
    return reply


@pytest.mark.parametrize("protocol", [b"2", b"3"])
@pytest.mark.parametrize("name", GROUPS)
def test_random_commands_get_the_replies_of_a_newer_server(name, protocol):
    with pair(protocol, program(name)) as both:
        differences = both.differences(GROUPS[name], range(RUNS), NEWER_VALUES, alike)
    assert not differences, differences
