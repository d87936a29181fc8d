"""This module reads what a site has, by the commands of any client."""

import contextlib
from typing import Any, Final, NamedTuple

from chaos.sites import keys
from chaos.sites.connection import Command, Connection, Error, NoReplyError, as_dict
from chaos.sites.ledger import Ledger
from chaos.sites.world import World

DATABASES: Final = 0, 1
READ_S: Final = 20.0

READS: Final[dict[str, Command]] = {
    "string": ("get",),
    "hash": ("hgetall",),
    "set": ("smembers",),
    "list": ("lrange", 0, -1),
    "zset": ("zrange", 0, -1, "withscores"),
    "stream": ("xrange", "-", "+"),
}


class Value(NamedTuple):
    """All that a client can learn of a key."""

    type: str
    deadline: int
    content: Any
    more: Any = None
    """The deadlines of a hash's fields, or the groups of a stream with their pending entries."""

    def as_read(self) -> Any:
        """Return the content as `keys.reading` gives it."""
        return self.content[::2] if self.type == "zset" else self.content

    def outlasts(self, time_ms: int) -> bool:
        """Whether neither the key nor any of its fields has a deadline before this time."""
        deadlines = [self.deadline, *(self.more if self.type == "hash" and self.more else ())]
        return not any(0 <= each < time_ms for each in deadlines)


Contents = dict[str, Value]
"""By key. The keys of database 1 end in `@1`."""


async def read_all(world: World, site: str, pattern: str = "*") -> Contents:
    """Return the matching keys that a site holds. Raises `NoReplyError`, also for an error reply."""
    contents = {}
    with contextlib.closing(Connection(world, site)) as connection:
        for database in DATABASES:
            _, names = await _replies(connection, ("select", database), ("keys", pattern))
            names.sort()
            types = await _replies(connection, *(("type", name) for name in names))
            typed = [(name, kind) for name, kind in zip(names, types, strict=True) if kind != "none"]
            deadlines = await _replies(connection, *(("pexpiretime", name) for name, _ in typed))
            values = await _replies(connection, *((READS[kind][0], name, *READS[kind][1:]) for name, kind in typed))
            for (name, kind), deadline, content in zip(typed, deadlines, values, strict=True):
                value = await _completed(connection, name, Value(kind, deadline, content))
                contents[f"{name}@{database}" if database else name] = value
    return contents


async def read_markers(world: World, ledger: Ledger, site: str) -> set[str]:
    """Return the markers that a client of a site can read now, in the keys that many writes share."""
    names = sorted({write.key for write in ledger.writes.values() if keys.kind_of(write.key) not in keys.OWN_KEY})
    with contextlib.suppress(NoReplyError), contextlib.closing(Connection(world, site)) as connection:
        replies = await connection.pipeline(*map(keys.reading, names))
        readable = [(name, reply) for name, reply in zip(names, replies, strict=True) if not isinstance(reply, Error)]
        return {marker for name, reply in readable for marker in keys.markers(name, reply)}
    return set()


def markers_in(contents: Contents, key: str) -> list[str]:
    """Return the markers in a judged key, each as often as it is there."""
    return keys.markers(key, contents[key].as_read()) if key in contents else []


async def _completed(connection: Connection, name: str, value: Value) -> Value:
    if value.type == "set":
        return value._replace(content=sorted(value.content))
    if value.type == "hash" and value.content:
        fields = dict(sorted(as_dict(value.content).items()))
        (deadlines,) = await _replies(connection, ("hpexpiretime", name, "fields", len(fields), *fields))
        return value._replace(content=fields, more=deadlines)
    if value.type == "stream":
        groups = {}
        for group in map(as_dict, *await _replies(connection, ("xinfo", "groups", name))):
            (pending,) = await _replies(connection, ("xpending", name, group["name"], "-", "+", 100_000))
            groups[group["name"]] = group, {entry[0]: (entry[1], entry[3]) for entry in pending}
        return value._replace(more=groups)
    return value


async def _replies(connection: Connection, *commands: Command) -> list[Any]:
    replies = await connection.pipeline(*commands, seconds=READ_S)
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, Error):
            raise NoReplyError(f"{connection.site} answers {command} with {reply}")
    return replies
