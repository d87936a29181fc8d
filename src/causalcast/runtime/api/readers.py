"""Warnings about iterations that cannot get the messages which their program probably expects.

None of these cases is an error: workers may share one iteration on purpose, a subscription may come late, and a member
that only sends may want the news about other members. So each is logged once, and the iteration goes on.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from causalcast.runtime.api.topic_queues import TopicQueue
    from causalcast.runtime.hosts.base import BaseHost

SUBSCRIBING_S: Final = 1.0
"""How long a topic may be iterated ahead of its subscription. Programs often start the reader's task first."""
MOST_WARNINGS: Final = 100
"""How many warnings one member gives, however many topics its program misuses."""


class Readers:
    """Watches the tasks that iterate one member or its topics. An event that needs no wait costs nothing here."""

    def __init__(self, *, is_send_only: bool) -> None:
        self._is_send_only = is_send_only
        self._waiting: dict[asyncio.Event, asyncio.Task[Any] | None] = {}
        """By the signal of each queue that is awaited, the task that last began to wait for it."""
        self._checks: dict[str, asyncio.TimerHandle] = {}
        """By topic, the timer that will look for its subscription."""
        self._warnings: set[str] = set()

    async def wait(self, host: BaseHost, arrived: asyncio.Event, topic: str | None = None) -> None:
        """Wait until `arrived` is set anew. It signals the queue of `topic`, or else that of the group."""
        if self._is_send_only:
            self._warn(host, "is iterated, but gets no messages, because it was opened with send_only=True")
        other = self._waiting.get(arrived)
        if other is not None and not other.cancelling():
            what = "its events" if topic is None else f"the topic {topic!r}"
            advice = "iterate in one task and pass the messages on, or use causalcast.Bus"
            self._warn(host, f"has several consumers of {what}, and each message goes to only one of them: {advice}")
        task = asyncio.current_task()
        self._waiting[arrived] = task
        arrived.clear()
        try:
            await arrived.wait()
        finally:
            if self._waiting.get(arrived) is task:
                self._waiting.pop(arrived, None)

    def expect_subscription(self, host: BaseHost, topic: str, queue: TopicQueue) -> None:
        """Warn unless `topic`, whose iteration begins now, has a subscription within `SUBSCRIBING_S`."""
        if topic not in self._checks and not host.has_subscription(topic):
            self._checks[topic] = asyncio.get_running_loop().call_later(SUBSCRIBING_S, self._check, host, topic, queue)

    def close(self) -> None:
        """Cancel the checks that are due, because iteration has ended."""
        for timer in self._checks.values():
            timer.cancel()

    def _check(self, host: BaseHost, topic: str, queue: TopicQueue) -> None:
        del self._checks[topic]
        has_had_events = queue.has_ended or queue.numbers or queue.left_over
        if has_had_events or host.has_subscription(topic):
            return
        if host.awaits_subscriptions:
            # A program that subscribes to one topic after another may not have come to this one yet.
            self.expect_subscription(host, topic, queue)
        else:
            advice = "call `await topic.subscribe()` first"
            self._warn(host, f"iterates the topic {topic!r} without a subscription, and gets no messages: {advice}")

    def _warn(self, host: BaseHost, text: str) -> None:
        if text not in self._warnings and len(self._warnings) < MOST_WARNINGS:
            self._warnings.add(text)
            host.log(logging.WARNING, text)
