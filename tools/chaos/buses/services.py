"""The callers and responders of a plan with `has_services`, and their oracle. It judges by docs/guide/services.md.

| Failure | Meaning |
|---|---|
| `read twice` | Two loops have read one request. |
| `false call error` | A request was read, although its caller got `CallError`. |
| `wrong answer` | The caller got another reply or error than the responder gave. |
| `request first` | A request came before a message that its caller had seen, and before any gap. |
| `reply first` | The same for a reply, and a message that its responder had seen. |
| `request fails` | The network was healthy, nobody was killed, and a responder ran throughout. |
| `slow call error` | In such a plan, `CallError` took until the timeout. |
| `no service` | A minute after all faults, a running responder cannot be reached. |
"""

from __future__ import annotations

import asyncio
import math
import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import causalcast
from chaos.buses.readers import Reader
from chaos.buses.record import READ_TOPICS, Life, Record

if TYPE_CHECKING:
    from chaos.buses.members import World
    from chaos.buses.programs import Process

SERVICE: Final = "work@100%"
TIMEOUT_S: Final = 8.0
SETTLED_S: Final = 10.0
"""After so long on a healthy network, a caller and a responder must know each other."""
LARGE_BURST: Final = 50
"""So many messages at once, in a burst or after a partition, could overflow the short queue of a pausing responder."""
GRACEFUL: Final = {"rolling", "blue-green", "jobs", "burst", "quiet", "stuck", "wrong-clock", "offset-clock"}
"""The faults that excuse no failed request."""


@dataclass
class _Request:
    caller: Life
    began: float
    past: int
    read_by: Life | None = None
    answer: bytes = b""
    answer_past: int = 0
    is_refused: bool = False


@dataclass
class _Offer:
    life: Life
    since: float
    until: float = math.inf


class Requests:
    """The requests of a run."""

    def __init__(self, record: Record) -> None:
        self.offers: list[_Offer] = []
        self._record = record
        self._requests: list[_Request] = []
        self._is_graceful = all(fault.kind in GRACEFUL for fault in record.plan.faults) and not record.plan.behind_nat

    def begin(self, life: Life) -> int:
        """Record a new request, and return its number."""
        self._record.counts["requests"] += 1
        self._requests.append(_Request(life, self._record.now(), life.seen.get("", 0)))
        return len(self._requests) - 1

    def read(self, number: int, life: Life, reader: Reader | None) -> None:
        """Judge a request that `life` has read. `reader` is the same loop, if topics share one order."""
        record = self._record
        request = self._requests[number]
        if request.read_by is not None:
            record.fail("read twice", f"{life.label} has read {self._name(number)} after {request.read_by.label}")
        request.read_by = life
        self._judge_refusal(number)
        if reader is not None:
            if causes := request.past & self._owed(reader):
                record.fail("request first", f"{reader} got {self._name(number)} before {record.describe(causes)}")
            reader.known |= request.past
            life.seen[""] = life.seen.get("", 0) | request.past

    def answer(self, number: int, life: Life, answer: bytes) -> None:
        """Record the reply or the reason that `life` is about to give."""
        self._requests[number].answer = answer
        self._requests[number].answer_past = life.seen.get("", 0)

    def answered(self, number: int, answer: bytes) -> None:
        """Judge the reply or the reason that a caller has got."""
        request = self._requests[number]
        self._record.counts["answers"] += 1
        if answer != request.answer:
            self._record.fail("wrong answer", f"{self._name(number)} got {answer!r} in place of {request.answer!r}")
        request.caller.seen[""] = request.caller.seen.get("", 0) | request.answer_past

    def judge_order_of_answer(self, number: int, reader: Reader) -> None:
        """Judge a reader of the caller, once it has taken all that was queued before the answer."""
        if causes := self._requests[number].answer_past & self._owed(reader):
            what = f"the answer to {self._name(number)} before {self._record.describe(causes)}"
            self._record.fail("reply first", f"{reader} got {what}")

    def failed(self, number: int, error: Exception) -> None:
        """Judge a `CallError` or a `TimeoutError`."""
        record = self._record
        request = self._requests[number]
        request.is_refused = isinstance(error, causalcast.CallError)
        record.counts["call errors" if request.is_refused else "timeouts"] += 1
        self._judge_refusal(number)
        if not self._is_graceful or request.caller.entered_at > request.began - SETTLED_S:
            return
        if not request.is_refused or self.has_responder(request.began - SETTLED_S):
            record.fail("request fails", f"{self._name(number)} has raised {error!r}")
        elif record.now() - request.began > TIMEOUT_S / 2:
            record.fail("slow call error", f"{self._name(number)} has raised {error!r}")

    def has_responder(self, since: float) -> bool:
        """Return whether one responder has run from a time until now."""
        return any(each.since <= since and each.until == math.inf and not each.life.end for each in self.offers)

    def has_backlog(self, reader: Reader | None) -> bool:
        """Return whether `reader` has yet to get `LARGE_BURST` messages that have been published."""
        return reader is not None and self._owed(reader).bit_count() >= LARGE_BURST

    def _owed(self, reader: Reader) -> int:
        return self._record.in_topics(reader.topics) & ~reader.earlier & ~reader.got & ~reader.announced

    def _judge_refusal(self, number: int) -> None:
        request = self._requests[number]
        if request.is_refused and request.read_by is not None:
            self._record.fail("false call error", f"{request.read_by.label} has read {self._name(number)}")

    def _name(self, number: int) -> str:
        request = self._requests[number]
        return f"the request that {request.caller.label} made at {request.began:.3f} s"


class ServiceProgram:
    """The part of a process's program that makes requests, and perhaps answers them."""

    def __init__(self, world: World, process: Process) -> None:
        self._world = world
        self._process = process
        self._requests = world.requests
        self._chance = random.Random(f"services {world.plan.seed} {process.life.label}")
        self._service: causalcast.Service | None = None
        self._is_finishing = False
        self._may_pause = all(fault.count < LARGE_BURST for fault in world.plan.faults)
        self._answering: set[asyncio.Task[None]] = set()
        process.do(self._call())
        if self._chance.random() < 0.7:
            process.do(self._serve_in_turns())

    async def finish(self) -> None:
        """Stop serving, and answer what was read, as the guide asks before a close."""
        self._is_finishing = True
        self._stop()
        if self._answering:
            await asyncio.wait(self._answering, timeout=TIMEOUT_S)

    async def probe(self) -> None:
        """Demand that a running responder answers. The first request may only renew the caller's knowledge."""
        record = self._world.record
        if not await self._request():
            await asyncio.sleep(1)
            if not await self._request() and self._requests.has_responder(record.now() - 3 * SETTLED_S):
                record.fail("no service", f"after all faults, the requests of {self._process.life.label} fail")

    async def _call(self) -> None:
        pace_s = self._chance.choice((0.5, 2, 10))
        while True:
            await asyncio.sleep(pace_s * self._chance.uniform(0.5, 1.5))
            if self._world.is_at_rest:
                return
            if self._chance.random() < 0.2:
                await self._process.publish(READ_TOPICS[0])
            for _ in range(self._chance.choice((1, 1, 4))):
                self._process.do(self._request_and_publish())

    async def _request_and_publish(self) -> None:
        if await self._request() and self._chance.random() < 0.2 and not self._world.is_at_rest:
            await self._process.publish(READ_TOPICS[1])

    async def _request(self) -> bool:
        number = self._requests.begin(self._process.life)
        try:
            answer = await self._process.bus.request(SERVICE, b"%d" % number, timeout=TIMEOUT_S)
        except causalcast.ServiceError as error:
            answer = b"failure " + error.reason.encode()
        except (causalcast.CallError, TimeoutError) as error:
            self._requests.failed(number, error)
            return False
        self._requests.answered(number, answer)
        await asyncio.sleep(0.001)
        for reader in self._world.readers.lasting:
            if reader.life is self._process.life and not self._process.was_stuck:
                self._requests.judge_order_of_answer(number, reader)
        return True

    async def _serve_in_turns(self) -> None:
        """Serve, and now and then stop for a while."""
        while not self._is_finishing:
            try:
                async with self._process.bus.serve(SERVICE) as service:
                    await self._serve(service)
            except causalcast.SubscriptionTimeoutError:
                continue
            await asyncio.sleep(self._chance.choice((0, 3)))

    async def _serve(self, service: causalcast.Service) -> None:
        world = self._world
        life = self._process.life
        items = await service.add(*READ_TOPICS) if world.record.has_one_order else service
        reader = world.readers.begin(life, READ_TOPICS, is_lasting=False) if world.record.has_one_order else None
        self._service = service
        self._requests.offers.append(_Offer(life, world.record.now()))
        timer = world.loop.call_later(self._chance.choice((7, 25, 1000)), self._stop_unless_at_rest)
        if self._is_finishing:
            self._stop()
        try:
            while await self._take(items, reader):
                pass
        finally:
            timer.cancel()

    async def _take(
        self, items: causalcast.Service[causalcast.Request | causalcast.Message], reader: Reader | None
    ) -> bool:
        try:
            item = await anext(items, None)
        except causalcast.GapError as gap:
            assert reader is not None
            self._process.took_gap(reader, gap.reason, is_lasting=False)
            return True
        if isinstance(item, causalcast.Request):
            self._requests.read(int(item.payload), self._process.life, reader)
            self._answering.add(task := self._process.do(self._answer(item)))
            task.add_done_callback(self._answering.discard)
            if self._chance.random() < 0.02 and self._may_pause and not self._requests.has_backlog(reader):
                await asyncio.sleep(1)  # so that the handover has unread requests
                self._stop_unless_at_rest()
        elif item is not None and reader is not None:
            self._process.took(reader, item)
        return item is not None

    async def _answer(self, request: causalcast.Request) -> None:
        await asyncio.sleep(self._chance.choice((0, 0, 0, 1.5)))
        number = int(request.payload)
        text = f"{number} {self._process.life.label}"
        is_failure = self._chance.random() < 0.1
        self._requests.answer(number, self._process.life, b"failure " * is_failure + text.encode())
        await (request.fail(text) if is_failure else request.reply(text.encode()))

    def _stop_unless_at_rest(self) -> None:
        if not self._world.is_at_rest:
            self._stop()

    def _stop(self) -> None:
        if self._service is not None:
            self._service.stop()
        for offer in self._requests.offers:
            if offer.life is self._process.life:
                offer.until = min(offer.until, self._world.record.now())
