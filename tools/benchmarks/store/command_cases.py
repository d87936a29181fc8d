"""A case for each command of the store, or the reason why it has none.

A case is a line of requests, separated by `;`. These names in braces stand for numbers: `size` is the size of the large
keys, `half` and `tenth` are parts of it, `i` counts the repetitions, and `at` jumps about within a large key.
"""

import hashlib
from collections.abc import Iterator, Sequence
from typing import Final

ELEMENTS_PER_REQUEST: Final = 500
BITMAP_BYTES_PER_ELEMENT: Final = 80
SCRIPT: Final = "return(redis.call('llen',KEYS[1]))"
SCRIPT_HASH: Final = hashlib.sha1(SCRIPT.encode(), usedforsecurity=False).hexdigest()
_LIBRARY: Final = (
    "#!lua name=lib{0}\nredis.register_function{{function_name='f{0}',callback={1},flags={{'no-writes'}}}}"
)


def filling(size: int) -> Iterator[Sequence[object]]:
    """Yield the requests that make the keys of all cases."""
    for start in range(0, size, ELEMENTS_PER_REQUEST):
        numbers = range(start, min(start + ELEMENTS_PER_REQUEST, size))
        members = [f"m{number}" for number in numbers]
        yield ["RPUSH", "list", *members]
        yield ["RPUSH", "queue", *members]
        yield ["SADD", "set", *members]
        yield ["HSET", "hash", *(word for number in numbers for word in (f"m{number}", number))]
        yield ["ZADD", "zset", *(word for number in numbers for word in (number, f"m{number}"))]
        yield ["ZADD", "lex", *(word for member in members for word in (0, member))]
        yield ["GEOADD", "geo", *(word for number in numbers for word in (*_position(number), f"m{number}"))]
        yield ["MSET", *(word for member in members for word in (member, 1))]
        yield ["PFADD", "dense", *members]
    yield from (["XADD", "stream", f"{number + 1}-1", "field", number] for number in range(size))
    yield ["XGROUP", "CREATE", "stream", "group", 0]
    for start in range(0, size // 5, ELEMENTS_PER_REQUEST):
        yield ["XREADGROUP", "GROUP", "group", f"c{start % 7}", "COUNT", ELEMENTS_PER_REQUEST, "STREAMS", "stream", ">"]
    yield ["SET", "bitmap", b"\x5a" * (size * BITMAP_BYTES_PER_ELEMENT)]
    yield ["MSET", "text", "the quick brown fox" * 5, "other", "a lazy brown dog" * 5]
    yield ["SADD", "few", *(f"m{number}" for number in range(0, 90, 9))]
    yield ["ZADD", "zfew", *(word for number in range(0, 90, 9) for word in (number, f"m{number}"))]
    yield ["PFADD", "sparse", *range(200)]
    yield ["SCRIPT", "LOAD", SCRIPT]
    yield from (["FUNCTION", "LOAD", _LIBRARY.format(number, "function() return 1 end")] for number in range(50))


def _position(number: int) -> tuple[float, float]:
    return 2 + number * 7919 % 10007 / 14000, 48.6 + number * 104729 % 10009 / 20000


def _lines(text: str) -> tuple[str, ...]:
    return tuple(case.strip() for line in text.strip().splitlines() for case in line.split("|"))


REPEATED: Final = {
    "strings": _lines("""
        GET m{at} | MGET m{at} m1 m2 | SET m{at} {i} | SETEX s 900 {i} | PSETEX s 900000 {i} | SETNX m{at} 1
        GETSET m{at} 1 | GETEX m{at} EX 900 | SET s 1; GETDEL s | MSET m1 1 m2 2 | MSETNX m1 1 m2 2 | INCR m{at}
        DECR m{at} | INCRBY m{at} 5 | DECRBY m{at} 5 | INCRBYFLOAT float 0.5 | LCS text other
        STRLEN bitmap | GETRANGE bitmap {at} {at} | SUBSTR bitmap 0 9 | GETBIT bitmap {at} | BITCOUNT bitmap
        BITPOS bitmap 1 | BITFIELD_RO bitmap GET u8 {at} | SETBIT bitmap {at} 1 | SETRANGE bitmap {at} abc
        BITFIELD bitmap INCRBY u8 {at} 1 | APPEND bitmap abc | BITOP XOR result text other
        PFCOUNT sparse | PFCOUNT dense sparse | PFADD sparse e{i} | PFADD dense e{i} | PFMERGE merged dense sparse
    """),
    "keys": _lines("""
        EXISTS list | TOUCH list | TYPE list | TTL list | PTTL list | EXPIRETIME list | PEXPIRETIME list | DBSIZE
        RANDOMKEY | SCAN 0 COUNT 100 | KEYS m123* | OBJECT ENCODING list | OBJECT REFCOUNT list | OBJECT IDLETIME list
        MEMORY USAGE zset | EXPIRE set 9000{i}; PERSIST set | PEXPIRE m{at} 900000 | EXPIREAT m{at} 9000000000
        PEXPIREAT m{at} 9000000000000 | SET s 1; DEL s | SET s 1; UNLINK s | RENAME hash moved; RENAME moved hash
        RENAMENX hash list | MOVE nothing 1 | COPY few copied REPLACE | DUMP list | DUMP zset
        SORT zset BY nosort LIMIT {at} 10 | SORT_RO list ALPHA LIMIT 0 10
    """),
    "lists": _lines("""
        LLEN list | LINDEX list {at} | LRANGE list {half} {half} | LRANGE list -100 -1 | LRANGE list 0 -1
        LPOS list nothing | LPOS list m5 | LREM list 0 nothing | LSET queue {at} new | LINSERT list AFTER m{half} new
        LPUSH list new | RPUSH list new | LPUSHX list new | RPUSHX list new | LPOP list | RPOP list | BLPOP list 1
        BRPOP list 1 | LMPOP 1 list LEFT COUNT 3 | BLMPOP 1 1 list RIGHT | LMOVE list list LEFT RIGHT
        BLMOVE list list LEFT RIGHT 1 | RPOPLPUSH list list | BRPOPLPUSH list list 1 | LPUSH queue new; LTRIM queue 0 -2
    """),
    "hashes": _lines("""
        HGET hash m{at} | HMGET hash m{at} m1 | HEXISTS hash m{at} | HLEN hash | HSTRLEN hash m{at} | HKEYS hash
        HVALS hash | HGETALL hash | HRANDFIELD hash 5 | HSCAN hash 0 | HSET hash m{at} 1 | HMSET hash m{at} 2
        HSETNX hash new{i} 1 | HINCRBY hash m{at} 1 | HINCRBYFLOAT hash m{at} 0.5 | HDEL hash m{at}
    """),
    "sets": _lines("""
        SCARD set | SISMEMBER set m{at} | SMISMEMBER set m{at} m1 | SMEMBERS set | SRANDMEMBER set 5 | SSCAN set 0
        SINTER set few | SINTERCARD 2 set set LIMIT 10 | SDIFF few set | SUNION few set | SINTERSTORE result set few
        SDIFFSTORE result few set | SUNIONSTORE result few few | SADD set new{i} | SREM set m{at} | SPOP set
        SMOVE set smoved m{half}; SMOVE smoved set m{half}
    """),
    "sorted sets": _lines("""
        ZCARD zset | ZSCORE zset m{at} | ZMSCORE zset m{at} m1 | ZRANK zset m{at} | ZREVRANK zset m{at}
        ZCOUNT zset {at} +inf | ZLEXCOUNT lex [m{at} + | ZRANGE zset {at} {at} | ZREVRANGE zset 0 9 WITHSCORES
        ZRANGEBYSCORE zset {at} +inf LIMIT 0 10 | ZREVRANGEBYSCORE zset {at} 0 LIMIT 0 10 | ZRANDMEMBER zset 5
        ZRANGEBYLEX lex [m{at} + LIMIT 0 10 | ZREVRANGEBYLEX lex [m{at} - LIMIT 0 10 | ZSCAN zset 0 | ZRANGE zset 0 -1
        ZINTER 2 zfew set | ZINTERCARD 2 zset lex LIMIT 10 | ZDIFF 2 zfew set | ZUNION 2 zfew few
        ZINTERSTORE result 2 zfew zset | ZDIFFSTORE result 2 zfew set | ZUNIONSTORE result 2 zfew few
        ZRANGESTORE result zset 0 9 | ZADD zset {at}.5 m{at} | ZINCRBY zset 1 m{at} | ZREM zset m{at} | ZPOPMIN zset
        ZPOPMAX zset | BZPOPMIN zset 1 | BZPOPMAX zset 1 | ZMPOP 1 zset MIN COUNT 3 | BZMPOP 1 1 zset MAX
        ZREMRANGEBYRANK zset 0 0 | ZREMRANGEBYSCORE zset {at} {at} | ZREMRANGEBYLEX lex [m{at} [m{at}
    """),
    "geo": _lines("""
        GEOPOS geo m{at} | GEOHASH geo m{at} | GEODIST geo m1 m{at} | GEOSEARCH geo FROMMEMBER m{at} BYRADIUS 1 km ASC
        GEOSEARCH geo FROMLONLAT 2.35 48.85 BYBOX 4 4 km ASC COUNT 10 | GEORADIUS geo 2.35 48.85 20 km COUNT 5 ANY
        GEORADIUS_RO geo 2.35 48.85 500 m | GEORADIUSBYMEMBER geo m{at} 500 m | GEORADIUSBYMEMBER_RO geo m{at} 500 m
        GEOSEARCHSTORE result geo FROMMEMBER m{at} BYRADIUS 500 m | GEOADD geo 2.35 48.85 new{i}
    """),
    "streams": _lines("""
        XLEN stream | XRANGE stream {at} + COUNT 10 | XREVRANGE stream + - COUNT 10 | XREAD COUNT 10 STREAMS stream {at}
        XINFO STREAM stream | XINFO GROUPS stream | XINFO CONSUMERS stream group | XPENDING stream group
        XPENDING stream group - + 10 | XREADGROUP GROUP group c0 COUNT 10 STREAMS stream > | XADD stream * field 1
        XCLAIM stream group c1 0 {i}-1 | XAUTOCLAIM stream group c2 0 0 COUNT 10 | XACK stream group {i}-1
        XDEL stream {at}-1 | XADD stream MAXLEN {size} * field 1 | XSETID stream 9000000000000-{i}
        XGROUP CREATE stream g{i} $; XGROUP SETID stream g{i} 0; XGROUP DESTROY stream g{i}
        XGROUP CREATECONSUMER stream group new; XGROUP DELCONSUMER stream group new
    """),
    "connections, scripts and messages": _lines(f"""
        PING | ECHO a | SELECT 0 | TIME | INFO | COMMAND | COMMAND DOCS | CLIENT LIST | CONFIG GET *
        MULTI; LPUSH list new; RPOP list; EXEC | MULTI; DISCARD | WATCH list; UNWATCH | PUBLISH news a | SPUBLISH news a
        EVAL {SCRIPT} 1 list | EVAL_RO {SCRIPT} 1 list | EVALSHA {SCRIPT_HASH} 1 list | EVALSHA_RO {SCRIPT_HASH} 1 list
        FCALL f1 0 | FCALL_RO f1 0 | SCRIPT LOAD {SCRIPT} | SCRIPT EXISTS {SCRIPT_HASH} | FUNCTION LIST
    """),
}
"""By group, the cases that can be repeated."""

ONCE: Final = _lines("""
    ZRANGESTORE result zset 0 {tenth} | SORT list ALPHA STORE result | SPOP set {tenth} | ZPOPMIN zset {tenth}
    LPOP list {tenth} | LTRIM list 0 99 | MULTI; LTRIM queue -100 -1; EXEC | ZREMRANGEBYSCORE zset -inf {half}
    ZREMRANGEBYLEX lex - [m5 | ZREMRANGEBYRANK geo 100 -1 | XTRIM stream MAXLEN ~ 100 | XTRIM stream MAXLEN 100
    XGROUP DESTROY stream group | DEL hash | FLUSHDB ASYNC | FLUSHALL ASYNC
""")
"""The cases that write or remove much, in their order."""

WITHOUT_CASE: Final = {
    "Redis 7.0, the peer, lacks it": """
        delifeq delex waitaof hexpire hpexpire hexpireat hpexpireat hpersist httl hpttl hexpiretime hpexpiretime hgetdel
        hgetex hsetex causal causal|* client|setinfo client|no-touch
    """,
    "it is refused, or answers with a constant": """
        replicaof slaveof failover migrate module module|* swapdb debug cluster readonly readwrite asking lolwut *|help
        bgrewriteaof
    """,
    "it only has subcommands": "script memory latency config slowlog acl client pubsub function object xgroup xinfo",
    "it concerns the server or the connection, and reads no key": """
        sentinel sentinel|* role shutdown monitor lastsave quit reset auth hello acl|* client|* config|* command|*
        latency|* slowlog|* script|debug script|flush script|kill function|kill function|stats memory|doctor
        memory|malloc-stats memory|purge memory|stats
    """,
    "it changes or dumps libraries, which a deployment does once": """
        function|load function|delete function|flush function|dump function|restore
    """,
    "it concerns subscriptions, which end the replies in turn that a case needs": """
        subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub|*
    """,
    "it copies the whole store, which `bench_backup` measures": "save bgsave sync psync replconf",
    "it waits for other sites": "wait",
    "it needs a policy of eviction, and is OBJECT IDLETIME otherwise": "object|freq",
    "its argument is a binary payload, and it writes as SORT with STORE does": "restore",
}
"""By reason, patterns for the names of the commands that have no case."""
