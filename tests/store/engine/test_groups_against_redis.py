"""Random commands of consumer groups get the replies of any Redis from 7.0 on, and in full those of 7.4."""

import re

import pytest

from tests.store.differential import in_substance, pair
from tests.store.drawn import VALUES
from tests.store.world import RUNS

TEMPLATES = """xadd K 3-*|9-*|9-* V V; xadd K 9-* V V; xadd K ?nomkstream D V V; xdel K D; xtrim K maxlen N; xlen K;
    xgroup create K G D|0|0|$ ?mkstream; xgroup create K G 0|$ mkstream; xgroup create|setid K G D|$ entriesread I;
    xgroup setid K G D|-|0|$; xgroup createconsumer|delconsumer K G C; xgroup destroy K h|V;
    xreadgroup group G C count N ?noack streams K >; xreadgroup group G C count 1 streams K >;
    xreadgroup group G C streams K K >|0 >|D|$; xreadgroup group G C count N streams K D|0; xack K G D D ?D;
    xpending K G; xpending K G D|-|(9-0 D|+|+ I ?C; xpending K G idle 0|99999|x - + 5;
    xclaim K G C 0|0|99999|x D D ?force ?justid; xclaim K G C 0 D ?force retrycount|idle|time I;
    xclaim K G C 0 D lastid D; xautoclaim K G C 0|0|99999 D|-|0 ?justid; xautoclaim K G C 0 0 count I;
    xinfo groups K; xinfo groups K; xinfo consumers K G; xinfo stream K ?full; xinfo stream K full count I;
    xsetid K D; xsetid K D|9-9 entriesadded I maxdeletedid D"""
WORDS = VALUES | {
    "K": ["k"] * 6 + ["l"],
    "G": ["g", "g", "g", "h"],
    "C": ["a", "b"],
    "D": ["9-0", "9-0", "9-1", "9-2", "9-3", "9-5", "3-0", "3-1", "3", "0-0", "z"],
}
TIMES = {b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"seen-time"}
TIMES_OF_ACTIVITY = {b"inactive", b"active-time"}
"""These are -1 for a consumer that has never been active."""
CHANGED_BETWEEN_VERSIONS = {b"consumers", b"lag", b"entries-read"}
"""After 7.0, a read that finds nothing creates its consumer, and the lag is known after trimming."""
AFTER_7_4 = {
    *(b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"),
    b"nacked-count",
}
TEMPLATES_FOR_ANY_VERSION = ";".join(
    each for each in TEMPLATES.split(";") if not re.search("createconsumer|xinfo consumers|xsetid", each)
)


def timeless(reply, hidden=TIMES):
    """Return a reply of XINFO without its times, and without the fields that are `hidden`."""
    head, body = reply
    if not isinstance(body, list):
        return b":time" if head[:1] == b":" and int(head[1:]) > 10**12 else head, body
    dropped = set()
    for at, (_, text) in enumerate(body):
        name = None if isinstance(text, list) else text[:-2]
        if name in hidden or (name in TIMES_OF_ACTIVITY and body[at + 1][0] != b":-1\r\n"):
            dropped |= {at, at + 1}
    return head[:1], [timeless(each, hidden) for at, each in enumerate(body) if at not in dropped]


def alike(args, reply):
    head, body = reply
    if args[0] == b"xpending" and args[3:] and head[:1] == b"*":
        return head, [each[:2] + each[3:] for _, each in body]
    if args[0] == b"xinfo":
        return timeless(reply)
    return reply


def alike_in_7_0(args, reply):
    return timeless(reply, TIMES | CHANGED_BETWEEN_VERSIONS | AFTER_7_4) if args[0] == b"xinfo" else alike(args, reply)


def alike_in_any_version(args, reply):
    return alike_in_7_0(args, in_substance(args, reply))


COMPARISONS = {"7.0": (TEMPLATES_FOR_ANY_VERSION, alike_in_7_0), "7.4": (TEMPLATES, alike)}


def differences_from(both):
    """Return the differences from a server, apart from what its version does otherwise than 7.4."""
    templates, compared = COMPARISONS.get(both.version(), (TEMPLATES_FOR_ANY_VERSION, alike_in_any_version))
    return both.differences([templates], range(RUNS // 4), WORDS, compared)


@pytest.mark.soak
@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_of_groups_get_the_replies_of_redis(protocol):
    with pair(protocol) as both:
        differences = differences_from(both)
    assert not differences, differences
