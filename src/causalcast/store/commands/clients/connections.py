"""The commands about the state of connections: HELLO, AUTH, SELECT and CLIENT."""

from __future__ import annotations

import math
import re
import time
from typing import TYPE_CHECKING, Final

from causalcast.store.commands.common import Options, choice, timeout_milliseconds
from causalcast.store.engine.access.acl import DEFAULT
from causalcast.store.engine.client import Client
from causalcast.store.engine.info import REDIS_VERSION
from causalcast.store.engine.places.session import forget_writes
from causalcast.store.errors import SYNTAX, ReplyError, shown, wrong_arity
from causalcast.store.numbers import integer
from causalcast.store.resp import NULL_ARRAY, Arguments, Reply, Verbatim
from causalcast.store.table import NO_KEYS, command

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine

_OPEN: Final = "noscript fast no_auth @connection"
_OWN: Final = "noscript @connection"
_ADMIN: Final = "admin noscript @connection"


@command("ping", -1, "fast @connection", NO_KEYS)
def _ping(client: Client, args: Arguments) -> Reply:
    if len(args) > 2:
        raise wrong_arity("ping")
    if client.subscribed and not client.resp3:
        return [b"pong", b"".join(args[1:])]
    return args[1] if args[1:] else "PONG"


@command("echo", 2, "fast @connection", NO_KEYS)
def _echo(_client: Client, args: Arguments) -> Reply:
    return args[1]


@command("select", 2, "fast @connection", NO_KEYS)
def _select(client: Client, args: Arguments) -> Reply:
    client.db = client.engine.database(args[1])
    return "OK"


@command("quit", -1, _OPEN, NO_KEYS)
def _quit(client: Client, _args: Arguments) -> Reply:
    client.close()
    return "OK"


@command("reset", 1, _OPEN, NO_KEYS)
def _reset(client: Client, _args: Arguments) -> Reply:
    engine = client.engine
    engine.release(client)
    forget_writes(client)
    client.db = engine.databases[0]
    client.user = engine.users.default
    client.authenticated = engine.users.is_open_to(client.address)
    client.resp3 = False
    client.name = b""
    client.muted = 0
    client.no_touch = False
    return "RESET"


def _log_in(client: Client, name: bytes, password: bytes) -> None:
    """Make a client the user of that name. Raises `ReplyError`, and then adds to ACL LOG."""
    try:
        client.user = client.engine.users.log_in(name, password, client.address)
        client.authenticated = True
    except ReplyError:
        client.engine.log_denial(client, name, "auth", b"AUTH")
        raise


@command("auth", -2, _OPEN, NO_KEYS)
def _auth(client: Client, args: Arguments) -> Reply:
    if len(args) > 3:
        raise ReplyError(SYNTAX)
    if len(args) == 2 and not client.engine.users.default_needs_password():
        raise ReplyError(
            "ERR AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    _log_in(client, args[1] if args[2:] else DEFAULT, args[-1])
    return "OK"


@command("hello", -1, _OPEN, NO_KEYS)
def _hello(client: Client, args: Arguments) -> Reply:
    version = 2 + client.resp3
    name = client.name
    if args[1:]:
        version = integer(args[1], "ERR Protocol version is not an integer or out of range")
    if version not in {2, 3}:
        raise ReplyError("NOPROTO unsupported protocol version")
    for option in (options := Options(args[2:])):
        if option == b"auth" and len(options) > 1:
            _log_in(client, options.value(), options.value())
        elif option == b"setname" and options:
            name = options.value()
        else:
            raise ReplyError(f"ERR Syntax error in HELLO option '{shown(option)}'")
    if not client.authenticated:
        raise ReplyError(
            "NOAUTH HELLO must be called with the client already authenticated, or with AUTH <user> <pass>"
        )
    _setname(client, [name])
    client.resp3 = version == 3
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": version,
        b"id": client.id,
        b"mode": client.engine.sentinel.mode(client).encode(),
        b"role": b"master",
        b"modules": [],
    }


@command("client|setname", 3, _OWN, NO_KEYS)
def _setname(client: Client, args: Arguments) -> Reply:
    if not re.fullmatch(rb"[!-~]*", args[-1]):
        raise ReplyError("ERR Client names cannot contain spaces, newlines or special characters.")
    client.name = args[-1]
    return "OK"


@command("client|setinfo", 4, _OWN, NO_KEYS)
def _setinfo(client: Client, args: Arguments) -> Reply:
    if args[2].lower() not in {b"lib-name", b"lib-ver"}:
        raise ReplyError(f"ERR Unrecognized option '{shown(args[2])}'")
    if not re.fullmatch(rb"[!-~]*", args[3]):
        raise ReplyError(f"ERR {shown(args[2])} cannot contain spaces, newlines or special characters.")
    name, version = client.library
    client.library = (args[3], version) if args[2].lower() == b"lib-name" else (name, args[3])
    return "OK"


@command("client|no-touch", 3, _OWN, NO_KEYS)
def _no_touch(client: Client, args: Arguments) -> Reply:
    client.no_touch = bool(choice(args[2], b"off", b"on"))
    return "OK"


@command("client|getname", 2, _OWN, NO_KEYS)
def _getname(client: Client, _args: Arguments) -> Reply:
    return client.name or None


@command("client|id", 2, _OWN, NO_KEYS)
def _id(client: Client, _args: Arguments) -> Reply:
    return client.id


@command("client|info", 2, _OWN, NO_KEYS)
def _info(client: Client, _args: Arguments) -> Reply:
    return Verbatim(client.engine.info.describe_client(client) + b"\n")


@command("client|no-evict", 3, _ADMIN, NO_KEYS)
def _no_evict(_client: Client, args: Arguments) -> Reply:
    choice(args[2], b"on", b"off")  # no client is ever evicted for memory
    return "OK"


@command("client|reply", 3, _OWN, NO_KEYS)
def _reply(client: Client, args: Arguments) -> Reply:
    # `muted` counts the replies to leave out. SKIP leaves out its own reply and the next.
    client.muted = (0, math.inf, max(client.muted, 2))[choice(args[2], b"on", b"off", b"skip")]
    return "OK"


def _having(engine: Engine, option: bytes, value: bytes) -> set[Client]:
    """Return the clients that one filter of CLIENT KILL or CLIENT LIST selects. Raises `ReplyError`."""
    clients = engine.clients.values()
    if option == b"id":
        number = integer(value, "ERR client-id should be greater than 0", 1)
        return {engine.clients[number]} if number in engine.clients else set()
    if option == b"type":
        if value.lower() not in {b"normal", b"pubsub", b"master", b"replica", b"slave"}:
            raise ReplyError(f"ERR Unknown client type '{shown(value)}'")
        return {each for each in clients if value.lower() == (b"pubsub" if each.subscribed else b"normal")}
    if option == b"user":
        if engine.users.named(value) is None:
            raise ReplyError(f"ERR No such user '{shown(value)}'")
        return {each for each in clients if each.user.name == value}
    if option == b"maxage":
        if (seconds := integer(value, "ERR maxage is not an integer or out of range")) < 1:
            raise ReplyError("ERR maxage should be greater than 0")
        return {each for each in clients if engine.replica.now - each.born >= 1000 * seconds}
    local = choice(option, b"addr", b"laddr")
    return {each for each in clients if shown(value) == (each.local_address if local else each.address)}


@command("client|list", -2, _ADMIN, NO_KEYS)
def _list(client: Client, args: Arguments) -> Reply:
    clients = list(client.engine.clients.values())
    if args[2:]:
        choice(args[2] if args[3:] else b"", b"id", b"type")
        wanted = {each for value in args[3:] for each in _having(client.engine, args[2].lower(), value)}
        clients = [each for each in clients if each in wanted]
    return Verbatim(b"".join(client.engine.info.describe_client(each) + b"\n" for each in clients))


@command("client|kill", -3, _ADMIN, NO_KEYS)
def _kill(client: Client, args: Arguments) -> Reply:
    if len(args) == 3:
        if not _kill(client, [*args[:2], b"addr", args[2], b"skipme", b"no"]):
            raise ReplyError("ERR No such client")
        return "OK"
    clients = set(client.engine.clients.values())
    spared = {client}
    for option in (options := Options(args[2:])):
        if option != b"skipme":
            clients &= _having(client.engine, option, options.value())
        elif choice(options.value(), b"yes", b"no"):
            spared = set()
    for each in clients - spared:
        each.close()
    return len(clients - spared)


@command("client|unblock", -3, _ADMIN, NO_KEYS)
def _unblock(client: Client, args: Arguments) -> Reply:
    reason = b" ".join(args[3:]).lower()
    if reason not in {b"", b"timeout", b"error"}:
        raise ReplyError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other = client.engine.clients.get(integer(args[2]))
    if other is None or other.block is None:
        return 0
    other.resume(ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK") if reason == b"error" else NULL_ARRAY)
    return 1


@command("client|pause", -3, _ADMIN, NO_KEYS)
@command("client|unpause", 2, _ADMIN, NO_KEYS)
def _pause(client: Client, args: Arguments) -> Reply:
    engine = client.engine
    until = max(engine.paused_until, time.monotonic() + timeout_milliseconds(args[2])) if args[2:] else 0.0
    engine.pauses_reads = choice(b" ".join(args[3:]), b"write", b"all", b"") > 0
    engine.paused_until = until
    engine.configure()
    return "OK"
