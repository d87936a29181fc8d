"""What each command does to each of its keys, in Redis's terms, for ACLs and COMMAND GETKEYSANDFLAGS."""

from typing import Final

from causalcast.store.resp import Arguments
from causalcast.store.table import Command

_READS: Final = "RO access"
_READS_AND_WRITES: Final = "RW access update"
_COMMANDS_BY_FLAGS: Final = {
    ("RO",): """exists touch type watch strlen hlen hstrlen hexists llen scard sismember zcard xlen memory|usage
        object|encoding object|refcount object|freq object|idletime""",
    ("RM delete",): "del unlink delifeq delex",
    ("OW insert",): "setnx msetnx",
    ("OW update",): "set setex psetex mset restore",
    ("RW insert",): "append hsetnx lpush rpush lpushx rpushx linsert sadd pfadd xgroup|create xgroup|createconsumer",
    ("RW update",): """expire pexpire expireat pexpireat persist setrange hset hmset lset zadd xadd xack xclaim xsetid
        xgroup|setid geoadd hexpire hpexpire hexpireat hpexpireat hpersist hsetex""",
    ("RW delete",): """hdel ltrim lrem srem zrem zremrangebylex zremrangebyscore zremrangebyrank xtrim xdel
        xautoclaim xgroup|destroy xgroup|delconsumer""",
    (_READS,): "xreadgroup",
    ("RW access delete",): """getdel hgetdel lpop rpop blpop brpop lmpop blmpop spop
        zpopmin zpopmax bzpopmin bzpopmax zmpop bzmpop""",
    ("RW access delete", "RW insert"): "lmove blmove rpoplpush brpoplpush smove",
    ("RW access delete", "OW update"): "rename",
    ("RW access delete", "OW insert"): "renamenx",
    ("OW update", _READS): """bitop sinterstore sdiffstore sunionstore zrangestore zdiffstore zinterstore zunionstore
        geosearchstore""",
    ("RW access insert", _READS): "pfmerge",
    ("RW access",): "pfcount",
    (_READS, "OW update"): "copy sort georadius georadiusbymember",
}
"""The flags of the first key and, if they differ, of the others. An unlisted command reads, or reads and writes."""
_FLAGS: Final = {name: flags for flags, names in _COMMANDS_BY_FLAGS.items() for name in names.split()}


def flagged_keys(entry: Command, args: Arguments) -> list[tuple[bytes, list[str]]]:
    """Return the keys of a request, each with its flags."""
    flags = _FLAGS.get(entry.name) or (_READS_AND_WRITES if entry.replicates else _READS,)
    if entry.name == "set" and b"get" in map(bytes.lower, args[3:]):
        flags = (_READS_AND_WRITES,)
    elif entry.name == "bitfield" and {b"set", b"incrby"}.isdisjoint(map(bytes.lower, args[2:])):
        flags = (_READS,)
    first = flags[0].split()
    others = flags[-1].split()
    return [(key, others if at else first) for at, key in enumerate(entry.keys(args))]
