"""Sorted sets."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from typing import Any, Final

from causalcast.store.commands.common import (
    Options,
    choice,
    count_shared,
    field_values,
    multi_pop,
    random_fields,
    remove_fields,
    scan_fields,
    shared_fields,
    sole_fields,
    store,
    timeout_seconds,
)
from causalcast.store.commands.ranges import remove_ranks
from causalcast.store.data.database import Database
from causalcast.store.data.types.hash_values import Set
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.values import Value
from causalcast.store.engine.client import Block, Client
from causalcast.store.errors import SYNTAX, ReplyError, wrong_arity
from causalcast.store.numbers import Integer, double, double_text, integer, natural, span
from causalcast.store.resp import NULL_ARRAY, Arguments, Pairs, Reply, flat, require_sendable
from causalcast.store.table import TWO_KEYS, command, counted

_READ: Final = "readonly fast @sortedset"
_SLOW_READ: Final = "readonly @sortedset"
_WRITE: Final = "write denyoom fast @sortedset"
_STORE: Final = "write denyoom @sortedset"
_RANK = b"byrank"
_SCORE = b"byscore"
_LEX = b"bylex"
_ZADD_OPTIONS: Final = frozenset((b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"))
_EXACT_INTEGERS: Final = 2.0**50

command("zrandmember", -2, _SLOW_READ, kind=SortedSet, with_values=b"withscores")(random_fields)
command("zrem", -3, "write fast @sortedset", kind=SortedSet, category="z")(remove_fields)


def _zadd_flags(args: Arguments) -> list[bytes]:
    flags: list[bytes] = []
    start = 2
    while start < len(args) and args[start].isalpha() and args[start].lower() in _ZADD_OPTIONS:
        flags.append(args[start].lower())
        start += 1
    if start == len(args) or (len(args) - start) % 2:
        raise ReplyError(SYNTAX)
    if flags:
        if b"nx" in flags and b"xx" in flags:
            raise ReplyError("ERR XX and NX options at the same time are not compatible")
        if len({*flags} & {b"nx", b"gt", b"lt"}) > 1:
            raise ReplyError("ERR GT, LT, and/or NX options at the same time are not compatible")
        if b"incr" in flags and len(args) - start > 2:
            raise ReplyError("ERR INCR option supports a single increment-element pair")
    return flags


def _scores(args: Arguments, start: Integer) -> list[tuple[bytes, float]]:
    scores = []
    for at in range(start, len(args), 2):
        scores.append((args[at + 1], double(args[at]) + 0.0))
    return scores


def _allowed(flags: list[bytes], old: float | None, new: float) -> bool:
    if old is None:
        return b"xx" not in flags
    return not (b"nx" in flags or (b"gt" in flags and new <= old) or (b"lt" in flags and new >= old))


@command("zadd", -4, _WRITE)
def _zadd(client: Client, args: Arguments) -> Reply:
    flags = _zadd_flags(args)
    scores = _scores(args, 2 + len(flags))
    if flags and b"incr" in flags:
        return _increment(client.db, args[1], *scores[0], flags)
    return add_scores(client.db, args[1], scores, flags)


def add_scores(db: Database, key: bytes, scores: list[tuple[bytes, float]], flags: list[bytes]) -> Reply:
    """Do what ZADD does without INCR."""
    changes: dict[bytes, float] = {}
    added = 0
    changed = 0
    for member, score in scores:
        old = changes[member] if changes and member in changes else db.field(key, SortedSet, member)
        if not flags or _allowed(flags, old, score):
            changes[member] = score
            added += old is None
            changed += old != score
    db.update(key, SortedSet, changes, changed > 0)
    if changed:
        db.notify("z", "zadd", key)
    return changed if flags and b"ch" in flags else added


@command("zincrby", 4, _WRITE)
def _zincrby(client: Client, args: Arguments) -> Reply:
    return _zadd(client, [*args[:2], b"incr", *args[2:]])


def _increment(db: Database, key: bytes, member: bytes, amount: float, flags: list[bytes]) -> float | None:
    old = db.field(key, SortedSet, member)
    new = (old or 0.0) + amount
    if not _allowed(flags, old, new):
        return None
    if math.isnan(new):
        raise ReplyError("ERR resulting score is not a number (NaN)")
    # Small integers add up exactly in any order, so they need not be kept one by one.
    if all(number.is_integer() and abs(number) < _EXACT_INTEGERS for number in (old or 0.0, amount)):
        db.add(key, SortedSet, member, int(amount))
    else:
        db.patch(key, SortedSet, member, amount)
    db.notify("z", "zincr", key)
    return new


@command("zcard", 2, _READ)
def _zcard(client: Client, args: Arguments) -> Reply:
    return client.db.length(args[1], SortedSet)


@command("zscore", 3, _READ)
def _zscore(client: Client, args: Arguments) -> Reply:
    return client.db.field(args[1], SortedSet, args[2])


@command("zmscore", -3, _READ)
def _zmscore(client: Client, args: Arguments) -> Reply:
    return field_values(client, args[1], SortedSet, args[2:])


@command("zrank", -3, _READ, reverse=False)
@command("zrevrank", -3, _READ, reverse=True)
def _zrank(client: Client, args: Arguments, reverse: bool) -> Reply:
    if len(args) > 4:
        raise wrong_arity("zrevrank" if reverse else "zrank")
    with_score = len(args) == 4 and choice(args[3], b"withscore") == 0
    found = client.db.read(args[1], SortedSet)
    if args[2] not in found.items:
        return NULL_ARRAY if with_score else None
    rank = found.order.bisect_left((found.items[args[2]], args[2]))
    rank = len(found) - 1 - rank if reverse else rank
    return [rank, found.items[args[2]]] if with_score else rank


def _bound(by: bytes, text: bytes, upper: bool) -> Callable[[SortedSet], int]:
    """Parse one end of a range of scores or members; the result finds its rank."""
    after = text.startswith(b"(") != upper
    if by == _SCORE:
        score = double(text.removeprefix(b"(") or b"0", "ERR min or max is not a float")
        if after and score == math.inf:
            return len
        return lambda found: found.order.bisect_left((math.nextafter(score, math.inf) if after else score,))
    if text in {b"+", b"-"}:
        return len if text == b"+" else lambda _: 0
    if not text.startswith((b"(", b"[")):
        raise ReplyError("ERR min or max not valid string range item")
    member = text[1:] + b"\0" * after
    return lambda found: found.order.rank_of_member(member)


def _ranks(db: Database, args: Arguments, by: bytes, reverse: bool = False) -> tuple[SortedSet, range]:
    """Return the set and the ranks, in the order of the reply, for a key and two bounds."""
    key, first, last = args[1:4]
    step = -1 if reverse else 1
    if by == _RANK:
        start = integer(first)
        stop = integer(last)
        found = db.read(key, SortedSet)
        return found, range(len(found))[::step][slice(*span(start, stop, len(found)))]
    if reverse:
        first, last = last, first
    lower = _bound(by, first, upper=False)
    upper = _bound(by, last, upper=True)
    found = db.read(key, SortedSet)
    return found, range(lower(found), upper(found))[::step]


def _entries(found: SortedSet, ranks: range) -> Pairs:
    if not ranks:
        return Pairs()
    low, high = sorted((ranks[0], ranks[-1]))
    return Pairs((member, score) for score, member in found.order.islice(low, high + 1, reverse=ranks.step < 0))


@command("zrange", -4, _SLOW_READ)
@command("zrevrange", -4, _SLOW_READ, by=_RANK, reverse=True)
@command("zrangebyscore", -4, _SLOW_READ, by=_SCORE, reverse=False)
@command("zrevrangebyscore", -4, _SLOW_READ, by=_SCORE, reverse=True)
@command("zrangebylex", -4, _SLOW_READ, by=_LEX, reverse=False)
@command("zrevrangebylex", -4, _SLOW_READ, by=_LEX, reverse=True)
@command("zrangestore", -5, _STORE, TWO_KEYS, stores=True)
def _zrange(
    client: Client, args: Arguments, by: bytes | None = None, reverse: bool | None = None, stores: bool = False
) -> Reply:
    offset = 0
    count = -1
    scores = False
    for option in (options := Options(args[4 + stores :])):
        if option == b"withscores" and not stores:
            scores = True
        elif option == b"limit" and len(options) > 1:
            offset = integer(options.value())
            count = integer(options.value())
        elif option == b"rev" and reverse is None:
            reverse = True
        elif option in {_SCORE, _LEX} and by is None:
            by = option
        else:
            raise ReplyError(SYNTAX)
    by = by or _RANK
    if count != -1 and by == _RANK:
        raise ReplyError(f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if scores and by == _LEX:
        raise ReplyError(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
    found, ranks = _ranks(client.db, args[stores:], by, bool(reverse))
    if by != _RANK:
        ranks = range(0) if offset < 0 else ranks[offset : None if count < 0 else offset + count]
    entries = _entries(found, ranks)
    if stores:
        return store(client, args[1], SortedSet, entries, "z", "zrangestore")
    return entries if scores else [member for member, _ in entries]


@command("zcount", 4, _READ, by=_SCORE)
@command("zlexcount", 4, _READ, by=_LEX)
def _zcount(client: Client, args: Arguments, by: bytes) -> Reply:
    return len(_ranks(client.db, args, by)[1])


@command("zremrangebyrank", 4, "write @sortedset", by=_RANK)
@command("zremrangebyscore", 4, "write @sortedset", by=_SCORE)
@command("zremrangebylex", 4, "write @sortedset", by=_LEX)
def _zremrange(client: Client, args: Arguments, by: bytes) -> Reply:
    found, ranks = _ranks(client.db, args, by)
    _remove(client, args[1], found, ranks, args[0].lower().decode())
    return len(ranks)


def _remove(client: Client, key: bytes, found: SortedSet, ranks: range, event: str) -> None:
    if ranks:
        remove_ranks(client, key, found, ranks)
        client.db.notify_removal("z", event, key)


def _pop(client: Client, key: bytes, count: int, highest: bool) -> Pairs:
    found = client.db.read(key, SortedSet)
    size = len(found)
    count = min(count, size)
    ranks = range(size - count, size) if highest else range(count)
    entries = _entries(found, ranks[::-1] if highest else ranks)
    require_sendable([key, entries])
    event = "zpopmax" if highest else "zpopmin"
    if count == 1:  # the usual case needs no second look at the order
        client.db.update(key, SortedSet, {entries[0][0]: None})
        client.db.notify_removal("z", event, key)
    else:
        _remove(client, key, found, ranks, event)
    return entries


@command("zpopmin", -2, "write fast @sortedset", highest=False)
@command("zpopmax", -2, "write fast @sortedset", highest=True)
def _zpop(client: Client, args: Arguments, highest: bool) -> Reply:
    if len(args) > 3:
        raise ReplyError(SYNTAX)
    return _pop(client, args[1], natural(args[2]), highest) if args[2:] else flat(_pop(client, args[1], 1, highest))


@command("bzpopmin", -3, "write blocking fast @sortedset", (1, -2, 1), highest=False)
@command("bzpopmax", -3, "write blocking fast @sortedset", (1, -2, 1), highest=True)
def _bzpop(client: Client, args: Arguments, highest: bool) -> Reply:
    timeout = timeout_seconds(args[-1])
    for key in client.woken_by or args[1:-1]:
        if entries := _pop(client, key, 1, highest):
            return [key, *entries[0]]
    return Block(args[1:-1], SortedSet.kind, timeout)


@command("zmpop", -4, "write @sortedset", counted(1), blocking=False)
@command("bzmpop", -5, "write blocking @sortedset", counted(2), blocking=True)
def _zmpop(client: Client, args: Arguments, blocking: bool) -> Reply:
    keys, highest, count = multi_pop(args[1 + blocking :], b"min", b"max")
    otherwise = Block(keys, SortedSet.kind, timeout_seconds(args[1])) if blocking else NULL_ARRAY
    for key in client.woken_by or keys:
        if entries := _pop(client, key, count, highest):
            return [key, list(entries)]
    return otherwise


def _sources(db: Database, name: str, arguments: Arguments) -> list[Value]:
    """Return each sorted set or set that a command combines."""
    count = integer(arguments[0])
    if count < 1:
        raise ReplyError(f"ERR at least 1 input key is needed for '{name}' command")
    if count >= len(arguments):
        raise ReplyError(SYNTAX)
    return [db.read(key, Set if db.kind(key) is Set else SortedSet) for key in arguments[1 : 1 + count]]


def _score(value: object) -> float:
    """Return the score of a member with this value. That of a set's member is 1."""
    return value if isinstance(value, float) else 1.0


def _number(score: float) -> float:
    return 0.0 if math.isnan(score) else score + 0.0


def _combined(
    name: str, sources: list[dict[bytes, Any]], weights: list[float], aggregate: Callable[[float, float], float]
) -> dict[bytes, float]:
    if name.startswith("zdiff"):
        return {member: _score(sources[0][member]) for member in sole_fields(sources)}
    # Smallest first, as Redis: the order decides how sums are rounded.
    (first, weight), *rest = sorted(zip(sources, weights, strict=True), key=lambda each: len(each[0]))
    intersects = name.startswith("zinter")
    members = shared_fields(sources) if intersects else first
    result = {member: _number(_score(first[member]) * weight) for member in members}
    for source, weight in rest:
        if intersects:
            result = {m: _number(aggregate(score, _score(source[m]) * weight)) for m, score in result.items()}
            continue
        for member, value in source.items():
            weighted = _number(_score(value) * weight)
            result[member] = _number(aggregate(result[member], weighted)) if member in result else weighted
    return result


@command("zunion", -3, _SLOW_READ, counted(1), allowed=b"weights aggregate withscores")
@command("zinter", -3, _SLOW_READ, counted(1), allowed=b"weights aggregate withscores")
@command("zdiff", -3, _SLOW_READ, counted(1), allowed=b"withscores")
@command("zintercard", -3, _SLOW_READ, counted(1), allowed=b"limit")
@command("zunionstore", -4, _STORE, counted(2, destination=True), allowed=b"weights aggregate")
@command("zinterstore", -4, _STORE, counted(2, destination=True), allowed=b"weights aggregate")
@command("zdiffstore", -4, _STORE, counted(2, destination=True), allowed=b"")
def _combine(client: Client, args: Arguments, allowed: bytes) -> Reply:
    name = args[0].lower().decode()
    stores = name.endswith("store")
    sources = _sources(client.db, name, args[1 + stores :])
    aggregates: list[Callable[[float, float], float]] = [operator.add, min, max]
    weights = [1.0] * len(sources)
    aggregate = 0
    scores = False
    limit = 0
    for option in (options := Options(args[2 + stores + len(sources) :])):
        choice(option, *allowed.split())
        if option == b"weights":
            texts = [options.value() for _ in sources]
            weights = [double(text, "ERR weight value is not a float") for text in texts]
        elif option == b"aggregate":
            aggregate = choice(options.value(), b"sum", b"min", b"max")
        elif option == b"limit":
            limit = integer(options.value(), "ERR LIMIT can't be negative", 0)
        else:
            scores = True
    if name == "zintercard":
        return count_shared(sources, limit)
    result = _combined(name, [source.items for source in sources], weights, aggregates[aggregate])
    if stores:
        return store(client, args[1], SortedSet, result, "z", name)
    entries = Pairs(sorted(result.items(), key=operator.itemgetter(1, 0)))
    return entries if scores else [member for member, _ in entries]


@command("zscan", -3, _SLOW_READ)
def _zscan(client: Client, args: Arguments) -> Reply:
    cursor, found = scan_fields(client, args, SortedSet)
    entries = sorted(found, key=operator.itemgetter(1, 0))
    return [cursor, flat((member, double_text(score)) for member, score in entries)]
