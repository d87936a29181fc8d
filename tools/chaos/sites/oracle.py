"""This module has the client whose replies a real Redis judges.

The client has keys of its own, and sends one request at a time, each to any site and then to Redis. So its writes are
never concurrent, and every reply must equal Redis's: in an exact store as it is, and elsewhere if a token has gone
along. A request whose fate is unknown ends the *round*. The next round has new keys, and an empty Redis.

Redis runs on real time. So the client itself deletes there the key whose short TTL has passed on virtual time.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from typing import TYPE_CHECKING, Any, Final

from chaos.sites.commands import FAR_S, Commands
from chaos.sites.connection import Connection, Error, NoReplyError, as_dict, encoded, parse
from chaos.sites.contents import READS
from chaos.sites.ledger import WrongAnswer
from chaos.sites.plan import CHANGING, ORDINARY, PLACED, STRICT, VOTED
from harness.store_sites import redis_server

if TYPE_CHECKING:
    from collections.abc import Iterator

    from chaos.sites.connection import Command
    from chaos.sites.ledger import Ledger
    from chaos.sites.world import World

ROUND_STEPS: Final = 40
STEP_S: Final = 0.08
"""The mean pause between two steps."""
TTL_MS: Final = 150
LAG_S: Final = 0.15
"""By so much the client makes a site lag, where only a barrier or the leader can give the right reply."""
AFTER_MS: Final = 500
"""For so long a site may take to have the writes of a token."""
_WATCH_COUNTS: Final = "watched transactions", "watches of a changed key"
"""The last round of an exact store goes on until both were judged."""
_RUN_ARGUMENTS: Final = "return redis.pcall(unpack(ARGV))"
_FAMILIES: Final = "string", "hash", "set", "list", "zset", "stream"
_UNORDERED: Final = frozenset(("smembers", "sinter", "sunion", "sdiff", "hkeys", "hvals"))
_OF_DATA: Final = "ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP"
"""The errors that a Redis gives too. Any other is about the state of the sites."""
_BLOCKING: Final = frozenset(
    ("blpop", "brpop", "brpoplpush", "blmove", "blmpop", "bzpopmin", "bzpopmax", "bzmpop", "xread", "xreadgroup")
)


class Redis:
    """A connection to a real Redis. No virtual time passes in a call."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link

    def call(self, *commands: Command) -> Any:
        """Send commands, and return the reply to the last."""
        self._link.sendall("".join(map(encoded, commands)).encode("latin-1"))
        text = ""
        position = 0
        for _ in commands:
            while (parsed := parse(text, position)) is None:
                data = self._link.recv(2**20)
                assert data, "redis-server has ended"
                text += data.decode("latin-1")
            reply, position = parsed
        return reply


@contextlib.contextmanager
def real_redis() -> Iterator[tuple[Redis, Redis]]:
    """Start a Redis, and give two connections to it."""
    with (
        redis_server() as port,
        socket.create_connection(("127.0.0.1", port)) as one,
        socket.create_connection(("127.0.0.1", port)) as other,
    ):
        yield Redis(one), Redis(other)


def in_substance(request: Command, reply: Any) -> Any:
    """Return a reply without what may differ between two right servers."""
    name = request[0]
    if isinstance(reply, Error):
        return Error(reply.split()[0])
    if name in _UNORDERED:
        return sorted(reply)
    if name == "hgetall":
        return as_dict(reply)
    is_relative = name in ("ttl", "pttl") or (name == "expiretime" and reply < FAR_S)
    if is_relative or (name == "pexpiretime" and reply < 1000 * FAR_S):
        return min(reply, 1)
    return reply


class _RoundEndedError(Exception):
    """The client no longer knows what its keys hold."""


class JudgedClient:
    """The one client of a run whose replies Redis judges."""

    def __init__(self, world: World, ledger: Ledger, redis: tuple[Redis, Redis]) -> None:
        plan = ledger.plan
        self._world = world
        self._ledger = ledger
        self._redis, self._watching_redis = redis
        self._chance = random.Random(f"judged {plan.seed}")
        self._connection = Connection(world, plan.sites[0])
        self._rounds = 0
        self._prefix = ""
        self._is_healed = False
        self._rests_on_clocks = False
        """A key of this round has had a short TTL."""
        self._story: list[str] = []

    async def run(self, until: float) -> None:
        """Work under faults until the time `until`."""
        while self._world.now() < until:
            await self._round(STEP_S, until)

    async def run_when_healed(self) -> None:
        """Work for one more round, which no fault excuses."""
        self._is_healed = True
        await self._round(0, float("inf"))

    @property
    def _is_exact(self) -> bool:
        return self._prefix == VOTED and "exact" in self._ledger.plan.features

    async def _round(self, pause_s: float, until: float) -> None:
        plan = self._ledger.plan
        chance = self._chance
        self._rounds += 1
        prefers_exact = "exact" in plan.features and (self._is_healed or chance.random() < 0.7)
        self._prefix = VOTED if prefers_exact else chance.choice(plan.prefixes.replace(STRICT, ""))
        self._rests_on_clocks = False
        self._story = []
        self._redis.call(("flushall",))
        families = chance.sample(_FAMILIES, chance.choice((1, 1, 2)))
        commands = Commands(chance, families, judged=True, small="maxmemory" in plan.features)
        steps = (
            [self._command] * 12
            + [self._transaction, self._look, self._pipeline, self._script] * 3
            + [self._watch, self._watch_without_writes, self._pop_behind, self._select] * self._is_exact
        )
        if not {"skewed clocks", "maxmemory"} & set(plan.features):
            steps.append(self._expire)
        try:
            for _ in range(ROUND_STEPS):
                await asyncio.sleep(chance.uniform(0, 2 * pause_s))
                if self._world.now() > until:
                    break
                if chance.random() < 0.5:
                    await self._change_site()
                await chance.choice(steps)(commands)
            for _ in range(ROUND_STEPS if self._is_healed and self._is_exact else 0):
                if not all(self._ledger.counts[name] for name in _WATCH_COUNTS):
                    await self._watch(commands)
        except (NoReplyError, _RoundEndedError) as error:
            if self._is_healed:
                self._ledger.fail("round ends without a fault", f"{error!r} after {self._story[-1:]}")
            self._connection.close()
            self._connection = Connection(self._world, chance.choice(plan.sites))
            await asyncio.sleep(pause_s)
        self._connection.close()

    def _key(self, family: str) -> str:
        """Draw a key. Now and then all families share one, so that types meet."""
        name = "any" if self._chance.random() < 0.1 else f"{family}{self._chance.randrange(2)}"
        return f"{self._prefix}:judged:{self._rounds}:{name}"

    def _some_key(self, commands: Commands) -> str:
        return self._key(self._chance.choice(commands.families))

    async def _change_site(self) -> None:
        token = None if self._is_exact else await self._ask(("causal", "token"))
        self._connection.close()
        self._connection = Connection(self._world, self._chance.choice(self._ledger.plan.sites))
        if token is not None and await self._ask(("causal", "after", token, AFTER_MS)) != "OK":
            raise _RoundEndedError

    async def _ask(self, *commands: Command, connection: Connection | None = None) -> Any:
        """Return the store's reply to the last of some commands. Raises `_RoundEndedError` if one was not served."""
        return (await self._ask_all(*commands, connection=connection))[-1]

    async def _ask_all(self, *commands: Command, connection: Connection | None = None) -> list[Any]:
        connection = connection or self._connection
        replies = await connection.pipeline(*commands)
        self._story.append(f"{connection.site}: {commands!r:.200} gives {replies[-1]!r:.200}")
        last = replies[-1] if isinstance(replies[-1], list) else []
        if any(isinstance(each, Error) and not each.startswith(_OF_DATA) for each in (*replies, *last)):
            raise _RoundEndedError
        return replies

    def _compare(self, request: Command, ours: Any, theirs: Any) -> None:
        ledger = self._ledger
        ledger.answers_at.append((ledger.now(), self._is_healed))
        if in_substance(request, ours) != in_substance(request, theirs):
            story = f"Redis answers {request!r:.200} with {theirs!r:.200}, after {'; '.join(self._story[-12:])}"
            ledger.wrong_answers.append(WrongAnswer(ledger.now(), self._is_healed, self._rests_on_clocks, story))
            ledger.say(f"{self._connection.site} answers {request!r:.100} with {ours!r:.100}, unlike Redis")
            raise _RoundEndedError

    async def _judge(self, request: Command) -> Any:
        ours = await self._ask(request)
        self._repeat_at_redis(request, ours)
        return ours

    def _repeat_at_redis(self, request: Command, ours: Any) -> None:
        if request[0] in _BLOCKING:  # within a transaction, Redis gives at once what it would give after its time-out
            (theirs,) = self._redis.call(("multi",), request, ("exec",))
        else:
            theirs = self._redis.call(request)
        self._compare(request, ours, theirs)

    # ------------------------------------------------------------------ steps

    async def _command(self, commands: Commands) -> None:
        await self._judge(commands.draw(self._key))

    async def _transaction(self, commands: Commands) -> None:
        requests = [commands.draw(self._key) for _ in range(self._chance.randint(1, 3))]
        ours = await self._ask(("multi",), *requests, ("exec",))
        theirs = self._redis.call(("multi",), *requests, ("exec",))
        if not isinstance(ours, list):
            self._compare(("exec",), ours, theirs)
        for request, our_reply, their_reply in zip(requests, ours, theirs, strict=True):
            self._compare(request, our_reply, their_reply)

    async def _pipeline(self, commands: Commands) -> None:
        """Send requests at once. Some are for a new ordinary key or for no key, and so stay at the client's site."""
        own_key = f"{ORDINARY}:judged:{self._rounds}:step{len(self._story)}"
        local = ("incr", own_key), ("get", own_key), ("ping",)
        requests = [
            commands.draw(self._key) if self._chance.random() < 0.7 else self._chance.choice(local)
            for _ in range(self._chance.randint(2, 6))
        ]
        for request, ours in zip(requests, await self._ask_all(*requests), strict=True):
            self._repeat_at_redis(request, ours)

    async def _script(self, commands: Commands) -> None:
        """Have a script run a request. Unless its keys may have a place, the script need not name any."""
        request = commands.draw(self._key)
        if request[0] in _BLOCKING:
            return
        names_a_key = self._prefix in (PLACED, CHANGING) or self._chance.random() < 0.5
        named = [self._some_key(commands)] * names_a_key
        call = "eval", _RUN_ARGUMENTS, len(named), *named, *request
        self._compare(request, await self._ask(call), self._redis.call(call))

    async def _select(self, _commands: Commands) -> None:
        """Change the database within a transaction that runs at the leader. The connection must stay there."""
        key = self._key("selected")
        requests = ("multi",), ("select", 1), ("incr", key), ("exec",), ("get", key), ("select", 0), ("get", key)
        ours = await self._ask_all(*requests)
        self._compare(("exec",), ours, [self._redis.call(request) for request in requests])

    async def _look(self, commands: Commands) -> None:
        """Read all of a key."""
        key = self._some_key(commands)
        if read := READS.get(await self._judge(("type", key))):
            await self._judge((read[0], key, *read[1:]))

    async def _expire(self, commands: Commands) -> None:
        """Let a key expire. It must then be gone for all later steps."""
        key = self._some_key(commands)
        self._rests_on_clocks = True
        ours = await self._ask(("pexpire", key, TTL_MS))
        self._compare(("pexpire", key), ours, self._redis.call(("del", key)))
        await asyncio.sleep(1.1 * TTL_MS / 1000)

    @contextlib.contextmanager
    def _lagging_site(self) -> Iterator[Connection]:
        """Give a connection to another site, which hears all sites late meanwhile."""
        sites = self._ledger.plan.sites
        site = self._chance.choice([each for each in sites if each != self._connection.site])
        with contextlib.ExitStack() as undo:
            for sender in sites:
                if sender != site:
                    self._world.add_latency(sender, site, LAG_S)
                    undo.callback(self._world.add_latency, sender, site, -LAG_S)
            yield undo.enter_context(contextlib.closing(Connection(self._world, site)))

    async def _pop_behind(self, _commands: Commands) -> None:
        """Push a job, and ask a site for it that has not heard of it yet."""
        key = self._key("jobs")
        unnamed_read = "eval", _RUN_ARGUMENTS, 1, f"{ORDINARY}:judged", "lindex", key, -1
        request = self._chance.choice((("blpop", key, 0.01), ("lindex", key, -1), unnamed_read))
        with self._lagging_site() as behind:
            await self._judge(("rpush", key, self._chance.randrange(1000)))
            ours = await self._ask(request, connection=behind)
        self._compare(request, ours, self._redis.call(("multi",), request, ("exec",))[0])

    async def _watch_without_writes(self, _commands: Commands) -> None:
        """Watch a key at a site that lags, and change it elsewhere. EXEC must fail, although no leader gets it."""
        key = self._key("watched")
        with self._lagging_site() as watcher:
            await self._ask(("watch", key), connection=watcher)
            await self._judge(("set", key, self._chance.randrange(1000)))
            ours = await self._ask(("multi",), ("ping",), ("exec",), connection=watcher)
        self._compare(("exec",), ours, None)

    async def _watch(self, commands: Commands) -> None:
        """Watch a key at one site. Before EXEC has arrived, another site may rename the key there and back.

        A counter of the renamings shows which transaction came first. EXEC may fail without a cause.
        """
        key = self._some_key(commands)
        counter = f"{key}:renamed"
        watched = ("multi",), ("incrby", counter, 0), ("exec",)
        renaming = (
            ("multi",),
            ("rename", key, f"{key}:away"),
            ("rename", f"{key}:away", key),
            ("incr", counter),
            ("exec",),
        )
        await self._judge(("setnx", key, 1))
        count = await self._judge(("incrby", counter, 0))
        with self._lagging_site() as watcher:
            await self._ask(("watch", key), connection=watcher)
            self._watching_redis.call(("unwatch",), ("watch", key))
            # A renaming that comes first is one of which the watcher's site has not heard, so only the leader can tell.
            renamed = await self._ask(*renaming) if self._chance.random() < 0.4 else None
            watcher.write(*watched)
            await asyncio.sleep(self._chance.uniform(0, LAG_S) ** 2)
            if renamed is None and self._chance.random() < 0.5:
                renamed = await self._ask(*renaming)
            ours = (await watcher.read(len(watched)))[-1]
        if isinstance(ours, Error) or any(isinstance(each, Error) for each in ours or ()):
            raise _RoundEndedError
        self._ledger.counts["watches of a changed key"] += renamed is not None
        if renamed is not None and ours != [count]:
            self._compare(("exec",), renamed, self._redis.call(*renaming))
        if ours is not None:
            self._ledger.counts["watched transactions"] += 1
            self._compare(("exec",), ours, self._watching_redis.call(*watched))
        if renamed is not None and ours == [count]:
            self._compare(("exec",), renamed, self._redis.call(*renaming))
