"""The clients. Each is one session at a time, which must find all that it has written, read, or seen the effects of."""

import asyncio
import contextlib
import random
import re
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final

from chaos.sites import keys, plan
from chaos.sites.churn import Churn
from chaos.sites.connection import Command, Connection, Error, NoReplyError
from chaos.sites.ledger import LAST_ROUND, ROUND_S, Delivery, Ledger, Write
from chaos.sites.plan import CHANGING, FAULT_SECONDS, ORDINARY, PLACED, SINGLE, STRICT, VOTED
from chaos.sites.world import World
from harness.linearizability import Call

NOT_RUN: Final = re.compile(
    r"nothing was written|^(CROSSHOME|CROSSPLACE|ELSEWHERE|BACKLOG|EXECABORT|OOM|LOADING this site|MISCONF writes wait)"
)
"""The errors by which the manual promises that a command has had no effect."""
CAUSES: Final = 3
"""So many of a session's latest writes are noted as the causes of its next."""
LAST_CALLS: Final = 6
LOCK_MS: Final = 4000
EXPIRY_MS: Final = 300
PAUSE_S: Final = 0.3
"""After a request that was not served."""

_HOME_CALLS: Final = ("acquire", "lock"), ("push", "queue"), ("pop", "queue"), ("incr", "counter")
_EXACT_READS: Final = ("get", "counter"), ("get", "counter")
_LIMITER: Final = "if redis.call('incr', KEYS[1]) == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end"


class Client:
    """One client. `run` takes its planned steps, until the time is over."""

    def __init__(self, world: World, ledger: Ledger, planned: plan.Client, number: int) -> None:
        self._world = world
        self._ledger = ledger
        self._planned = planned
        self._number = number
        self._chance = random.Random(planned.seed)
        self._connection = Connection(world, planned.site)
        self._churn = Churn(ledger.plan, self._chance)
        self._kinds = keys.kinds(ledger.plan)
        self._serial = 0
        self._lock: Call | None = None
        self._known: defaultdict[str, dict[Write, None]] = defaultdict(dict)
        """By key, the writes that this session must find."""
        self._latest: deque[Write] = deque(maxlen=CAUSES)
        self._written: list[Write] = []
        """The acknowledged writes of the present connection. WAIT answers for all of them."""
        self._reported: set[Write] = set()
        """The writes for which a WAIT has answered."""

    async def run(self, until: float) -> None:
        """Work until the time `until`."""
        steps = self._steps()
        for _ in range(self._planned.steps):
            await asyncio.sleep(self._chance.expovariate(self._planned.steps / FAULT_SECONDS * 1.1))
            if self._world.now() > until:
                break
            try:
                await self._open_session()
                await self._chance.choice(steps)(self._prefix())
            except NoReplyError:
                await asyncio.sleep(PAUSE_S)
        self._connection.close()

    def _steps(self) -> list[Callable[[str], Awaitable[None]]]:
        features = self._ledger.plan.features
        weights = {
            self._write: 24,
            self._read: 18,
            self._collide: 15,
            self._change_site: 1,
            self._use_home: 60 if self._planned.prefixes == VOTED else 8 * ("homes" in features),
            self._consume: 4 * ("streams" in features),
            self._expire: 2 * ("expiry" in features),
            self._move_large_key: 1 * ("large keys" in features),
        }
        return [step for step, weight in weights.items() for _ in range(weight)]

    def _prefix(self) -> str:
        """Draw the prefix of the next step's keys. A client sends no key of a strict place to a site outside it."""
        prefix = self._chance.choice(self._planned.prefixes)
        is_foreign = prefix == STRICT and self._connection.site not in self._ledger.plan.places.get(STRICT, ())
        return ORDINARY if is_foreign or prefix not in self._ledger.plan.prefixes else prefix

    async def use_homes_briefly(self) -> None:
        """Make a few calls on the locks, queues and counters of the last round, when all is healed."""
        with contextlib.suppress(NoReplyError), contextlib.closing(self._connection):
            self._lock = None
            for _ in range(LAST_CALLS):
                await self._use_home(self._chance.choice((VOTED, VOTED, SINGLE)), LAST_ROUND)

    async def consume_briefly(self) -> None:
        """Add an entry to a stream of each kind of key and consume some, when all is healed."""
        with contextlib.suppress(NoReplyError), contextlib.closing(self._connection):
            for prefix in self._ledger.plan.prefixes.replace(STRICT, ""):
                await self._open_session()
                await self._write(prefix, "stream")
                await self._consume(prefix)

    async def _open_session(self) -> None:
        if not self._connection.is_open:
            self._known.clear()
            self._latest.clear()
            self._written.clear()
            await self._connection.open()

    async def _send(self, *commands: Command) -> list[Any]:
        self._ledger.counts["requests"] += len(commands)
        replies = await self._connection.pipeline(*commands)
        for reply in replies:
            if isinstance(reply, Error) and "internal error" in reply:
                self._ledger.fail("defect", f"{self._connection.site} answers {commands[0][:3]} with {reply}")
        return replies

    def _learn(self, writes: Iterable[Write]) -> None:
        """Add writes to the session's past, with all their causes."""
        unknown = list(writes)
        while unknown:
            write = unknown.pop()
            if write not in self._known[write.key]:
                self._known[write.key][write] = None
                unknown += write.causes

    # ------------------------------------------------------------------ steps

    def _next_marker(self, prefix: str) -> str:
        return f"<{prefix}_write{self._number}.{self._serial + 1}>"

    async def _write(self, prefix: str, kind: str = "") -> None:
        ledger = self._ledger
        site = self._connection.site
        kind = kind or self._chance.choice(self._kinds)
        marker = self._next_marker(prefix)
        self._serial += 1
        key = f"{prefix}:{kind}:{marker}" if kind in keys.OWN_KEY else f"{prefix}:{kind}"
        write = ledger.writes[marker] = Write(marker, key, site, ledger.now(), tuple(self._latest))
        reply = (await self._send(*keys.writing(key, marker)))[-1]
        write.ended = ledger.now()
        if not keys.is_success(reply):
            if isinstance(reply, Error) and NOT_RUN.search(reply) and kind != "persisted":
                write.outcome = "refused"
            elif isinstance(reply, Error) and "this write is not safe" in reply:
                ledger.note_unsafe(write)
            return
        write.outcome = "acknowledged"
        ledger.counts["acknowledged writes"] += 1
        # A write that another site has run may not be on this site's disk yet.
        is_synced = ledger.plan.durability == "every-message" and prefix == ORDINARY
        ledger.note_sighting([write], site, asked_at=write.began, is_synced=is_synced)
        if prefix == VOTED:
            write.copies = 2
        if kind != "persisted":  # a site whose clock is ahead hides the key until PERSIST has arrived
            self._learn([write])
            self._latest.append(write)
        self._written.append(write)
        if prefix in (ORDINARY, PLACED) and self._chance.random() < 0.15:
            (others,) = await self._send(("wait", 1, 200))
            if isinstance(others, int):
                for each in self._written:
                    each.copies = max(each.copies, min(1 + others, self._most_copies(each)))
                self._reported.update(self._written)

    def _most_copies(self, write: Write) -> int:
        """placement.md: WAIT forgets a write to a place that it has reported, if all holders have that."""
        plan = self._ledger.plan
        prefix = write.key.partition(":")[0]
        if prefix not in (PLACED, STRICT, CHANGING) or write not in self._reported:
            return len(plan.sites)
        # A place that has changed may have had a single holder.
        return 1 if self._ledger.has_changed_tables else len(plan.places.get(prefix, plan.sites))

    async def _move_large_key(self, prefix: str) -> None:
        await self._write(prefix, self._chance.choice(("renamed", "copied")))

    async def _read(self, prefix: str) -> None:
        ledger = self._ledger
        site = self._connection.site
        kind = self._chance.choice([each for each in self._kinds if each not in keys.OWN_KEY])
        key = f"{prefix}:{kind}"
        asked_at = ledger.now()
        if kind in keys.COUNTED:
            both = (await self._send(("multi",), keys.reading(key), ("get", f"{key}.count"), ("exec",)))[-1]
            if not keys.is_success(both):
                return
            reply, count = both
            if len(reply) != int(count or 0):
                ledger.fail("torn transaction", f"{site} has {len(reply)} elements in {key}, and counts {count}")
        else:
            (reply,) = await self._send(keys.reading(key))
            if isinstance(reply, Error):
                return
        found = dict.fromkeys(ledger.writes[marker] for marker in keys.markers(key, reply))
        news = [write for write in found if write not in self._known[key]]
        self._learn(news)
        ledger.counts["judged reads"] += 1
        for write in [write for write in self._known[key] if write not in found]:
            ledger.stale_reads.append((write, f"at {ledger.now():.2f} s, a session at {site} misses {write}"))
            del self._known[key][write]
        self._latest.extend(sorted(news, key=lambda write: write.began)[-1:])
        ledger.note_sighting(found, site, asked_at=asked_at)

    async def _change_site(self, _prefix: str) -> None:
        """Take the session to another site with a token."""
        (token,) = await self._send(("causal", "token"))
        self._connection.close()
        self._written.clear()
        if isinstance(token, Error):
            return
        self._connection = Connection(self._world, self._chance.choice(self._ledger.plan.sites))
        (reply,) = await self._send(("causal", "after", token, 500))
        # A restored site uses its numbers again, so a token may stand for other writes.
        if reply != "OK" or any(each.cause == "restore" for each in self._ledger.rollbacks):
            self._connection.close()

    async def _collide(self, prefix: str) -> None:
        await self._send(*self._churn.draw(prefix), ("unwatch",))

    async def _consume(self, prefix: str) -> None:
        key = f"{prefix}:stream"
        block = ("block", 200) * (self._chance.random() < 0.3)
        consumer = f"client{self._number}"
        (reply,) = await self._send(
            ("xreadgroup", "group", keys.GROUP, consumer, "count", 4, *block, "streams", key, ">")
        )
        if not isinstance(reply, list):
            return
        identifiers = [identifier for identifier, _ in reply[0][1]]
        delivery = Delivery(identifiers, self._ledger.now())
        self._ledger.deliveries[key].append(delivery)
        if self._chance.random() < 0.8:
            delivery.is_acknowledged = await self._send(("xack", key, keys.GROUP, *identifiers)) == [len(identifiers)]
        if self._connection.is_open:
            delivery.witness = self._next_marker(prefix)
            await self._write(prefix, "stream")

    async def _expire(self, prefix: str) -> None:
        """Hit a rate limiter, or see that a key is gone after its deadline."""
        if prefix != ORDINARY or self._chance.random() < 0.6:
            window_ms = self._chance.choice((100, 1000))
            await self._send(("eval", _LIMITER, 1, f"{prefix}:limiter:{self._chance.randrange(2)}", window_ms))
            return
        self._serial += 1
        key = f"{prefix}:expiring:{self._number}.{self._serial}"
        jumps = len(self._ledger.clock_jumps)
        if await self._send(("set", key, 1, "px", EXPIRY_MS)) == ["OK"]:
            await asyncio.sleep(1.1 * EXPIRY_MS / 1000)
            if await self._send(("get", key)) == ["1"] and len(self._ledger.clock_jumps) == jumps:
                self._ledger.fail("expiry", f"{self._connection.site} shows {key} after its deadline")

    async def _use_home(self, prefix: str, round_name: str = "") -> None:
        """Use a lock, a queue or a counter."""
        ledger = self._ledger
        if prefix not in (VOTED, SINGLE):
            return
        self._serial += 1
        if self._lock is not None and self._chance.random() < 0.15:
            call = Call("release", self._lock.key, self._lock.value, ledger.now())
            self._lock = None
        else:
            reads_exactly = prefix == VOTED and "exact" in ledger.plan.features
            kind, name = self._chance.choice(_HOME_CALLS + _EXACT_READS * reads_exactly)
            key = f"{prefix}:{name}:{round_name or int(ledger.now() / ROUND_S)}"
            call = Call(
                kind, key, self._number * 100_000 + self._serial, ledger.now(), LOCK_MS * ledger.plan.locks_expire
            )
        ledger.calls.append(call)
        (reply,) = await self._send(call.command())
        if not isinstance(reply, Error):
            call.end(ledger.now(), reply)
            if call.kind == "acquire" and call.reply:
                self._lock = call
        elif NOT_RUN.search(reply):
            ledger.calls.remove(call)
