"""Random commands of every type, with arguments that are often wrong."""

VALUES = {
    "K": ["k", "k", "l", "m"],
    "V": ["a", "b", "c", "", "1", "-7", "10", "3.5", "007", "a\r\nb", "\xff\0", "9223372036854775807"],
    "I": ["0", "0", "1", "1", "2", "3", "-1", "-1", "-2", "-20", "17", "x"],
    "N": ["0", "1", "2", "5"],
    "F": ["0", "1", "2", "-3", "0.1", "2.5e3", "1e17", "inf", "-inf", "nan"],
    "S": ["0", "(0", "1", "(2", "5", "-inf", "+inf", "(inf", "y"],
    "L": ["-", "+", "[a", "(a", "[c", "(b", "a"],
    "T": ["4000000000", "4000000500", "5000000000"],
    "D": ["1", "1-1", "2-0", "3-5", "7", "9-9", "0-0", "z"],
    "X": ["2.35", "2.36", "2.4", "13.4", "-0.12", "179.99", "-179.99", "0", "181"],
    "Y": ["48.85", "48.86", "48.9", "52.5", "-33.9", "0", "70", "86"],
    "R": ["0", "1", "5", "900", "2000", "-1"],
    "U": ["m", "km", "km", "km", "KM", "mi", "mi", "ft", "yd"],
    "P": ["*", "?", "[k-l]", "[^k]*", "\\k", "[l", "*k*", "[]"],
}
COMMON = """del K ?K; exists K K; type K; rename K K; renamenx K K; copy K K ?replace; expireat K T ?nx|xx|gt|lt;
    expiretime K; persist K; dbsize; keys P; move K 0|1|16"""
GROUPS = [
    """set K V ?nx|xx ?get ?keepttl; set K V exat T; get K; getset K V; getdel K; getex K persist; getex K exat T;
    setnx K V; mset K V K ?V; msetnx K V K V; mget K K; incr K; decrby K I; incrbyfloat K F; append K V; strlen K;
    setrange K I V; getrange K I I; lcs K K ?idx|len ?withmatchlen""",
    """set K V; get K; setbit K I N; getbit K I; bitcount K; bitcount K I I ?bit; bitpos K N ?I; bitpos K N N I ?bit;
    bitop and|or|xor|not K K ?K; bitfield K overflow wrap|sat|fail set|incrby u2|i3|i64|u9 I I get i5 #1""",
    """hset K V V; hset K V V V ?V; hsetnx K V V; hdel K V V; hget K V; hmget K V V; hgetall K; hkeys K; hvals K;
    hlen K; hstrlen K V; hexists K V; hincrby K V I; hincrbyfloat K V F""",
    """sadd K V V V; srem K V V; smembers K; scard K; sismember K V; smismember K V V; smove K K V;
    sinter|sunion|sdiff K K; sinterstore|sunionstore|sdiffstore K K K; sintercard I K K; sort K alpha ?desc""",
    """lpush|rpush K V V ?V; lpushx|rpushx K V; lpop|rpop K ?I; llen K; lindex K I; lset K I V; lrange K I I;
    ltrim K I I; lrange K 0 -1; linsert K before|after V V; linsert K before|after V V; lrem K I V;
    lpos K V rank I count I; lpos K V maxlen I; lmove K K left|right left|right; rpoplpush K K;
    lmpop 2 K K left|right count I; sort K alpha limit I I ?desc; sort K by nosort get # store K""",
    """zadd K F V F V; zadd K ?nx|xx ?gt|lt ?ch ?incr F V; zincrby K F V; zrem K V; zscore K V; zmscore K V V; zcard K;
    zrank|zrevrank K V; zrange K I I ?rev ?withscores; zrange K S S byscore ?rev limit I I; zcount K S S;
    zrevrangebyscore K S S withscores; zrangestore K K I I; zremrangebyrank K I I; zremrangebyscore K S S;
    zpopmin|zpopmax K ?I; zmpop 2 K K min|max; zunion|zinter 2 K K weights 1|2 2|0.5 aggregate sum|min|max withscores;
    zdiff 2 K K ?withscores; zunionstore|zinterstore|zdiffstore K 2 K K; zintercard I K K""",
    """zadd z 0 V 0 V; zrangebylex|zrevrangebylex z L L; zlexcount z L L; zremrangebylex z L L;
    zrange z L L bylex limit I I""",
    """xadd K ?nomkstream D V V; xadd K maxlen N 3-*|9-* V V; xlen K; xrange K D|-|(1-1 D|+; xrevrange K + D count N;
    xdel K D; xtrim K minid D; xtrim K maxlen I; xread count N streams K D""",
    """pfadd K ?V ?V ?V; pfadd K V; pfcount K ?K; pfmerge K K ?K; get K; append K V; setrange K I V; del K""",
    """geoadd g ?nx|xx ?ch X Y V; geoadd g X Y V X Y V; geoadd K X ?Y V; geopos g|K ?V ?V; geohash g|K ?V ?V;
    geodist g V V ?U; georadius|georadius_ro g X Y R U asc|desc ?withdist ?withcoord ?withhash; zrem g V;
    georadiusbymember|georadiusbymember_ro g V R U asc ?withdist ?any; georadius g X Y R U store K count N;
    geosearch g fromlonlat X Y bybox R R U desc ?withdist; geosearch g frommember V byradius R U asc ?storedist;
    geosearchstore K g ?frommember V byradius R U ?withhash; zrange g|K 0 -1 withscores""",
]
UNORDERED = {b"keys", b"smembers", b"sinter", b"sunion", b"sdiff", b"hkeys", b"hvals", b"hgetall"}
RELAY = b"return redis.pcall(unpack(ARGV))"


def draw(rng, template, values=VALUES):
    chosen = [rng.choice(w.lstrip("?").split("|")) for w in template.split() if w[0] != "?" or rng.random() < 0.4]
    return [rng.choice(values.get(word, [word])).encode("latin-1") for word in chosen]
