"""Commands of all types that collide on a few keys.

Where several clients share the keys, all that is asked is that holders end equal. A client that Redis judges sends the
same sizes and transactions to keys of its own.
"""

import random
from collections.abc import Sequence
from typing import Final

from chaos.sites.commands import FORMS, GENERIC, Commands
from chaos.sites.connection import Command
from chaos.sites.keys import DAY_S, LARGE_ELEMENTS
from chaos.sites.plan import Plan

KEYS: Final = 3
TABLE_WEIGHT: Final = 40
"""A command of the table is drawn as often as so many lines of a feature."""
BALLAST_BYTES: Final = 60_000
ENDLESS_SCRIPT: Final = "redis.call('incr', KEYS[1]) while true do end"
LIBRARY: Final = (
    "#!lua name=churn\nredis.register_function('bump', function(keys) return redis.call('incr', keys[1]) end)"
)

_BY_FEATURE: Final = {
    "expiry": (
        "set {key} {number} px {ms}",
        "pexpire {key} {ms}",
        "pexpire {key} {ms}",
        "persist {key}",
        "getex {key} px {ms}",
        "hpexpire {key} {ms} fields 1 {field}",
        "hsetex {key} px {ms} fields 1 {field} {number}",
        "hsetex {key} px {ms} fields 1 {field} {number}",
        "hpersist {key} fields 1 {field}",
    ),
    "streams": (
        "xadd {key} * {field} {number}",
        "xadd {key} * {field} {number}",
        "xtrim {key} maxlen 2",
        "xgroup create {key} g 0 mkstream",
        "xgroup setid {key} g 0",
        "xgroup destroy {key} g",
        "xreadgroup group g {field} streams {key} >",
        "xautoclaim {key} g {field} 0 0",
        "xread block 100 streams {key} $",
    ),
    "large keys": (
        "sadd {key} {many}",
        "hset {key} {many}",
        "rpush {key} {many}",
        "zadd {key} {many}",
        "rpush {key}:list {many}",
        "lpush {key}:list {field}",
        "ltrim {key}:list {number} 20",
        "zadd {key}:zset {many}",
        "zincrby {key}:zset {number} {number}",
        "zremrangebyscore {key}:zset {number} 60",
        "eval FILL_STREAM 1 {key}:stream",
        "xtrim {key}:stream maxlen {number}",
        "xgroup destroy {key}:stream g",
    ),
    "maxmemory": ("set {key}:{ms}:{field}:{number} {page} px 20000",) * 8,
    "small backlog": ("set {key} {ballast}",) * 8,
    "backlog evicts": ("set {key} {ballast}",) * 8,
    "scripts": ("fcall bump 1 {key}",),
}
_RESTING_ON_TIME: Final = "expiry", "streams", "maxmemory", "scripts"
"""The features whose lines Redis cannot judge. A judged client has other steps for these."""
_FILL_STREAM: Final = (
    "local k=KEYS[1];for i=1,20 do redis.call('xadd',k,ARGV[1] and ARGV[1]..'-'..i or '*','f',i)end;"
    "redis.pcall('xgroup','create',k,'g',0);redis.call('xreadgroup','group','g','c','streams',k,'>')"
)
"""Its argument, if it has one, is the first part of the new IDs."""
_MANY: Final = " ".join(map(str, range(2 * LARGE_ELEMENTS)))
_PAGED: Final = ("setrange {key} 70000 {number}", "setbit {key} 600000 1")
"""These make a string that is kept in pages, and which the other commands then edit."""
_SCRATCH_BYTES: Final = 1_100_000
_SCRATCH_COPIES: Final = 16


def _overfull_transaction(stem: str, commands: list[Command]) -> list[Command]:
    """Return a transaction whose writes fit a message only when they are condensed."""
    scratch = f"{stem}:scratch"
    copies = [("copy", scratch, f"{scratch}2", "replace")] * _SCRATCH_COPIES
    long_push = "rpush", f"{stem}:0:list", *_MANY.split()  # it takes up the format that condenses the short one
    short_push = "rpush", f"{stem}:0:list", "f0", "f1", "f2"
    fill = "setrange", scratch, _SCRATCH_BYTES, "x"
    writes = [fill, long_push, *commands, *copies, short_push, *commands, ("del", scratch, f"{scratch}2")]
    return [("multi",), *writes, ("exec",)]


def _lines_of(features: Sequence[str], *, judged: bool = False) -> list[str]:
    usable = [each for each in features if not (judged and each in _RESTING_ON_TIME)]
    is_paged = "large keys" in features and "maxmemory" not in features
    return [*(line for each in usable for line in _BY_FEATURE.get(each, ())), *_PAGED * is_paged]


def _filled_in(line: str, stem: str, chance: random.Random) -> list[str]:
    words = line.format(
        key=f"{stem}:{chance.randrange(KEYS)}",
        field=f"f{chance.randrange(4)}",
        number=chance.randrange(9),
        ms=chance.choice((50, 500, 2000, 1000 * DAY_S)),
        many=_MANY,
        page="p" * 2000,
        ballast="b" * BALLAST_BYTES if "ballast" in line else "",
    ).split()
    return [_FILL_STREAM if word == "FILL_STREAM" else word for word in words]


class JudgedChurn:
    """The large writes of `Churn`, in a form that Redis can judge."""

    def __init__(self, plan: Plan, chance: random.Random) -> None:
        self._chance = chance
        self._lines = _lines_of(plan.features, judged=True)
        self._has_large_keys = "large keys" in plan.features
        self._fillings = 0

    @property
    def has_writes(self) -> bool:
        """Whether the plan has a feature with large writes."""
        return bool(self._lines)

    def draw(self, stem: str, other: Command) -> list[Command]:
        """Draw a pipeline or a transaction for keys that begin with `stem`. It has the request `other` too."""
        chance = self._chance
        commands = [self._command(stem) for _ in range(chance.choice((1, 3)))]
        commands.insert(chance.randrange(len(commands)), other)
        if self._has_large_keys and chance.random() < 0.1:
            return _overfull_transaction(stem, [each for each in commands if _FILL_STREAM not in each])
        return [("multi",), *commands, ("exec",)] if chance.random() < 0.3 else commands

    def _command(self, stem: str) -> Command:
        words = _filled_in(self._chance.choice(self._lines), stem, self._chance)
        self._fillings += 1
        return [*words, self._fillings] if _FILL_STREAM in words else words


class Churn:
    """The commands of one client. All clients of a plan use the same few families of types, on the same keys."""

    def __init__(self, plan: Plan, chance: random.Random) -> None:
        self._chance = chance
        of_plan = random.Random(f"families {plan.seed}")
        families = of_plan.sample([each for each in FORMS if each != GENERIC], of_plan.choice((2, 3, 5)))
        is_small = "maxmemory" in plan.features or "large keys" not in plan.features
        self._commands = Commands(chance, families, judged=False, small=is_small)
        self._prefixes = plan.prefixes
        self._lines = _lines_of(plan.features)
        self._has_scripts = "scripts" in plan.features
        self._has_large_keys = "large keys" in plan.features

    def draw(self, prefix: str) -> list[Command]:
        """Draw a pipeline or a transaction. Now and then a second key has another prefix, which may be refused."""
        chance = self._chance
        if self._has_scripts and chance.random() < 0.02:
            endless = "eval", ENDLESS_SCRIPT, 1, f"{prefix}:churn:endless"
            return [endless if chance.random() < 0.2 else ("function", "load", "replace", LIBRARY)]
        commands = [self._command(prefix) for _ in range(chance.choice((1, 1, 3)))]
        if self._has_large_keys and chance.random() < 0.03:
            return _overfull_transaction(f"{prefix}:churn", commands)
        if chance.random() < 0.2:
            return [("multi",), *commands, ("exec",)]
        return commands

    def _command(self, prefix: str) -> Command:
        chance = self._chance
        if chance.randrange(TABLE_WEIGHT + len(self._lines)) < TABLE_WEIGHT:
            prefixes = [prefix, chance.choice(self._prefixes) if chance.random() < 0.1 else prefix]
            return self._commands.draw(
                lambda _: f"{prefixes.pop(0) if prefixes else prefix}:churn:{chance.randrange(KEYS)}"
            )
        return _filled_in(chance.choice(self._lines), f"{prefix}:churn", chance)
