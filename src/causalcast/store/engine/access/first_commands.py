"""These are the commands of the first release. Its sites fail a forwarded request whose ACL rules name any other."""

from __future__ import annotations

from typing import Final

_NAMES: Final = """
    acl acl|cat acl|deluser acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|load acl|log acl|save acl|setuser
    acl|users acl|whoami append asking auth bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmove blmpop
    blpop brpop brpoplpush bzmpop bzpopmax bzpopmin causal causal|after causal|digest causal|evict causal|help
    causal|leave causal|token client client|getname client|help client|id client|info client|kill client|list
    client|no-evict client|pause client|reply client|setname client|unblock client|unpause cluster command command|count
    command|getkeys command|getkeysandflags command|help command|info command|list config config|get config|help
    config|resetstat config|rewrite config|set copy dbsize debug decr decrby del discard dump echo eval eval_ro evalsha
    evalsha_ro exec exists expire expireat expiretime failover fcall fcall_ro flushall flushdb function function|delete
    function|flush function|help function|kill function|list function|load get getbit getdel getex getrange getset hdel
    hello hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals
    incr incrby incrbyfloat info keys lastsave latency latency|help latency|history latency|latest latency|reset lcs
    lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory memory|help
    memory|malloc-stats memory|purge memory|stats memory|usage mget migrate module module|help module|list module|load
    module|loadex module|unload monitor move mset msetnx multi object object|encoding object|freq object|help
    object|idletime object|refcount persist pexpire pexpireat pexpiretime ping psetex psubscribe psync pttl publish
    pubsub pubsub|channels pubsub|help pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub punsubscribe
    quit randomkey readonly readwrite rename renamenx replconf replicaof reset restore role rpop rpoplpush rpush rpushx
    sadd save scan scard script script|exists script|flush script|help script|kill script|load sdiff sdiffstore select
    set setbit setex setnx setrange shutdown sinter sintercard sinterstore sismember slaveof slowlog slowlog|get
    slowlog|help slowlog|len slowlog|reset smembers smismember smove sort sort_ro spop spublish srandmember srem sscan
    ssubscribe strlen subscribe substr sunion sunionstore sunsubscribe swapdb sync time touch ttl type unlink
    unsubscribe unwatch wait watch xadd xdel xinfo xinfo|help xinfo|stream xlen xrange xread xrevrange xtrim zadd zcard
    zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember
    zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange
    zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore
"""
FIRST_COMMANDS: Final = frozenset(_NAMES.split())
