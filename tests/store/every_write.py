"""One request for each command that writes, and the data on which each has an effect."""

from causalcast.store.resp import words

_LIBRARY = "\"#!lua name=l\\nredis.register_function('f', function() end)\""
_DATA = f"""set s 5; set t 5 ex 900; hset h f 1; hsetex h ex 900 fields 1 e 1; sadd m a; zadd z 1 a; rpush l a b
    pfadd p a; geoadd g 1 1 a; xadd x 1 f v; xadd x 2 f v; xgroup create x g 0
    xreadgroup group g c count 1 streams x >; function load {_LIBRARY}"""
_WRITES = f"""setbit s 0 1; bitop not n s; bitfield s set u8 0 1; set s 1; setex s 9 1; psetex s 900 1
    getset s 1; getdel s; delifeq s 5; delex s; getex t persist; msetnx n 1; mset n 1; setnx n 1; decrby s 1; decr s
    incrby s 1; incr s
    incrbyfloat s 0.5; append s a; setrange s 1 a; hpexpireat h 4000000000000 fields 1 f; hpexpire h 900 fields 1 f
    hexpireat h 4000000000 fields 1 f; hexpire h 9 fields 1 f; hpersist h fields 1 e; hgetdel h fields 1 f; hdel h f
    hgetex h ex 9 fields 1 f; hsetex h ex 9 fields 1 f 2; hset h f 2; hmset h f 2; hsetnx h n 2; hincrby h f 1
    hincrbyfloat h f 0.5; zrem z a; zadd z 2 b; zincrby z 1 a; zrangestore n z 0 -1; zremrangebylex z - +; zpopmax z
    zremrangebyscore z 0 9; zremrangebyrank z 0 0; zpopmin z; bzpopmax z 0; bzpopmin z 0; bzmpop 0 1 z min
    zmpop 1 z min
    zdiffstore n 1 z; zinterstore n 1 z; zunionstore n 1 z; geoadd g 2 2 b; georadiusbymember g a 9 km store n
    georadius g 1 1 9 km store n; geosearchstore n g frommember a byradius 9 km; pfadd p b; pfmerge n p; xadd x * f v
    xtrim x maxlen 0; xdel x 1; xsetid x 9; unlink s; del h; pexpireat s 4000000000000; expireat s 4000000000
    pexpire s 900; expire s 9; persist t; renamenx s n; rename h n; move s 1; copy z n; flushall; flushdb; lpush l c
    rpush l c; rpushx l c; lpushx l c; rpop l; lpop l; brpop l 0; blpop l 0; blmpop 0 1 l left; lmpop 1 l left
    brpoplpush l n 0; blmove l n left left 0; rpoplpush l n; lmove l n left left; lset l 0 c; ltrim l 0 0; lrem l 0 a
    linsert l after a c; function load replace {_LIBRARY}; function delete l; function flush; srem m a; sadd m b
    smove m n a; spop m; sdiffstore n m; sunionstore n m; sinterstore n m; sort l alpha store n; xgroup create x h 0
    xgroup setid x g 0; xgroup destroy x g; xgroup delconsumer x g c; xack x g 1; restore n 0 PAYLOAD
    function restore FUNCTIONS replace; xreadgroup group g c streams x >; xclaim x g d 0 1; xautoclaim x g d 0 0
    xgroup createconsumer x g d"""
DATA = _DATA.replace("\n", ";").split(";")
WRITES = _WRITES.replace("\n", ";").split(";")


def prepared(site, line):
    """Give a site of `tests.store.world` the data, and return the request for a line of `WRITES`."""
    for each in ("flushall", "function flush", *DATA):
        site(each)
    site.flush()
    payloads = {b"PAYLOAD": site("dump s"), b"FUNCTIONS": site("function dump")}
    return [payloads.get(word, word) for word in words(line.encode())]
