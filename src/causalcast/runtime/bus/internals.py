"""This module has what `SyncBus` and its outbox need of a `Bus` beyond its public interface."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.model import CausalcastError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.runtime.bus.bus import Bus


class BusInternals:
    """A view of a bus for its blocking wrapper. It is no public name."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.name = bus.name

    @property
    def publish(self) -> Callable[[str, bytes], Awaitable[None]]:
        """`Bus.publish` itself, which spares each message of a burst a call."""
        return self._bus.publish

    def publish_without_room(self, topic: str, payload: bytes) -> bool:
        """Publish even under backpressure, and return whether that was possible."""
        if not self._bus._is_in.is_set():
            return False
        try:
            self._bus._table.check_not_ended()
            self._bus._publish_without_room(topic, payload)
        except CausalcastError:
            return False
        return True

    async def wait_while_connected(self) -> None:
        """Wait until another member has acknowledged all publications, or none is connected."""
        bus = self._bus
        if bus._is_connected:
            await bus._traffic.member.wait_until_acknowledged(lambda: not bus._is_connected)

    @property
    def has_room(self) -> bool:
        """Whether `publish` would wait for nothing but the event loop."""
        return self._bus._is_in.is_set() and self._bus._group.has_room

    @property
    def raises_at_close(self) -> bool:
        """Whether `close` raises for unacknowledged messages, instead of logging them."""
        return self._bus._raises_at_close

    def accepts(self, topic: str, payload: bytes) -> bool:
        """Return whether `publish` is known to refuse neither argument. Any thread may ask. Raises `TopicError`."""
        if type(topic) is not str or type(payload) is not bytes:
            return False
        bus = self._bus
        # Where each topic has an order of its own, the member may refuse a new one.
        is_fit = topic in bus._keys or (bus._keys and bus._traffic.batch.mixes_topics and bus._table.key_of(topic))
        return bool(is_fit) and len(payload) <= bus.payload_limit

    def check_not_ended(self) -> None:
        """Raise the error with which the bus has ended, if it has."""
        self._bus._table.check_not_ended()

    def write_now(self) -> None:
        """Write what was published to the connections, without waiting for the event loop's next iteration."""
        self._bus._write_now()
