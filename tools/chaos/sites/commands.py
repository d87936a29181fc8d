"""This module draws requests for every command of the store's table that reads or writes keys.

`FORMS` has the arguments of each command, by family of types. A test compares it with the table, so a new command
fails until it stands here or in `NOT_DRAWN`. In a form, a capital word stands for a value that `Commands` draws,
`a|b` for one of these words, and `?a` for a word that may be missing. A form that begins with `~` has a reply or an
effect that depends on time, chance or the release of Redis, so that Redis cannot judge it.
"""

import random
from collections.abc import Callable
from typing import Final

from causalcast.store.data.forms.packed import MAX_PACKED_BYTES, MAX_PACKED_ELEMENTS
from causalcast.store.data.keys.keyspace import MAX_ADDED_SINGLY
from causalcast.store.data.types.chunks import CHUNK_ELEMENTS
from causalcast.store.data.types.pages import MAX_UNPAGED_BYTES
from chaos.sites.plan import FIXED_LIMITS

FAR_S: Final = 4_000_000_000
"""A deadline that no run reaches, by any clock."""
GENERIC: Final = "any type"
FORMS: Final = {
    GENERIC: """del KEY ?KEY; unlink KEY; exists KEY KEY; touch KEY; type KEY; rename KEY KEY; renamenx KEY KEY
        copy KEY KEY ?replace; persist KEY; expireat KEY FAR ?nx|xx; pexpireat KEY FAR_MS|1; expire KEY DAY
        pexpire KEY DAY_MS; expiretime KEY; pexpiretime KEY; ttl KEY; pttl KEY; ~move KEY 1; ~dump KEY; ~randomkey
        ~dbsize; ~keys KEY; ~scan 0 count 5; ~memory usage KEY; ~object encoding|refcount|freq|idletime KEY
        ~restore KEY 0 DUMPED ?replace; ~watch KEY; ~publish news SMALL""",
    "string": """set KEY TEXT|SMALL ?nx|xx ?get ?keepttl; set KEY SMALL; set KEY SMALL exat FAR; get KEY; mget KEY KEY
        setex KEY DAY SMALL; psetex KEY DAY_MS TEXT; setnx KEY SMALL; getset KEY SMALL; getdel KEY; getex KEY persist
        mset KEY SMALL KEY TEXT; msetnx KEY SMALL KEY SMALL; incr KEY; incr KEY; decr KEY; incrby KEY INDEX
        decrby KEY INDEX; incrbyfloat KEY 0.5; append KEY TEXT|SMALL; strlen KEY; setrange KEY OFFSET SMALL
        getrange KEY 0 SMALL; substr KEY OFFSET -1; ~lcs KEY KEY len; setbit KEY BIT 0|1; getbit KEY BIT; bitcount KEY
        bitpos KEY 0|1; bitop and|or|xor KEY KEY KEY; bitfield KEY incrby u8 BIT SMALL; bitfield_ro KEY get i5 BIT
        ~delifeq KEY SMALL; ~delex KEY ifeq|ifne SMALL""",
    "hash": """hset KEY FIELD TEXT|SMALL; hset KEY PAIRS; hmset KEY FIELD SMALL; hsetnx KEY FIELD SMALL; hdel KEY FIELD
        hdel KEY MANY; hincrby KEY FIELD INDEX; hincrby KEY FIELD INDEX; hincrbyfloat KEY FIELD 0.25; hget KEY FIELD
        hmget KEY FIELD FIELD; hgetall KEY; hkeys KEY; hvals KEY; hlen KEY; hstrlen KEY FIELD; hexists KEY FIELD
        ~hrandfield KEY INDEX; ~hscan KEY 0; ~hgetdel KEY fields 1 FIELD; ~hgetex KEY persist fields 1 FIELD
        ~hsetex KEY px SOON fields 1 FIELD SMALL; ~hexpire|hpexpire KEY SOON fields 1 FIELD
        ~hexpireat|hpexpireat KEY FAR fields 2 FIELD FIELD
        ~hpersist|httl|hpttl|hexpiretime|hpexpiretime KEY fields 1 FIELD""",
    "set": """sadd KEY FIELD ?FIELD; sadd KEY MANY; srem KEY FIELD; srem KEY MANY; smove KEY KEY FIELD; smembers KEY
        scard KEY; sismember KEY FIELD; smismember KEY FIELD FIELD; sinter|sunion|sdiff KEY KEY; sintercard 2 KEY KEY
        sinterstore|sunionstore|sdiffstore KEY KEY KEY; ~spop KEY ?SIZE; ~srandmember KEY INDEX; ~sscan KEY 0""",
    "list": """rpush|lpush KEY FIELD ?TEXT; rpush|lpush KEY MANY; rpushx|lpushx KEY FIELD; lpop|rpop KEY ?SIZE; llen KEY
        lindex KEY INDEX; lrange KEY INDEX INDEX; lpos KEY FIELD; lset KEY INDEX TEXT; lrem KEY INDEX FIELD
        ltrim KEY SIZE|INDEX -1; ltrim KEY 0 SIZE|INDEX; linsert KEY before|after FIELD SMALL; rpoplpush KEY KEY
        lmove KEY KEY left|right left|right; lmpop 2 KEY KEY left|right count SIZE; blpop|brpop KEY ?KEY 0.05
        brpoplpush KEY KEY 0.05; blmove KEY KEY left right 0.05; blmpop 0.05 1 KEY left count SIZE
        sort_ro KEY alpha ?desc; ~sort KEY alpha store KEY""",
    "zset": """zadd KEY ?nx|xx|gt|lt ?ch INDEX FIELD; zadd KEY PAIRS; zincrby KEY INDEX|0.5 FIELD; zincrby KEY 1 FIELD
        zrem KEY FIELD; zrem KEY MANY; zcard KEY; zscore KEY FIELD; zmscore KEY FIELD FIELD; zrank|zrevrank KEY FIELD
        zrange|zrevrange KEY INDEX INDEX ?withscores; zrangebyscore KEY 1 SIZE; zrevrangebyscore KEY SIZE 1
        zcount KEY 1 SIZE; ~zrangebylex|zlexcount|zremrangebylex KEY - [2; ~zrevrangebylex KEY + -
        zremrangebyrank KEY 0 SIZE|INDEX; zremrangebyscore KEY 1 SIZE; zpopmin|zpopmax KEY ?SIZE
        zmpop 2 KEY KEY min|max; bzpopmin|bzpopmax KEY 0.05; bzmpop 0.05 1 KEY min|max; zrangestore KEY KEY 0 SIZE
        zunionstore|zinterstore|zdiffstore KEY 2 KEY KEY; zunion|zinter|zdiff 2 KEY KEY; zintercard 2 KEY KEY
        ~zrandmember KEY INDEX; ~zscan KEY 0""",
    "stream": """xadd KEY NEW_ID FIELD TEXT; xadd KEY NEW_ID FIELD SMALL; xadd KEY maxlen SIZE NEW_ID FIELD SMALL
        ~xadd KEY * FIELD SMALL; xlen KEY; xrange KEY ID +; xrevrange KEY + - count 2; xdel KEY ID; ~xsetid KEY NEW_ID
        xtrim KEY maxlen SMALL; xtrim KEY minid ID; xread ?BLOCK streams KEY ID; xgroup create KEY g 0|$ mkstream
        xgroup setid KEY g 0|$; xgroup destroy KEY g; ~xgroup createconsumer|delconsumer KEY g FIELD; xack KEY g ID ID
        xreadgroup group g FIELD count 2 ?BLOCK streams KEY >; ~xpending KEY g; ~xclaim KEY g FIELD 0 ID
        ~xautoclaim KEY g FIELD 0 0; ~xinfo stream|groups KEY; ~xinfo consumers KEY g""",
    "hyperloglog": "~pfadd KEY FIELD; ~pfadd KEY MANY; ~pfcount KEY ?KEY; ~pfmerge KEY KEY",
    "geo": """~geoadd KEY SMALL SMALL FIELD; ~geopos|geohash KEY FIELD; ~geodist KEY FIELD FIELD
        ~georadius|georadius_ro KEY 1 1 500 km; ~georadiusbymember|georadiusbymember_ro KEY FIELD 500 km
        ~geosearch KEY fromlonlat 1 1 byradius 500 km; ~geosearchstore KEY KEY fromlonlat 1 1 byradius 500 km""",
}
NOT_DRAWN: Final = {
    **dict.fromkeys(("flushall", "flushdb", "function|flush"), "it would remove the markers; the last check sends it"),
    **dict.fromkeys(("function|load", "function|delete", "function|restore"), "`churn` keeps one library loaded"),
    "lolwut": "it touches no key",
}
"""The commands with the flag `readonly` or `write` that are not drawn, each with the reason."""

COUNT_THRESHOLDS: Final = (
    # The limit of homes counts keys, and no elements.
    *(int(value) for name, value in FIXED_LIMITS.items() if name.startswith("store.") and "homes" not in name),
    MAX_PACKED_ELEMENTS,
    MAX_ADDED_SINGLY,
    CHUNK_ELEMENTS,
)
"""The numbers of elements at which a write or a value changes its form."""
BYTE_THRESHOLDS: Final = 255, MAX_PACKED_BYTES
_DUMPED: Final = bytes.fromhex("00013709004a985e962652fb76").decode("latin-1")
"""The string 7 as DUMP gives it."""


def forms_of(family: str) -> list[str]:
    """Return the forms of a family."""
    return [form.strip() for form in FORMS[family].replace("\n", ";").split(";")]


class Commands:
    """The requests of one client. It keeps to a few families, keys and thresholds, so that its writes meet."""

    def __init__(self, chance: random.Random, families: list[str], *, judged: bool, small: bool) -> None:
        """With `judged`, Redis can judge every request. With `small`, none needs much memory or sets a deadline."""
        self._chance = chance
        self._is_small = small
        self._forms = {
            family: [form.lstrip("~") for form in forms_of(family) if self._fits(form, judged=judged)]
            for family in (GENERIC, *families)
        }
        self.families = families
        self._thresholds = chance.sample(COUNT_THRESHOLDS, 2)
        self._last_id = 0

    def _fits(self, form: str, *, judged: bool) -> bool:
        sets_deadline = "FAR" in form or "DAY" in form
        return not (judged and (form.startswith("~") or (self._is_small and sets_deadline)))

    def draw(self, key: Callable[[str], str]) -> list[str]:
        """Draw a request. `key` draws the name of a key for a family."""
        chance = self._chance
        family = chance.choice(self.families)
        forms = self._forms[GENERIC if chance.random() < 0.15 else family]
        # The first forms of a family make its keys, and the others need these.
        form = chance.choice(forms[:2] if chance.random() < 0.2 else forms)
        request: list[str] = []
        for word in form.split():
            if not word.startswith("?") or chance.random() < 0.4:
                chosen = chance.choice(word.lstrip("?").split("|"))
                request += [key(family)] if chosen == "KEY" else map(str, self._values(chosen))
        return request

    def _values(self, word: str) -> list[object]:
        if not word.isupper():
            return [word]
        chance = self._chance
        size = chance.choice(self._thresholds) + chance.randint(-1, 1)
        length = (
            1 if self._is_small or chance.random() < 0.7 else chance.choice(BYTE_THRESHOLDS) + chance.randint(-1, 1)
        )
        offset = chance.randrange(9)
        if not self._is_small and chance.random() < 0.1:
            offset = MAX_UNPAGED_BYTES - chance.randrange(3)
        self._last_id += word == "NEW_ID"
        values: dict[str, Callable[[], list[object]]] = {
            "SMALL": lambda: [chance.randrange(9)],
            "INDEX": lambda: [chance.randint(-3, 3)],
            "FIELD": lambda: [chance.randrange(4)],
            "TEXT": lambda: [chance.choice("xyz") * length],
            "SIZE": lambda: [size],
            "MANY": lambda: [*range(size)],
            "PAIRS": lambda: [number // 2 for number in range(2 * size)],
            "OFFSET": lambda: [offset],
            "BIT": lambda: [8 * offset + chance.randrange(8)],
            "NEW_ID": lambda: [f"{self._last_id}-0"],
            "ID": lambda: [f"{max(self._last_id - chance.randrange(4), 1)}-0"],
            "BLOCK": lambda: ["block", 50],
            "SOON": lambda: [chance.choice((50, 500, 2000))],
            "DAY": lambda: [86_400],
            "DAY_MS": lambda: [86_400_000],
            "FAR": lambda: [FAR_S + chance.randrange(3)],
            "FAR_MS": lambda: [1000 * FAR_S],
            "DUMPED": lambda: [_DUMPED],
        }
        return values[word]()
