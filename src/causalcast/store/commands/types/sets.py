"""The commands for sets. A removal takes only the additions that it has seen, so a concurrent SADD wins."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterable
from typing import Final

from causalcast.store.commands.common import (
    Options,
    atomic,
    choice,
    count_shared,
    field_values,
    random_fields,
    remove_fields,
    sample,
    scan_fields,
    shared_fields,
    sole_fields,
    store,
)
from causalcast.store.data.types.hash_values import Set
from causalcast.store.engine.client import Client
from causalcast.store.errors import SYNTAX, ReplyError
from causalcast.store.numbers import integer, natural
from causalcast.store.resp import Arguments, Members, Reply, require_sendable
from causalcast.store.table import ALL_KEYS, TWO_KEYS, command, counted

_READ: Final = "readonly fast @set"
_SLOW_READ: Final = "readonly @set"
_STORE: Final = "write denyoom @set"
_MAX_INTSET: Final = 512

command("srandmember", -2, _SLOW_READ, kind=Set, with_values=None)(random_fields)
command("srem", -3, "write fast @set", kind=Set, category="s")(remove_fields)


@command("sadd", -3, "write denyoom fast @set")
def _sadd(client: Client, args: Arguments) -> Reply:
    db = client.db
    key = args[1]
    members = {}
    added = 0
    for member in args[2:]:
        if member not in members:
            members[member] = b""
            added += db.field(key, Set, member) is None
    # Members that are there are written too: the addition must outlive a concurrent removal.
    db.update(key, Set, members, added > 0)
    if added:
        client.db.notify("s", "sadd", args[1])
    return added


@command("scard", 2, _READ)
def _scard(client: Client, args: Arguments) -> Reply:
    return client.db.length(args[1], Set)


@command("sismember", 3, _READ)
def _sismember(client: Client, args: Arguments) -> Reply:
    return int(client.db.field(args[1], Set, args[2]) is not None)


@command("smismember", -3, _READ)
def _smismember(client: Client, args: Arguments) -> Reply:
    return [int(found is not None) for found in field_values(client, args[1], Set, args[2:])]


@command("smove", 4, "write fast @set", TWO_KEYS)
@atomic
def _smove(client: Client, args: Arguments) -> Reply:
    _, source, target, member = args
    if not client.db.length(source, Set):
        return 0
    client.db.length(target, Set)  # another type is an error also if nothing moves
    if client.db.field(source, Set, member) is None:
        return 0
    if source != target:
        remove_fields(client, [b"srem", source, member], Set, "s")
        _sadd(client, [b"sadd", target, member])
    return 1


@command("spop", -2, "write fast @set")
def _spop(client: Client, args: Arguments) -> Reply:
    if len(args) > 3:
        raise ReplyError(SYNTAX)
    count = natural(args[2]) if args[2:] else 1
    members = sample(client.db.read(args[1], Set), count)
    require_sendable(members)
    remove_fields(client, [*args[:2], *members], Set, "s")
    return Members(members) if args[2:] else next(iter(members), None)


def _intersection(sets: list[Set]) -> Iterable[bytes]:
    return shared_fields([each.items for each in sets])


def _union(sets: list[Set]) -> Iterable[bytes]:
    first, *others = sets
    return dict.fromkeys(itertools.chain(first.items, *(each.items for each in others))) if others else first.items


def _difference(sets: list[Set]) -> Iterable[bytes]:
    return sole_fields([each.items for each in sets])


@command("smembers", 2, _SLOW_READ, combine=_union)
@command("sinter", -2, _SLOW_READ, ALL_KEYS, combine=_intersection)
@command("sunion", -2, _SLOW_READ, ALL_KEYS, combine=_union)
@command("sdiff", -2, _SLOW_READ, ALL_KEYS, combine=_difference)
def _combine(client: Client, args: Arguments, combine: Callable[[list[Set]], Iterable[bytes]]) -> Members:
    members = Members(combine([client.db.read(key, Set) for key in args[1:]]))
    if len(members) <= _MAX_INTSET:
        # Redis gives small sets of integers in order, and programs have come to rely on it.
        with contextlib.suppress(ReplyError):
            members.sort(key=integer)
    return members


@command("sinterstore", -3, _STORE, ALL_KEYS, combine=_intersection)
@command("sunionstore", -3, _STORE, ALL_KEYS, combine=_union)
@command("sdiffstore", -3, _STORE, ALL_KEYS, combine=_difference)
def _combine_and_store(client: Client, args: Arguments, combine: Callable[[list[Set]], Iterable[bytes]]) -> Reply:
    members = dict.fromkeys(_combine(client, args[1:], combine), b"")
    return store(client, args[1], Set, members, "s", args[0].lower().decode())


@command("sintercard", -3, _SLOW_READ, counted(1))
def _sintercard(client: Client, args: Arguments) -> Reply:
    count = integer(args[1], "ERR numkeys should be greater than 0", 1)
    limit = 0
    if count > len(args) - 2:
        raise ReplyError("ERR Number of keys can't be greater than number of args")
    for option in (options := Options(args[2 + count :])):
        choice(option, b"limit")
        limit = integer(options.value(), "ERR LIMIT can't be negative", 0)
    return count_shared([client.db.read(key, Set) for key in args[2 : 2 + count]], limit)


@command("sscan", -3, _SLOW_READ)
def _sscan(client: Client, args: Arguments) -> Reply:
    cursor, found = scan_fields(client, args, Set)
    return [cursor, [member for member, _ in found]]
