"""This module warns when a program iterates a group or topic in a way that will probably miss messages.

None of these cases is an error: workers may share one iteration on purpose, a subscription may come late, and a member
that only sends may want the membership events. So each case is logged once, and the iteration continues.
"""

import asyncio
import logging
from typing import Any, Final

from causalcast.runtime.api.topic_queues import TopicQueue
from causalcast.runtime.hosts.base import BaseHost

SUBSCRIBING_S: Final = 1.0
"""How long a topic may be iterated without a subscription before a warning. Programs often start iterating first."""
MOST_WARNINGS: Final = 100
"""How many warnings one member gives, however many topics its program misuses."""


class Readers:
    """Warns of misuse by the tasks that iterate over a group or its topics. Only a task that blocks is checked."""

    def __init__(self, *, is_send_only: bool) -> None:
        self._is_send_only = is_send_only
        self._waiting: dict[asyncio.Event, asyncio.Task[Any] | None] = {}
        """For each event queue's `asyncio.Event`, the task that most recently began to wait for that queue."""
        self._checks: dict[str, asyncio.TimerHandle] = {}
        """For each iterated topic, the timer that will check whether it has a subscription."""
        self._warnings: set[str] = set()

    async def wait(self, host: BaseHost, arrived: asyncio.Event, topic: str | None = None) -> None:
        """Clear `arrived` and wait until it is set.

        It signals an event of `topic`, or without a topic, of the group.
        """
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
        """Cancel the pending checks for subscriptions, because iteration has ended."""
        for timer in self._checks.values():
            timer.cancel()

    def _check(self, host: BaseHost, topic: str, queue: TopicQueue) -> None:
        del self._checks[topic]
        has_had_events = queue.has_ended or queue.numbers or queue.left_over
        if has_had_events or host.has_subscription(topic):
            return
        if host.awaits_subscriptions:
            # Postpone the warning: a program that subscribes to its topics one after another may not have reached
            # `topic`.
            self.expect_subscription(host, topic, queue)
        else:
            advice = "call `await topic.subscribe()` first"
            self._warn(host, f"iterates the topic {topic!r} without a subscription, and gets no messages: {advice}")

    def _warn(self, host: BaseHost, text: str) -> None:
        if text not in self._warnings and len(self._warnings) < MOST_WARNINGS:
            self._warnings.add(text)
            host.log(logging.WARNING, text)
