"""The blocking counterparts of `Service` and `Request`, for `SyncBus`."""

import asyncio
import time
from typing import Any, cast, override

from causalcast.model import Message
from causalcast.runtime.api.burst_calls import Burst
from causalcast.runtime.bus.services.responder import Request, Service
from causalcast.runtime.bus.subscription import OnGap
from causalcast.runtime.bus.sync_reader import BusThread, SyncReader
from causalcast.runtime.bus.topics import Prefix
from causalcast.runtime.limits import TURN_S


class SyncRequest:
    """A request that a `SyncService` has read. Any thread may answer it, as `Request` describes."""

    __slots__ = ("_request", "_service", "_thread", "payload", "sender", "topic")

    def __init__(self, service: SyncService[Any], request: Request) -> None:
        self.payload = request.payload
        """The bytes that the caller has sent."""
        self.topic = request.topic
        """The topic of the service."""
        self.sender = request.sender
        """The name of the member that has sent the request."""
        self._service = service
        self._thread = service._thread
        self._request = request

    def reply(self, payload: bytes, *, timeout: float | None = None) -> None:
        """Have the caller's `request` return `payload`. See `Request.reply`."""
        thread = self._thread

        def reply_at_once() -> bool | None:
            return (thread.outbox is not None and thread.outbox.is_clear and self._request._try_reply(payload)) or None

        if not (self._service._is_in_burst() and thread.attempt(reply_at_once)):
            thread.wait_behind_outbox(lambda: self._request.reply(payload), timeout)

    def fail(self, reason: str, *, timeout: float | None = None) -> None:
        """Have the caller's `request` raise `ServiceError`. See `Request.fail`."""
        self._thread.wait_behind_outbox(lambda: self._request.fail(reason), timeout)


class SyncService[T: SyncRequest | Message = SyncRequest](SyncReader[T]):
    """A blocking `Service`. Enter it with `with`, and read it with `for` or `receive`, from any number of threads."""

    def __init__(self, thread: BusThread, service: Service[Request | Message], on_gap: OnGap | None = None) -> None:
        super().__init__(thread, service, service._queue, on_gap)
        self._service = service
        self._burst = Burst()

    def add(self, topic: str | Prefix, *topics: str | Prefix) -> SyncService[SyncRequest | Message]:
        """Also receive the messages of these topics, as `Service.add` does. Any thread may call this."""
        self._thread.wait_in_order(lambda: self._service.add(topic, *topics))
        return cast("SyncService[SyncRequest | Message]", self)

    @override
    async def _take(self) -> list[T]:
        # Take one request at a time: a prefetched request would count as read, and `stop` could not pass it to another
        # responder.
        return [self._wrapped(await anext(self._service))]

    @override
    def _take_ready(self) -> list[T]:
        item = self._service._take_ready()
        return [] if item is None else [self._wrapped(item)]

    @override
    def _ask(self, timeout: float | None, spent_s: float) -> None:
        if not (self._is_in_burst() and self._thread.attempt(self._fill_at_once)):
            super()._ask(timeout, spent_s)

    def _fill_at_once(self) -> bool | None:
        self._taken.extend(self._take_ready())
        return bool(self._taken) or None

    def _is_in_burst(self) -> bool:
        """Count a call, and return whether the calling thread is working off a backlog in rapid calls."""
        burst = self._burst
        is_rapid = burst.includes_next()
        burst.ends_at = time.monotonic() + TURN_S
        return is_rapid and not self._queue._is_idle

    def _wrapped(self, item: Request | Message) -> T:
        return cast("T", SyncRequest(self, item) if type(item) is Request else item)

    @override
    def _hand_over(self) -> None:
        # Wake the reading threads in a later callback. Reading a request may make the responder announce itself under a
        # new id, and the member must not send while it processes a received message.
        if self._sleepers:
            asyncio.get_running_loop().call_soon(super()._hand_over)
