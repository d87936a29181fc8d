"""The blocking counterparts of `Service` and `Request`, for `SyncBus`."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from causalcast.model import Message
from causalcast.runtime.bus.services.responder import Request
from causalcast.runtime.bus.sync_reader import SyncReader

if TYPE_CHECKING:
    from causalcast.runtime.bus.services.responder import Service
    from causalcast.runtime.bus.subscription import OnGap
    from causalcast.runtime.bus.sync_reader import BusThread
    from causalcast.runtime.bus.topics import Prefix


class SyncRequest:
    """A request that a `SyncService` has read. Any thread may answer it, as `Request` describes."""

    __slots__ = ("_request", "_thread", "payload", "sender", "topic")

    def __init__(self, thread: BusThread, request: Request) -> None:
        self.payload = request.payload
        """The bytes that the caller has sent."""
        self.topic = request.topic
        """The topic of the service."""
        self.sender = request.sender
        """The name of the member that has sent the request."""
        self._thread = thread
        self._request = request

    def reply(self, payload: bytes, *, timeout: float | None = None) -> None:
        """Have the caller's `request` return `payload`. See `Request.reply`."""
        self._thread.wait_behind_outbox(lambda: self._request.reply(payload), timeout)

    def fail(self, reason: str, *, timeout: float | None = None) -> None:
        """Have the caller's `request` raise `ServiceError`. See `Request.fail`."""
        self._thread.wait_behind_outbox(lambda: self._request.fail(reason), timeout)


class SyncService[T: SyncRequest | Message = SyncRequest](SyncReader[T]):
    """A blocking `Service`. Enter it with `with`, and read it with `for` or `receive`, from any number of threads."""

    def __init__(self, thread: BusThread, service: Service[Request | Message], on_gap: OnGap | None = None) -> None:
        super().__init__(thread, service, on_gap)
        self._service = service

    def add(self, topic: str | Prefix, *topics: str | Prefix) -> SyncService[SyncRequest | Message]:
        """Also receive the messages of these topics, as `Service.add` does. Any thread may call this."""
        self._thread.wait_in_order(lambda: self._service.add(topic, *topics))
        return cast("SyncService[SyncRequest | Message]", self)

    async def _take(self) -> list[T]:
        # A request that was taken ahead would count as read, and `stop` could not hand it over.
        item = await anext(self._service)
        return [cast("T", SyncRequest(self._thread, item) if type(item) is Request else item)]
