"""What clients and operators ask of a server, and the commands that the store refuses."""

import contextlib
import os
import time
from typing import Final

from causalcast.store.commands.common import choice, pairs
from causalcast.store.engine.access.key_flags import flagged_keys
from causalcast.store.engine.client import Client, Wait
from causalcast.store.engine.command_docs import documented
from causalcast.store.engine.info import REDIS_VERSION
from causalcast.store.errors import ReplyError, shown, wrong_arity
from causalcast.store.numbers import integer
from causalcast.store.patterns import matcher
from causalcast.store.resp import Arguments, Members, Reply, Several, Verbatim
from causalcast.store.table import COMMANDS, NO_KEYS, Command, command, every_command, find

_ADMIN: Final = "admin noscript"
_JOIN: Final = "every site takes writes: add one with `causalcast store NAME --join HOST:PORT`"
_REFUSED: Final = {
    **dict.fromkeys(("replicaof", "slaveof", "failover"), _JOIN),
    "migrate": "copy the data with `causalcast store export`",
    **dict.fromkeys(("module|load", "module|loadex", "module|unload"), "use EVAL or FUNCTION"),
    "swapdb": "use MOVE, or SELECT the other database",
    "debug": "use INFO and CAUSAL DIGEST",
    "script|debug": "debug the script on a Redis, or with redis.log",
    "memory|doctor": "use INFO memory and MEMORY USAGE",
    **dict.fromkeys(("latency|doctor", "latency|graph"), "use LATENCY LATEST and LATENCY HISTORY"),
    "config|rewrite": "give lasting settings on the command line, as --set NAME=VALUE",
}


def _refuse(_client: Client, _args: Arguments, error: str) -> Reply:
    raise ReplyError(error)


for _name, _advice in _REFUSED.items():
    _error = f"ERR {_name.replace('|', ' ').upper()} is not supported; {_advice}"
    command(_name, -1, _ADMIN, NO_KEYS, error=_error)(_refuse)
for _name in ("cluster", "readonly", "readwrite", "asking"):
    command(_name, -1, "noscript", NO_KEYS, error="ERR This instance has cluster support disabled")(_refuse)


@command("role", 1, "noscript fast @admin @dangerous", NO_KEYS)
def _role(client: Client, _args: Arguments) -> Reply:
    sentinel = client.engine.sentinel
    return [b"sentinel", sentinel.names()] if sentinel.is_at_own_port(client) else [b"master", 0, []]


@command("module|list", 2, _ADMIN, NO_KEYS, reply=[])
@command("latency|histogram", -2, _ADMIN, NO_KEYS, reply={})
@command("memory|purge", 2, "", NO_KEYS, reply="OK")
@command("memory|malloc-stats", 2, "", NO_KEYS, reply=Verbatim(b"Stats not supported for the current allocator"))
@command("lolwut", -1, "readonly fast", NO_KEYS, reply=Verbatim(f"causalcast as Redis ver. {REDIS_VERSION}\n".encode()))
def _constant(_client: Client, _args: Arguments, reply: Reply) -> Reply:
    """Give the fixed reply of a Redis without replicas, modules, latency tracking or jemalloc."""
    return reply


@command("shutdown", -1, _ADMIN + " no_multi", NO_KEYS)
def _shutdown(client: Client, args: Arguments) -> Reply:
    for word in args[1:]:
        if choice(word, b"abort", b"nosave", b"save", b"now", b"force") == 0:
            raise ReplyError("ERR No shutdown in progress.")
    sites = client.engine.sites

    async def save_and_stop() -> Reply:
        await client.engine.backups.save()
        sites.stop(leave=False)
        return Several()

    if b"save" in map(bytes.lower, args[1:]):
        return Wait(save_and_stop, finite=True)
    sites.stop(leave=False)
    return Several()


@command("time", 1, "fast", NO_KEYS)
def _time(_client: Client, _args: Arguments) -> Reply:
    return [b"%d" % part for part in divmod(time.time_ns() // 1000, 10**6)]


@command("info", -1, "@dangerous", NO_KEYS)
def _info(client: Client, args: Arguments) -> Reply:
    wanted = {word.lower() for word in args[1:]} or {b"default"}
    return Verbatim(client.engine.info.text(wanted, client.engine.sentinel.mode(client)))


@command("memory|stats", 2, "", NO_KEYS)
def _memory_stats(client: Client, _args: Arguments) -> Reply:
    return client.engine.memory_stats()


@command("monitor", 1, _ADMIN + " no_multi", NO_KEYS)
def _monitor(client: Client, _args: Arguments) -> Reply:
    client.engine.statistics.add_monitor(client)
    return "OK"


@command("config|get", -3, _ADMIN, NO_KEYS)
def _config_get(client: Client, args: Arguments) -> Reply:
    found = {
        name.encode(): text.encode("latin-1", "replace")
        for name, text in client.engine.config.texts().items()
        if any(matcher(pattern.lower())(name.encode()) for pattern in args[2:])
    }
    if b"dbfilename" in found:  # backup jobs copy the file of this name, and another site may have the configured one
        found[b"dbfilename"] = os.fsencode(client.engine.backups.file_name())
    return found


@command("config|set", -4, _ADMIN, NO_KEYS)
def _config_set(client: Client, args: Arguments) -> Reply:
    if len(args) % 2:
        raise wrong_arity("config|set")
    engine = client.engine
    given = {shown(name.lower()): text for name, text in pairs(args, 2).items()}
    if len(given) < len(args[2::2]):
        raise ReplyError("ERR CONFIG SET failed - duplicate parameter")
    if given.pop("dir", None) not in {None, os.fsencode(engine.config.dir)}:
        raise ReplyError("ERR CONFIG SET failed (possibly related to argument 'dir') - start with --set dir=DIRECTORY")
    password = given.pop("requirepass", None)
    engine.config.update({name: text.decode("latin-1") for name, text in given.items()})
    if password is not None:
        engine.users.set_default_password(password)
    engine.configure()
    engine.sites.configure()
    with contextlib.suppress(ReplyError):
        engine.require_memory()
    return "OK"


@command("config|resetstat", 2, _ADMIN, NO_KEYS)
def _resetstat(client: Client, _args: Arguments) -> Reply:
    client.engine.info.reset_stats()
    return "OK"


@command("slowlog|get", -2, "admin", NO_KEYS)
def _slowlog_get(client: Client, args: Arguments) -> Reply:
    count = integer(args[2], "ERR count should be greater than or equal to -1", -1) if args[2:] else 10
    return client.engine.statistics.newest_slow(None if count < 0 else count)


@command("slowlog|len", 2, "admin", NO_KEYS)
def _slowlog_len(client: Client, _args: Arguments) -> Reply:
    return client.engine.statistics.slow_count()


@command("slowlog|reset", 2, "admin", NO_KEYS)
def _slowlog_reset(client: Client, _args: Arguments) -> Reply:
    client.engine.statistics.reset_slow()
    return "OK"


@command("latency|latest", 2, _ADMIN, NO_KEYS)
def _latency_latest(client: Client, _args: Arguments) -> Reply:
    return client.engine.statistics.latest_spikes()


@command("latency|history", 3, _ADMIN, NO_KEYS)
def _latency_history(client: Client, args: Arguments) -> Reply:
    return client.engine.statistics.spikes_of(shown(args[2]))


@command("latency|reset", -2, _ADMIN, NO_KEYS)
def _latency_reset(client: Client, args: Arguments) -> Reply:
    return client.engine.statistics.reset_spikes([shown(event) for event in args[2:]])


def _described(entry: Command) -> Reply:
    """Return what COMMAND INFO says of a command and its subcommands."""
    positions = NO_KEYS if callable(entry.positions) else entry.positions
    flags = Members(entry.flags + ["movablekeys"] * callable(entry.positions))
    categories = Members(f"@{name}" for name in sorted(entry.categories))
    children = list(map(_described, entry.subcommands.values()))
    return [entry.name.encode(), entry.arity, flags, *positions, categories, [], [], children]


@command("command|info", -2, "@connection", NO_KEYS)
@command("command", -1, "@connection", NO_KEYS)
def _command_info(_client: Client, args: Arguments) -> Reply:
    table = every_command()
    entries = (table.get(shown(name.lower())) for name in args[2:] or COMMANDS)
    return [entry and _described(entry) for entry in entries]


@command("command|docs", -2, "@connection", NO_KEYS)
def _command_docs(_client: Client, args: Arguments) -> Reply:
    return {name: documented()[name] for name in map(bytes.lower, args[2:] or COMMANDS) if name in documented()}


@command("command|count", 2, "@connection", NO_KEYS)
def _command_count(_client: Client, _args: Arguments) -> Reply:
    return len(COMMANDS)


@command("command|list", -2, "@connection", NO_KEYS)
def _command_list(_client: Client, args: Arguments) -> Reply:
    entries = {name.encode(): entry for name, entry in every_command().items()}
    if not args[2:]:
        return list(entries)
    by = choice(b" ".join(args[2:-1]), b"filterby pattern", b"filterby aclcat", b"filterby module")
    if by == 0:
        return list(filter(matcher(args[-1].lower()), entries))
    return [name for name, entry in entries.items() if by == 1 and shown(args[-1].lower()) in entry.categories]


@command("command|getkeys", -3, "@connection", NO_KEYS, with_flags=False)
@command("command|getkeysandflags", -3, "@connection", NO_KEYS, with_flags=True)
def _command_getkeys(_client: Client, args: Arguments, with_flags: bool) -> Reply:
    entry = find(args[2:])
    keys = flagged_keys(entry, args[2:])
    may_name_no_key = entry.runs_scripts and callable(entry.positions)  # as EVAL with 0 keys does
    if keys or may_name_no_key:
        return [[key, Members(flags)] if with_flags else key for key, flags in keys]
    raise ReplyError("ERR The command has no key arguments")
