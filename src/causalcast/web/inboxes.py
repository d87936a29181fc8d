"""`Inboxes` has the channels of one process, and the groups that they are in. It knows nothing of Django.

A message on the bus is a MessagePack array of its kind, a name and its content:

| Kind | Name | Content |
|---|---|---|
| `TO_CHANNEL` | a channel | the application's message |
| `TO_GROUP` | a group | the application's message |
| `ADD`, `DISCARD` | a group | the name of another process's channel |
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import threading
import time
from collections import defaultdict, deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import GapError
from causalcast.runtime.limits import QUICK_EVENTS_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import Message
    from causalcast.runtime.bus.subscription import Subscription

TO_CHANNEL, TO_GROUP, ADD, DISCARD = range(4)

_decode: Final = msgspec.msgpack.Decoder(tuple[int, str, msgspec.Raw]).decode

logger = logging.getLogger("causalcast")


class _Inbox:
    __slots__ = ("capacity", "groups", "messages", "name", "used_at", "waiters", "warns")

    def __init__(self, name: str, capacity: int, *, is_own: bool) -> None:
        self.name = name
        self.capacity = capacity
        self.messages: deque[msgspec.Raw] = deque()
        self.groups: set[str] = set()
        self.waiters: list[asyncio.Future[None]] = []
        self.used_at = time.monotonic()
        self.warns = is_own
        """Whether to log the next message that does not fit. A named channel may be meant for another process."""


class Inboxes:
    """The bus's thread fills the inboxes, and any event loop receives from them. One lock guards all.

    Channels tells its layer nothing when a consumer ends. So an inbox is deleted once nobody has received from it for
    `expiry` seconds, or for `group_expiry` if it is empty and in a group.
    """

    def __init__(self, capacity_of: Callable[[str], int], expiry: float, group_expiry: float) -> None:
        self._capacity_of = capacity_of
        self._expiry = expiry
        self._group_expiry = group_expiry
        self._mark = f"{secrets.token_hex(8)}!"
        """What the names of this process's own channels contain."""
        self._lock = threading.Lock()
        self._inboxes: dict[str, _Inbox] = {}
        self._groups: dict[str, set[_Inbox]] = {}

    def new_channel(self, prefix: str) -> str:
        """Return the name of a new channel that this process `owns`."""
        return f"{prefix}{self._mark}{secrets.token_hex(8)}"

    def owns(self, channel: str) -> bool:
        """Return whether `channel` is a name from `new_channel`."""
        return self._mark in channel

    def expect(self, channel: str) -> None:
        """Keep the messages of `channel` from now on, although nobody receives from it yet."""
        with self._lock:
            self._inbox(channel)

    async def receive(self, channel: str) -> msgspec.Raw:
        """Wait for the next message of `channel`, and return it encoded."""
        while True:
            with self._lock:
                inbox = self._inbox(channel)
                inbox.used_at = time.monotonic()
                inbox.warns |= len(inbox.messages) <= 1
                if inbox.messages:
                    return inbox.messages.popleft()
                waiter = asyncio.get_running_loop().create_future()
                inbox.waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                with self._lock, suppress(ValueError):
                    inbox.used_at = time.monotonic()
                    inbox.waiters.remove(waiter)
                raise

    def change(self, kind: int, group: str, channel: str) -> None:
        """Add `channel` to `group` or discard it, as `kind` says."""
        with self._lock:
            self._change(kind, group, self._inbox(channel))

    def flush(self) -> None:
        """Delete all messages and groups. Whoever waits for a message goes on waiting."""
        with self._lock:
            self._groups.clear()
            for inbox in self._inboxes.values():
                inbox.messages.clear()
                inbox.groups.clear()

    async def fill(self, messages: Subscription) -> None:
        """File what comes on the bus, and delete abandoned inboxes, until the bus closes."""
        sweeping = asyncio.create_task(self._sweep())
        try:
            while True:
                try:
                    self._file(await messages._next_batch(QUICK_EVENTS_AT_ONCE))
                except GapError as gap:
                    logger.warning("the consumers of this worker miss messages: %s", gap.reason)
                except StopAsyncIteration:
                    return
        finally:
            sweeping.cancel()

    # ------------------------------------------------------------------ inside

    def _inbox(self, channel: str) -> _Inbox:
        inbox = self._inboxes.get(channel)
        if inbox is None:
            inbox = _Inbox(channel, self._capacity_of(channel), is_own=self.owns(channel))
            self._inboxes[channel] = inbox
        return inbox

    def _find(self, channel: str) -> _Inbox | None:
        return self._inbox(channel) if self.owns(channel) else self._inboxes.get(channel)

    def _change(self, kind: int, group: str, inbox: _Inbox) -> None:
        members = self._groups.setdefault(group, set())
        if kind == ADD:
            members.add(inbox)
            inbox.groups.add(group)
        else:
            members.discard(inbox)
            inbox.groups.discard(group)
        if not members:
            del self._groups[group]

    def _file(self, batch: list[Message]) -> None:
        """Put the messages into their inboxes, and wake the receivers with one call for each event loop."""
        woken: defaultdict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = defaultdict(list)
        with self._lock:
            for message in batch:
                try:
                    self._file_one(message.payload, woken)
                except msgspec.DecodeError as error:
                    logger.warning("%s has published what is no channel layer's message: %s", message.tag.origin, error)
        for loop, waiters in woken.items():
            with suppress(RuntimeError):  # the loop has closed
                loop.call_soon_threadsafe(_wake, waiters)

    def _file_one(self, payload: bytes, woken: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]]) -> None:
        kind, name, content = _decode(payload)
        if kind in (ADD, DISCARD):
            if (found := self._find(msgspec.msgpack.decode(content, type=str))) is not None:
                self._change(kind, name, found)
            return
        for inbox in self._groups.get(name, ()) if kind == TO_GROUP else filter(None, [self._find(name)]):
            if len(inbox.messages) < inbox.capacity:
                inbox.messages.append(content)
            elif inbox.warns:
                inbox.warns = False
                logger.warning("the channel %s has %d unread messages, and drops more", inbox.name, inbox.capacity)
            while inbox.waiters:
                waiter = inbox.waiters.pop()
                woken[waiter.get_loop()].append(waiter)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(self._expiry / 2)
            now = time.monotonic()
            with self._lock:
                for inbox in [*self._inboxes.values()]:
                    limit = self._group_expiry if inbox.groups and not inbox.messages else self._expiry
                    if not inbox.waiters and now - inbox.used_at > limit:
                        del self._inboxes[inbox.name]
                        for group in [*inbox.groups]:
                            self._change(DISCARD, group, inbox)


def _wake(waiters: list[asyncio.Future[None]]) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_result(None)
