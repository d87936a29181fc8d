"""The keys in the RDB files beside this module, which Redis 6.2, 7.0 and 8.8 and Valkey 9.1 saved after `fill_sample`.

The servers ran with `--list-compress-depth 1 --list-max-ziplist-size 4` and an LRU or LFU policy.
"""

import contextlib
import struct
from pathlib import Path

import redis

from causalcast.store.migration.writes import commands
from causalcast.store.rdb.model import RdbKey, RdbValue
from harness.redis_data import FAR_MS, LIBRARY, raw

FILES = {path.stem: path for path in sorted(Path(__file__).parent.glob("*.rdb"))}
NUMBERS = [b"%d" % each for bits in (0, 3, 7, 12, 15, 23, 31, 62) for each in (2**bits, -(2**bits) - 1)]
WORDS = [b"", b"007", b"\xff\r\n", *NUMBERS]
LONG = [b"x" * size for size in (64, 254, 4096, 16_378, 20_000)]


def stream_id(ms, sequence):
    return struct.pack(">QQ", ms, sequence)


ENTRIES = [(stream_id(1, 2**64 - 1), [b"f", b"1"]), (stream_id(2, 0), [b"f", LONG[2]])]
ENTRIES.append((stream_id(2**63 + 5, 1), [b"g", b"", b"g", b"-9"]))
VALUES = {
    **{b"string" + word[:30] + b"%d" % len(word): RdbValue("string", word) for word in WORDS[::2] + LONG},
    **{b"integers%d" % end: RdbValue("set", dict.fromkeys(NUMBERS[:end], b"")) for end in (4, 12, 16)},
    b"list": RdbValue("list", WORDS + LONG + WORDS),
    b"stream": RdbValue("stream", (stream_id(2**64 - 1, 7), ENTRIES)),
    b"emptied": RdbValue("stream", (stream_id(5, 5), [])),
    b"unused": RdbValue("stream", (stream_id(0, 0), [])),
}
for size, words in ((b"small", WORDS), (b"large", WORDS + LONG[:2])):
    scores = [float("inf"), float("-inf"), 0.1, 2.0**60, *map(float, range(len(words)))]
    VALUES[size + b" hash"] = RdbValue("hash", dict(zip(words, reversed(words), strict=True)))
    VALUES[size + b" set"] = RdbValue("set", dict.fromkeys(words, b""))
    VALUES[size + b" zset"] = RdbValue("zset", dict(zip(words, scores, strict=False)))
KEPT = [
    RdbKey(at % 2 * 15, key, value, None if at % 3 else FAR_MS + at) for at, (key, value) in enumerate(VALUES.items())
]
UNKEPT = f"""xadd grouped 1-1 f v; xadd grouped 2-1 f v; xgroup create grouped g 0;
    xreadgroup group g c streams grouped >;
    xnack grouped g FAIL IDS 1 1-1; xadd once IDMP p i * f v; vadd vectors values 2 1 2 e; arset array 0 x 5 1.5;
    arinsert array {"y" * 30}; hset small a 1 b 2 c 3; hset large a 1 b 2 c {"x" * 99};
    hpexpireat small {FAR_MS} fields 1 a; hpexpireat small {FAR_MS + 5} fields 1 b;
    hpexpireat large {FAR_MS} fields 1 a; hpexpireat large {FAR_MS + 5} fields 1 b"""
"""For database 1, as far as a server knows them."""


def fill_sample(port):
    for entry in KEPT:
        for command in commands(entry):
            raw(port, entry.database).execute_command(*command)
    for command in [*map(str.split, UNKEPT.split(";")), ("function", "load", LIBRARY)]:
        with contextlib.suppress(redis.ResponseError):
            raw(port, 1).execute_command(*command)
