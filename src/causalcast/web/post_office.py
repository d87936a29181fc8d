"""`PostOffice` files the messages of one member into the inboxes of all channel layers that use this member.

A message of this process is filed when it is sent, without a trip through the bus's thread. It cannot overtake a cause:

1. What a consumer here has received is in all its inboxes, since a batch is filed under one lock.
2. What this process has sent earlier was filed then.
3. An answer from elsewhere cannot be filed first, since a message is queued and filed under that same lock.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
import weakref
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import CausalcastError, GapError, GroupClosedError, NoRoomError
from causalcast.runtime.hosts.peers import REACHABLE
from causalcast.runtime.limits import QUICK_EVENTS_AT_ONCE
from causalcast.runtime.transport.identity import member_name
from causalcast.support.waiting import QUICK_POLL_S, poll_until
from causalcast.web.announcing_bus import ANNOUNCEMENTS
from causalcast.web.inboxes import TO_CHANNEL
from causalcast.web.named_channels import ANSWER_S, BEAT_S, is_announcement, largest_job

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.runtime.bus.subscription import Subscription
    from causalcast.web.inboxes import Inboxes
    from causalcast.web.process_bus import Member


TOPIC: Final = "channels"
REACHABLE_FOR_S: Final = 0.05
"""How long a sender of jobs relies on what it knows of the links, and so may still address a receiver that has died."""

logger = logging.getLogger("causalcast")


class PostOffice:
    """Any thread may use it. It forgets the inboxes of a layer that was garbage collected."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self._lock = threading.Lock()
        self._served: list[weakref.ref[Inboxes]] = []
        self._subscribing = asyncio.Lock()
        self._is_subscribed = False
        self._looked_at = -math.inf
        self._beating: weakref.WeakSet[Inboxes] = weakref.WeakSet()
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, inboxes: Inboxes) -> None:
        """Fill `inboxes` from now on. This runs in the bus's thread, and raises as entering a subscription does."""
        async with self._subscribing:
            if not self._is_subscribed:
                messages = await self.member.bus.subscribe(TOPIC, ANNOUNCEMENTS).__aenter__()
                self._is_subscribed = True
                self._keep(asyncio.create_task(self._read(messages)))
        served = weakref.ref(inboxes)
        with self._lock:
            if served not in self._served:
                self._served = [*(each for each in self._served if each() is not None), served]
                self._keep(asyncio.create_task(_sweep(served, inboxes.expiry / 2)))

    async def send(self, payload: bytes) -> None:
        """File a message here, and send it to all other processes. Raises as `Member.send` does."""
        await self.member.send_async(TOPIC, payload, self._put)

    async def send_job(self, inboxes: Inboxes, channel: str, content: msgspec.Raw) -> None:
        """Send a message to one receiver of a named channel. Raises as `Member.send` does."""
        named = inboxes.named

        def count() -> int:
            return self.act(lambda: named.count_receivers(channel, time.monotonic()))

        async def find_receivers() -> None:
            if named.asked_at is not None and self.member.bus.status().peers:
                await poll_until(count, every_s=QUICK_POLL_S, deadline=named.asked_at + ANSWER_S)

        def put(_topic: str, _largest: bytes) -> None:
            with self._lock:
                if not named.send(channel, content, time.monotonic()):
                    named.outgoing.append(msgspec.msgpack.encode((TO_CHANNEL, channel, content)))
                self._send_outgoing()

        if named.asked_at is None:
            self.act(lambda: named.ask(time.monotonic()))
        if not count() and time.monotonic() < (named.asked_at or 0) + ANSWER_S:
            await self.member.run(find_receivers)
        if count() > 1 and time.monotonic() - self._looked_at > REACHABLE_FOR_S:
            await self.member.run(self._look_at_links)
        await self.member.send_async(TOPIC, largest_job(channel, content), put)

    async def begin_receiving(self, inboxes: Inboxes, channel: str) -> None:
        """Make this process a receiver of a named channel, unless it is one."""

        async def begin_beats() -> None:
            if inboxes not in self._beating:
                self._beating.add(inboxes)
                self._keep(asyncio.create_task(self._beat(weakref.ref(inboxes))))

        if inboxes not in self._beating:
            await self.member.run(begin_beats)
        self.act(partial(inboxes.begin_receiving, channel))

    async def withdraw(self, only: Inboxes | None = None) -> None:
        """Leave the named channels of one layer, or of all, to their other receivers. This runs in the bus's thread."""
        for served in self._served:
            if (inboxes := served()) is not None and only in (None, inboxes) and inboxes.named.channels:
                await self._look_at_links()
                self.act(partial(inboxes.withdraw, only_idle=False))

    def act[T](self, work: Callable[[], T]) -> T:
        """Call `work` while nothing is filed, and send what it has to say. Raises `GroupClosedError`."""
        with self._lock:
            result = work()
            self._send_outgoing()
            return result

    def send_here(self, payload: bytes) -> None:
        """File a message that no other process can want."""
        with self._lock:
            self._file([payload])

    def _put(self, topic: str, payload: bytes) -> None:
        with self._lock:
            self.member.outbox.put(topic, payload)
            self._file([payload])

    def _file(self, payloads: list[bytes]) -> None:
        for served in self._served:
            if (inboxes := served()) is not None:
                inboxes.file(payloads)

    def _send_outgoing(self) -> None:
        """Send and file what the named channels have to say, and then their answers to that."""
        while payloads := self._take_outgoing():
            for payload in payloads:
                self.member.outbox.put(ANNOUNCEMENTS if is_announcement(payload) else TOPIC, payload)
            self._file(payloads)

    def _take_outgoing(self) -> list[bytes]:
        payloads = []
        for served in self._served:
            if (inboxes := served()) is not None:
                payloads += inboxes.named.outgoing
                inboxes.named.outgoing.clear()
        return payloads

    async def _look_at_links(self) -> None:
        status = self.member.bus.status()
        up = {status.name, *(member_name(name) for name, each in status.peers.items() if each.state in REACHABLE)}
        self._looked_at = time.monotonic()
        with self._lock:
            for served in self._served:
                if (inboxes := served()) is not None:
                    # Stability needs a link to every member. An overlay, which has none, knows only its neighbours.
                    inboxes.named.note_links(up, sees_all=status.has_stability)

    async def _beat(self, served: weakref.ref[Inboxes]) -> None:
        with suppress(GroupClosedError):
            while (inboxes := served()) is not None:
                if inboxes.named.channels:
                    await self._look_at_links()
                    with suppress(NoRoomError):
                        self.act(partial(inboxes.withdraw, only_idle=True))
                        self.act(partial(inboxes.named.beat, time.monotonic()))
                del inboxes  # this task must not keep them alive
                await asyncio.sleep(BEAT_S)

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _read(self, messages: Subscription) -> None:
        name = self.member.bus.name
        while True:
            try:
                batch = await messages._next_batch(QUICK_EVENTS_AT_ONCE)
            except GapError as gap:
                logger.warning("the consumers of this worker have missed messages: %s", gap.reason)
            except StopAsyncIteration:
                return
            else:
                # Only a link that breaks after an announcement is a reason for doubt, and not that of a predecessor.
                is_due = time.monotonic() - self._looked_at > REACHABLE_FOR_S
                if is_due and any(message.topic == ANNOUNCEMENTS for message in batch):
                    with suppress(GroupClosedError):
                        await self._look_at_links()
                if foreign := [message.payload for message in batch if member_name(message.tag.origin) != name]:
                    with suppress(CausalcastError):  # the outbox cannot send the answers
                        self.act(partial(self._file, foreign))


async def _sweep(served: weakref.ref[Inboxes], every_s: float) -> None:
    while (inboxes := served()) is not None:
        inboxes.sweep()
        del inboxes  # this task must not keep them alive
        await asyncio.sleep(every_s)
