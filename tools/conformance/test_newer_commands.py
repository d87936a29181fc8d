"""Random commands that Redis 7.0 lacks get the replies of Redis 8 and of Valkey, errors included."""

import math
import time
from functools import partial

import pytest

from conformance.servers import program
from tests.effort import examples
from tests.store.differential import pair
from tests.store.drawn import VALUES

RUNS = examples(gate=300, full=3000)
SHARED = [
    """hset K V V ?V ?V; hset K V V; hdel K V; hscan K 0 ?novalues; hscan K 0 match P ?novalues;
    hscan K 0 novalues count 1|17; hscan K 0 match novalues""",
    "zadd K N V N V; zrank|zrevrank K V ?withscore|withscores ?x",
    "set K V; set K V ifeq V ?get ?keepttl; set K V exat T ifeq V; set K V ifeq; get K; expiretime K; sadd K V",
    """client setinfo lib-name|LIB-VER|x V; client no-touch on|off|x; client kill maxage 9000|x; waitaof 1|2|x 0 N;
    function list ?withcode|x ?libraryname|withcode; function flush ?sync|x ?x; function stats;
    function restore V ?flush ?x""",
    """hset K H V ?H ?V; hsetnx K H V; hincrby K H I; hincrbyfloat K H N; hdel K H; hgetall K; hmget K H H; hlen K;
    hexpireat K E ?nx|xx|gt|lt fields 2 H H; hpexpireat K M fields 1 H; hpexpiretime K fields 2 H H;
    hpersist K fields 2 H H; hgetdel K fields 2 H H; hgetex K ?persist fields 1 H; hgetex K exat E fields 2 H H;
    hsetex K ?fnx|fxx ?keepttl fields 2 H V H V; hsetex K ?fnx|fxx pxat M fields 1 H V; hscan K 0; hstrlen K H""",
    """hset K H V; hexpire K 0|5000|9000 ?nx|xx fields 1 H; hpexpire K 0|7000000 fields 2 H H; httl K fields 2 H H;
    hpttl K fields 1 H; hgetex K ex|px 0|5000000 fields 1 H; hsetex K ex|px 0|5000000 fields 1 H V; set K V""",
]
"""Groups of templates for `tests.store.drawn.draw`."""
ONLY_REDIS = [
    """hset K H V H V; set K V; hexpireat K E|I|M ?W ?W fields I H ?H ?W; hpexpireat K M fields 1 H;
    hexpiretime|hpersist|hgetdel K fields|W I H ?H; hgetex K ?W ?E fields I H ?W ?E; hgetex|hsetex K W W W W;
    hsetex K ?W ?W ?E fields I H V ?W; hexpiretime K fields 2 H H; hexpireat K E W W W""",
]
"""Wrong arguments, for which Valkey has other errors, and the seconds that it rounds differently."""
LAST_ENTRY = "xadd K 3-*|9-* V V; xadd K D V V; xdel K D|9-0|9-1; xread streams K +; xread count N streams K K +|D +|$"
"""Valkey gives nothing for `+` once the last entry that was added is deleted."""
GROUPS = {
    "redis-8": [
        LAST_ENTRY,
        *SHARED,
        *ONLY_REDIS,
        "set K V; set K V ifne V ?get; delex K; delex K ifeq|ifne V; delex K V; get K; sadd K V",
    ],
    "valkey": [*SHARED, "set K V; delifeq K V ?V; set K V ifeq V nx|xx; get K; sadd K V"],
}
NEWER_VALUES = VALUES | {
    "H": ["a", "b", "c"],
    "E": ["4000000000", "4000000500", "5000000000", "1"],
    "M": ["4000000000000", "4000000000001", "4000000500700", "1"],
    "W": ["nx", "xx", "gt", "fnx", "fxx", "keepttl", "persist", "exat", "fields", "zz"],
}
FIRST_FIXED_DEADLINE_S = 4_000_000_000
"""The earliest future deadline in `NEWER_VALUES`. A nearer deadline comes from a TTL."""


def comparable_deadline(deadline, per_second):
    """Return a fixed deadline as it is, and one that a server has made from its own clock as the rough time left."""
    seconds = deadline / per_second
    return round(seconds - time.time(), -2) if time.time() < seconds < FIRST_FIXED_DEADLINE_S else deadline


def alike(name, args, reply):
    """Return a reply without what the servers may give differently."""
    head, body = reply
    if args[0] == b"hscan" and head[:1] == b"*":
        return body[0], sorted(body[1][1])
    if args[0] == b"command" and (args[2] == b"delex" or {b"ifeq", b"ifne"} & set(args)):
        return head, b""  # Redis and Valkey give different flags
    if b"from script" in head or (args[0] == b"waitaof" and head[:1] == b"-"):
        return b"-", b""  # the newer servers allow WAITAOF in a script, and Valkey names itself
    if args[0] in {b"httl", b"hpttl"} and head[:1] == b"*":  # the clocks are read at different moments
        return head, [left if (left := int(line[1:])) < 0 else round(math.log(left), 1) for line, _ in body]
    if args[0] in {b"hexpiretime", b"hpexpiretime"} and head[:1] == b"*":
        per_second = 1000 if args[0] == b"hpexpiretime" else 1
        return head, [comparable_deadline(int(line[1:]), per_second) for line, _ in body]
    if args[0] == b"command" and args[2] in {b"hgetex", b"hsetex"} and name == "valkey":
        return None  # its flags are not those of Redis
    return reply


@pytest.mark.parametrize("protocol", [b"2", b"3"])
@pytest.mark.parametrize("name", GROUPS)
def test_random_commands_get_the_replies_of_a_newer_server(name, protocol):
    with pair(protocol, program(name)) as both:
        differences = both.differences(GROUPS[name], range(RUNS), NEWER_VALUES, partial(alike, name))
    assert not differences, differences
