"""This module has the clients whose replies a real Redis judges.

Each client has keys of its own, and sends one pipeline at a time, each to any site and then to Redis. So its writes
are never concurrent, and every reply must equal Redis's: in an exact store as it is, and elsewhere if a token has gone
along. A request whose fate is unknown ends the *round*. The next round has new keys.

Most of a step's cost is that of its messages between sites. So most replies come from long pipelines.

Redis runs on real time. So the client itself deletes there the key whose short TTL has passed on virtual time.
"""

import asyncio
import contextlib
import math
import random
import socket
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

from chaos.sites.churn import JudgedChurn
from chaos.sites.commands import FAR_S, Commands
from chaos.sites.connection import Command, Connection, Error, NoReplyError, as_dict, encoded, parse
from chaos.sites.contents import READS
from chaos.sites.ledger import Ledger, WrongAnswer
from chaos.sites.plan import CHANGING, ORDINARY, PLACED, SINGLE, STRICT, VOTED
from chaos.sites.world import World
from harness.store_sites import redis_server

CLIENTS: Final = 3
ROUND_STEPS: Final = 16
HEALED_ROUNDS: Final = 3
"""So many rounds make up for those that a fault has excused."""
LONG_REQUESTS: Final = 40
"""The requests of a long transaction, and the mean of those of a long pipeline."""
LOOKED_KEYS: Final = 6
WATCH_TRIES: Final = 40
STEP_S: Final = 0.4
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
_OF_A_CLOSING_SITE: Final = "ERR this site is closing the connection"
"""So is this one, despite its code. It answers the rest of a pipeline where a Redis would just hang up."""
_BLOCKING: Final = frozenset(
    ("blpop", "brpop", "brpoplpush", "blmove", "blmpop", "bzpopmin", "bzpopmax", "bzmpop", "xread", "xreadgroup")
)


class Redis:
    """Two connections to a real Redis, one of which is for WATCH. No virtual time passes in a call."""

    def __init__(self, link: socket.socket, watching_link: socket.socket) -> None:
        self._link = link
        self._watching_link = watching_link

    def call(self, *commands: Command, watching: bool = False) -> Any:
        """Send commands, and return the reply to the last."""
        return self.call_each(commands, watching=watching)[-1]

    def call_each(self, commands: Sequence[Command], *, watching: bool = False) -> list[Any]:
        """Send commands, and return their replies."""
        link = self._watching_link if watching else self._link
        link.sendall("".join(map(encoded, commands)).encode("latin-1"))
        replies = []
        text = ""
        position = 0
        for _ in commands:
            while (parsed := parse(text, position)) is None:
                data = link.recv(2**20)
                assert data, "redis-server has ended"
                text += data.decode("latin-1")
            reply, position = parsed
            replies.append(reply)
        return replies


@contextlib.contextmanager
def real_redis() -> Iterator[Redis]:
    """Start a Redis, and connect to it."""
    with (
        redis_server() as port,
        socket.create_connection(("127.0.0.1", port)) as one,
        socket.create_connection(("127.0.0.1", port)) as other,
    ):
        yield Redis(one, other)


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


class FollowedStreams:
    """The streams that a connection has read with XREAD, for the one case in which it may get more than at Redis.

    If such a stream is replaced, the lower entries of the new one count as late. The IDs that judged clients add only
    rise, so only a renaming or a copy can bring lower ones.
    """

    def __init__(self) -> None:
        self._read: set[object] = set()
        self._replaced: set[object] = set()

    def without_late_entries(self, request: Command, reply: Any) -> Any:
        """Record a request, and return its reply without the late entries of a replaced stream."""
        name = request[0]
        if name in ("rename", "renamenx", "copy") and reply in ("OK", 1) and request[2] in self._read:
            self._replaced.add(request[2])
        if name != "xread":
            return reply
        key, after = request[-2:]  # judged clients read one stream at a time
        self._read.add(key)
        if key not in self._replaced or not isinstance(reply, list):
            return reply
        entries = [entry for entry in reply[0][1] if _entry_id(entry[0]) > _entry_id(str(after))]
        return [[reply[0][0], entries]] if entries else None


def _entry_id(text: str) -> list[int]:
    return [int(part) for part in text.split("-")]


class _RoundEndedError(Exception):
    """The client no longer knows what its keys hold."""


class JudgedClient:
    """One of the clients whose replies Redis judges. Only the first makes sites lag, so that lags do not add up."""

    def __init__(self, world: World, ledger: Ledger, redis: Redis, number: int) -> None:
        plan = ledger.plan
        self._world = world
        self._ledger = ledger
        self._redis = redis
        self._number = number
        self._chance = random.Random(f"judged {plan.seed} {number}")
        self._churn = JudgedChurn(plan, self._chance)
        self._connection = Connection(world, plan.sites[number % len(plan.sites)])
        self._rounds = 0
        self._prefix = ""
        self._is_healed = False
        self._rests_on_clocks = False
        """A key of this round has had a short TTL."""
        self._keys: dict[str, None] = {}
        """The keys that this round has named, with those of the last request at the end."""
        self._followed: defaultdict[Connection, FollowedStreams] = defaultdict(FollowedStreams)
        self._story: deque[tuple[str, Sequence[Command], Any]] = deque(maxlen=12)
        """The site, the requests and the last reply of the latest exchanges."""

    async def run(self, until: float) -> None:
        """Work under faults until the time `until`. Once a fault excuses wrong replies, only the first goes on."""
        while self._world.now() < until and (self._number == 0 or self._ledger.first_loss_at == math.inf):
            await self._round(STEP_S, until)

    async def run_when_healed(self) -> None:
        """Work for some more rounds, which no fault excuses."""
        self._is_healed = True
        for _ in range(1 if self._ledger.first_loss_at == math.inf else HEALED_ROUNDS):
            await self._round(0, math.inf)

    @property
    def _is_exact(self) -> bool:
        return self._prefix == VOTED and "exact" in self._ledger.plan.features

    @property
    def _may_wait_for_home(self) -> bool:
        """Whether a blocking pop may time out beside a full queue, because its home is away or its site stops."""
        return self._prefix in (SINGLE, VOTED) and not (self._is_exact or self._is_healed)

    @property
    def _stem(self) -> str:
        return f"{self._prefix}:judged:{self._number}:{self._rounds}"

    def _steps(self) -> list[Callable[[Commands], Awaitable[None]]]:
        lagging = [self._watch, self._watch_without_writes, self._pop_behind] * (self._number == 0)
        return [
            *[self._command, self._transaction, self._script] * 2,
            *[self._pipeline] * 6,
            *[self._large_writes] * 3 * self._churn.has_writes,
            *[self._select, *lagging] * self._is_exact,
            *[self._expire] * {"skewed clocks", "maxmemory"}.isdisjoint(self._ledger.plan.features),
        ]

    async def _round(self, pause_s: float, until: float) -> None:
        plan = self._ledger.plan
        chance = self._chance
        self._rounds += 1
        prefers_exact = "exact" in plan.features and (self._is_healed or chance.random() < 0.7)
        self._prefix = VOTED if prefers_exact else chance.choice(plan.prefixes.replace(STRICT, ""))
        self._rests_on_clocks = False
        self._keys = {}
        self._followed.clear()
        self._story.clear()
        families = chance.sample(_FAMILIES, chance.choice((1, 1, 2)))
        commands = Commands(chance, families, judged=True, small="maxmemory" in plan.features)
        steps = self._steps()
        try:
            for _ in range(ROUND_STEPS):
                await asyncio.sleep(chance.uniform(0, 2 * pause_s))
                if self._world.now() > until:
                    break
                await chance.choice(steps)(commands)
                if chance.random() < 0.5:
                    await self._look_elsewhere()
            for _ in range(WATCH_TRIES if self._is_healed and self._is_exact and self._number == 0 else 0):
                if not all(self._ledger.counts[name] for name in _WATCH_COUNTS):
                    await self._watch(commands)
            if "maxmemory" in plan.features and self._keys:  # no policy would evict them
                await self._judge(("del", *self._keys))
        except (NoReplyError, _RoundEndedError) as error:
            if self._is_healed:
                self._ledger.fail("round ends without a fault", f"{error!r} after {self._told_story()[-1:]}")
            self._connection.close()
            self._connection = Connection(self._world, chance.choice(plan.sites))
            await asyncio.sleep(pause_s)
        self._connection.close()

    def _key(self, family: str) -> str:
        """Draw a key. Now and then all families share one, so that types meet."""
        name = "any" if self._chance.random() < 0.1 else f"{family}{self._chance.randrange(2)}"
        return f"{self._stem}:{name}"

    def _some_key(self, commands: Commands) -> str:
        return self._key(self._chance.choice(commands.families))

    async def _look_elsewhere(self) -> None:
        """Go to another site at once, and read all of the keys that were named last."""
        token = None if self._is_exact else await self._ask(("causal", "token"))
        self._connection.close()
        self._connection = Connection(self._world, self._other_site())
        after_ms = AFTER_MS + (self._ledger.plan.fetching_ms if self._is_healed else 0)
        if token is not None and await self._ask(("causal", "after", token, after_ms)) != "OK":
            raise _RoundEndedError
        keys = list(self._keys)[-LOOKED_KEYS:]
        requests: list[Command] = []
        for key, kind in zip(keys, self._redis.call_each([("type", key) for key in keys]), strict=True):
            name, *arguments = READS.get(kind, ("exists",))
            requests += (name, key, *arguments), ("type", key), ("pexpiretime", key)
        if requests:
            await self._judge_pipeline(requests)
            self._ledger.counts["keys read at another site"] += len(keys)

    def _other_site(self) -> str:
        return self._chance.choice([each for each in self._ledger.plan.sites if each != self._connection.site])

    async def _ask(self, *commands: Command, connection: Connection | None = None) -> Any:
        """Return the store's reply to the last of some commands. Raises `_RoundEndedError` if one was not served."""
        return (await self._ask_all(*commands, connection=connection))[-1]

    async def _ask_all(self, *commands: Command, connection: Connection | None = None) -> list[Any]:
        connection = connection or self._connection
        stem = self._stem
        for key in (word for each in commands for word in each[:6] if str(word).startswith(stem)):
            self._keys[str(key)] = self._keys.pop(str(key), None)
        replies = await connection.pipeline(*commands)
        self._story.append((connection.site, commands, replies[-1]))
        last = replies[-1] if isinstance(replies[-1], list) else []
        errors = [each for each in (*replies, *last) if isinstance(each, Error)]
        if any(each.startswith(_OF_A_CLOSING_SITE) or not each.startswith(_OF_DATA) for each in errors):
            raise _RoundEndedError
        return replies

    def _told_story(self) -> list[str]:
        return [f"{site}: {commands!r:.300} gives {reply!r:.200}" for site, commands, reply in self._story]

    def _compare(self, request: Command, ours: Any, theirs: Any) -> None:
        ledger = self._ledger
        ledger.answers_at.append((ledger.now(), self._is_healed))
        ours = self._followed[self._connection].without_late_entries(request, ours)
        if in_substance(request, ours) != in_substance(request, theirs):
            if ours is None and request[0] in _BLOCKING and self._may_wait_for_home:
                raise _RoundEndedError
            story = f"{request!r:.200} gives {ours!r:.200}, and {theirs!r:.200} at Redis"
            ledger.say(f"{self._connection.site}: {story}")
            story += f", after {'; '.join(self._told_story())}"
            ledger.wrong_answers.append(WrongAnswer(ledger.now(), self._is_healed, self._rests_on_clocks, story))
            raise _RoundEndedError

    async def _judge(self, request: Command) -> Any:
        return (await self._judge_pipeline([request]))[0]

    async def _judge_pipeline(self, requests: list[Command]) -> list[Any]:
        replies = await self._ask_all(*requests)
        # Within a transaction, Redis gives at once what a blocking command would give after its time-out.
        expected = self._redis.call(("multi",), *requests, ("exec",))
        for request, ours, theirs in zip(requests, replies, expected, strict=True):
            self._compare(request, ours, theirs)
        return replies

    async def _judge_transaction(self, requests: list[Command]) -> None:
        replies = await self._ask(("multi",), *requests, ("exec",))
        expected = self._redis.call(("multi",), *requests, ("exec",))
        if not isinstance(replies, list):
            self._compare(("exec",), replies, expected)
        for request, ours, theirs in zip(requests, replies, expected, strict=True):
            self._compare(request, ours, theirs)

    # ------------------------------------------------------------------ steps

    async def _command(self, commands: Commands) -> None:
        await self._judge(commands.draw(self._key))

    async def _transaction(self, commands: Commands) -> None:
        count = self._chance.choice((1, 2, 3, LONG_REQUESTS))
        await self._judge_transaction([commands.draw(self._key) for _ in range(count)])

    async def _pipeline(self, commands: Commands) -> None:
        """Send requests at once. Some are for a new ordinary key or for no key, and so stay at the client's site."""
        chance = self._chance
        own_key = f"{ORDINARY}{self._stem[1:]}:own{chance.getrandbits(32)}"
        local = ("incr", own_key), ("get", own_key), ("ping",)
        local_share = chance.choice((0, 0.05, 0.3))
        requests = [
            chance.choice(local) if chance.random() < local_share else commands.draw(self._key)
            for _ in range(chance.randint(2, 6) if local_share > 0.1 else chance.randint(2, 2 * LONG_REQUESTS))
        ]
        await self._judge_pipeline([*requests, *[("del", own_key)] * (local_share > 0)])

    async def _large_writes(self, commands: Commands) -> None:
        requests = self._churn.draw(self._stem, commands.draw(self._key))
        if requests[0] == ("multi",):
            await self._judge_transaction(requests[1:-1])
        else:
            await self._judge_pipeline(requests)
        self._ledger.counts["large writes judged"] += 1
        await self._look_elsewhere()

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
        self._compare(("exec",), ours, self._redis.call_each(requests))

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
        site = self._other_site()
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
            self._redis.call(("unwatch",), ("watch", key), watching=True)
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
            self._compare(("exec",), ours, self._redis.call(*watched, watching=True))
        if renamed is not None and ours == [count]:
            self._compare(("exec",), renamed, self._redis.call(*renaming))
