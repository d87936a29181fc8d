"""The commands for hashes. Each field is merged on its own, so concurrent writes to different fields all stay."""

from __future__ import annotations

from typing import Final

from causalcast.store.commands.common import (
    Options,
    checked_sum,
    field_values,
    pairs,
    random_fields,
    remove_fields,
    scan_fields,
)
from causalcast.store.data.types.cells import ADD_FLOAT
from causalcast.store.data.types.hash_values import Hash
from causalcast.store.engine.client import Client
from causalcast.store.errors import ReplyError, shown, wrong_arity
from causalcast.store.numbers import difference, extended, float_sum, integer
from causalcast.store.resp import Arguments, Reply, flat
from causalcast.store.table import command

_READ: Final = "readonly fast @hash"
_SLOW_READ: Final = "readonly @hash"
_WRITE: Final = "write denyoom fast @hash"

command("hrandfield", -2, _SLOW_READ, kind=Hash, with_values=b"withvalues")(random_fields)
command("hdel", -3, "write fast @hash", kind=Hash, category="h")(remove_fields)


@command("hset", -4, _WRITE)
def _hset(client: Client, args: Arguments) -> Reply:
    if len(args) % 2:
        raise wrong_arity(shown(args[0].lower()))
    db = client.db
    key = args[1]
    before = db.length(key, Hash)
    db.update(key, Hash, pairs(args, 2))
    db.notify("h", "hset", key)
    return db.length(key, Hash) - before


@command("hmset", -4, _WRITE)
def _hmset(client: Client, args: Arguments) -> Reply:
    _hset(client, args)
    return "OK"


@command("hsetnx", 4, _WRITE)
def _hsetnx(client: Client, args: Arguments) -> Reply:
    return _hset(client, args) if client.db.field(args[1], Hash, args[2]) is None else 0


@command("hget", 3, _READ)
def _hget(client: Client, args: Arguments) -> Reply:
    return client.db.field(args[1], Hash, args[2])


@command("hmget", -3, _READ)
def _hmget(client: Client, args: Arguments) -> Reply:
    return field_values(client, args[1], Hash, args[2:])


@command("hlen", 2, _READ)
def _hlen(client: Client, args: Arguments) -> Reply:
    return client.db.length(args[1], Hash)


@command("hstrlen", 3, _READ)
def _hstrlen(client: Client, args: Arguments) -> Reply:
    return len(client.db.field(args[1], Hash, args[2]) or b"")


@command("hexists", 3, _READ)
def _hexists(client: Client, args: Arguments) -> Reply:
    return int(client.db.field(args[1], Hash, args[2]) is not None)


@command("hkeys", 2, _SLOW_READ)
def _hkeys(client: Client, args: Arguments) -> Reply:
    return list(client.db.items(args[1], Hash))


@command("hvals", 2, _SLOW_READ)
def _hvals(client: Client, args: Arguments) -> Reply:
    return list(client.db.items(args[1], Hash).values())


@command("hgetall", 2, _SLOW_READ)
def _hgetall(client: Client, args: Arguments) -> Reply:
    return dict(client.db.items(args[1], Hash))


def _number(client: Client, args: Arguments) -> bytes:
    found: bytes | None = client.db.field(args[1], Hash, args[2])
    return b"0" if found is None else found


@command("hincrby", 4, _WRITE)
def _hincrby(client: Client, args: Arguments) -> Reply:
    amount = integer(args[3])
    total = checked_sum(integer(_number(client, args), "ERR hash value is not an integer"), amount)
    client.db.add(args[1], Hash, args[2], amount)
    client.db.notify("h", "hincrby", args[1])
    return total


@command("hincrbyfloat", 4, _WRITE)
def _hincrbyfloat(client: Client, args: Arguments) -> Reply:
    if extended(args[3]) is None:
        raise ReplyError("ERR value is NaN or Infinity")
    old = _number(client, args)
    total = float_sum(old, args[3], "ERR hash value is not a float")
    client.db.patch(args[1], Hash, args[2], (ADD_FLOAT, difference(total, old)))
    client.db.notify("h", "hincrbyfloat", args[1])
    return total


@command("hscan", -3, _SLOW_READ)
def _hscan(client: Client, args: Arguments) -> Reply:
    kept = args[:3]
    bare = False
    for option in (options := Options(args[3:])):
        if option == b"novalues":
            bare = True
        else:
            kept += option, options.value()
    cursor, found = scan_fields(client, kept, Hash)
    return [cursor, [field for field, _ in found] if bare else flat(found)]
