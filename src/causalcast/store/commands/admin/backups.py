"""This module has the commands that make backups."""

from functools import partial
from typing import Final

from causalcast.store.commands.common import choice
from causalcast.store.engine.client import Client, Wait
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Reply, Several
from causalcast.store.table import NO_KEYS, command

_ADMIN: Final = "admin noscript"
_NO_REPLICAS: Final = "a site has no replicas: add a site with --join, or take a backup with `redis-cli --rdb`"


@command("save", 1, _ADMIN + " no_multi", NO_KEYS)
def _save(client: Client, _args: Arguments) -> Reply:
    return Wait(client.engine.backups.save, finite=True)


@command("bgsave", -1, _ADMIN, NO_KEYS)
def _bgsave(client: Client, args: Arguments) -> Reply:
    return client.engine.backups.start(schedule=bool(choice(b" ".join(args[1:]), b"", b"schedule")))


@command("lastsave", 1, "fast @admin @dangerous", NO_KEYS)
def _lastsave(client: Client, _args: Arguments) -> Reply:
    return max(client.engine.backups.saved_s, 1)  # redis-py turns 0 into `None`, which compares with no time


@command("bgrewriteaof", 1, _ADMIN, NO_KEYS)
def _bgrewriteaof(client: Client, _args: Arguments) -> Reply:
    """Rewrite nothing, since the journal does that by itself. The reply waits until it has all writes so far."""
    if not client.engine.config.is_journaled:
        raise ReplyError("ERR this site has no journal; start it with --journal, or take a backup with BGSAVE")
    client.wrote = True
    return "Background append only file rewriting started"


@command("sync", -1, _ADMIN + " no_multi", NO_KEYS)
def _sync(client: Client, _args: Arguments) -> Reply:
    return Wait(partial(client.engine.backups.send, client), finite=True)


@command("replconf", -1, _ADMIN, NO_KEYS)
def _replconf(_client: Client, args: Arguments) -> Reply:
    if not args[1:] or not {word.lower() for word in args[1::2]} <= {b"capa", b"rdb-only", b"version"}:
        raise ReplyError(f"ERR REPLCONF is supported only before SYNC; {_NO_REPLICAS}")
    return "OK"


@command("psync", -1, _ADMIN + " no_multi", NO_KEYS)
def _psync(client: Client, _args: Arguments) -> Reply:
    """Refuse, and close the connection. Otherwise a replica would go on with SYNC, and fetch backup after backup."""
    client.say_last(ReplyError(f"ERR PSYNC is not supported; {_NO_REPLICAS}"))
    return Several()
