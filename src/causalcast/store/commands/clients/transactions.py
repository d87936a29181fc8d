"""MULTI, EXEC and WATCH. The engine queues the commands in between."""

from __future__ import annotations

from typing import Final

from causalcast.store.engine.client import Client
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Reply
from causalcast.store.table import ALL_KEYS, NO_KEYS, command, find

_FLAGS: Final = "noscript fast @transaction"


@command("multi", 1, _FLAGS, NO_KEYS)
def _multi(client: Client, _args: Arguments) -> Reply:
    if client.queued is not None:
        raise ReplyError("ERR MULTI calls can not be nested")
    client.queued = []
    return "OK"


@command("discard", 1, _FLAGS, NO_KEYS)
def _discard(client: Client, _args: Arguments) -> Reply:
    if client.queued is None:
        raise ReplyError("ERR DISCARD without MULTI")
    client.engine.end_transaction(client)
    return "OK"


@command("exec", 1, "noscript may_replicate @transaction", NO_KEYS)
def _exec(client: Client, args: Arguments) -> Reply:
    engine = client.engine
    began = client.queued is not None
    try:
        return engine.run_transaction(client)
    finally:
        if engine.statistics.monitors and began:
            engine.statistics.monitor(client, find(args), args)


@command("watch", -2, _FLAGS, ALL_KEYS)
def _watch(client: Client, args: Arguments) -> Reply:
    if client.queued is not None:
        raise ReplyError("ERR WATCH inside MULTI is not allowed")
    for key in args[1:]:
        client.engine.waiting.watch(client, client.db.name(key))
    return "OK"


@command("unwatch", 1, _FLAGS, NO_KEYS)
def _unwatch(client: Client, _args: Arguments) -> Reply:
    client.engine.waiting.unwatch(client)
    return "OK"
