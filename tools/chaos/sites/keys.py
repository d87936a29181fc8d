"""The judged keys: how a marker gets into a key of each kind, and how the markers are read.

A key's name is `PREFIX:KIND`, or `PREFIX:KIND:MARKER` for the kinds that have a key for each write. Nothing ever
removes a marker, so one that is missing was lost.
"""

from typing import Any, Final

from chaos.sites.connection import Command, Error
from chaos.sites.plan import Plan

GROUP: Final = "workers"
LARGE_ELEMENTS: Final = 90
"""More than a site removes, or with the plan's limits sends, at once."""
DAY_S: Final = 86_400
COUNTED: Final = "transaction", "script"
"""A write to these kinds also increments `KEY.count`, in the same step."""
OWN_KEY: Final = "persisted", "renamed", "copied"

_SCRIPT: Final = "redis.call('incr', KEYS[2]) return redis.call('rpush', KEYS[1], ARGV[1])"


def kinds(plan: Plan) -> list[str]:
    """Return the kinds of key that a plan uses."""
    found = ["set", "list", "hash", "sorted", "string", "transaction"]
    if "streams" in plan.features:
        found += ["stream", "stream"]
    if "scripts" in plan.features:
        found += ["script"]
    if "expiry" in plan.features and "maxmemory" not in plan.features:  # which may remove a key with a deadline
        found += ["fields", "persisted"]
    return found


def kind_of(key: str) -> str:
    """Return the kind of a key."""
    return key.split(":")[1]


def writing(key: str, marker: str) -> list[Command]:
    """Return the commands that put a marker into a key. The reply to the last tells whether that has worked."""
    match kind_of(key):
        case "set":
            return [("sadd", key, marker)]
        case "list":
            return [("rpush", key, marker)]
        case "hash":
            return [("hset", key, marker, 1)]
        case "fields":
            return [("hsetex", key, "ex", DAY_S, "fields", 1, marker, 1)]
        case "sorted":
            return [("zadd", key, len(marker), marker)]
        case "string":
            return [("append", key, f"{marker} ")]
        case "stream":
            return [("xadd", key, "*", "marker", marker)]
        case "transaction":
            return [("multi",), ("incr", f"{key}.count"), ("sadd", key, marker), ("exec",)]
        case "script":
            return [("eval", _SCRIPT, 2, key, f"{key}.count", marker)]
        case "persisted":
            return [("set", key, marker, "px", 1500), ("persist", key)]
        case "renamed":
            return [("sadd", f"{key}.source", *range(LARGE_ELEMENTS)), ("rename", f"{key}.source", key)]
        case "copied":
            return [("rpush", f"{key}.source", *range(LARGE_ELEMENTS)), ("copy", f"{key}.source", key)]
    raise ValueError(f"{key} is of no known kind")


def reading(key: str) -> Command:
    """Return the command that reads all of a key."""
    match kind_of(key):
        case "set" | "transaction" | "renamed":
            return "smembers", key
        case "list" | "script" | "copied":
            return "lrange", key, 0, -1
        case "hash" | "fields":
            return "hkeys", key
        case "sorted":
            return "zrange", key, 0, -1
        case "stream":
            return "xrange", key, "-", "+"
    return "get", key


def markers(key: str, reply: Any) -> list[str]:
    """Return the markers in the reply to `reading`, each as often as it is there."""
    if not reply:
        return []
    if kind_of(key) in OWN_KEY:
        return [key.split(":")[2]]
    if kind_of(key) == "stream":
        return [fields[1] for _, fields in reply]
    return reply.split() if isinstance(reply, str) else list(reply)


def is_success(reply: Any) -> bool:
    """Whether the last reply to `writing` acknowledges the write."""
    parts = reply if isinstance(reply, list) else [reply]
    return bool(reply) and not any(isinstance(part, Error) for part in parts)
