"""Wildcards and replies as NATS has them, on the public interface of a bus. It works on all five systems.

    python examples/bus/subjects.py [STACK]

A subject such as `press.7.heat` travels in the topic of its first word, and each reader filters for itself. So the
first word of a pattern must be plain, and a reader's process receives all that is published below that word. In return,
all those subjects share one causal order on every system, and a subject for each device or request costs nothing.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple, Self

import causalcast

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

WILDCARDS = {"*": "[^.]+", ">": ".+"}


class Letter(NamedTuple):
    """A message with its subject, and the subject to which an answer goes, if one is wanted."""

    subject: str
    reply: str
    payload: bytes


class Matching:
    """The messages of a subscription whose subjects match a pattern. The iteration raises `GapError`, and can go on."""

    def __init__(self, messages: causalcast.Subscription, pattern: str) -> None:
        self._messages = messages
        self._pattern = re.compile(r"\.".join(WILDCARDS.get(word, re.escape(word)) for word in pattern.split(".")))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Letter:
        while True:
            subject, reply, payload = (await anext(self._messages)).payload.split(b" ", 2)
            if self._pattern.fullmatch(subject.decode()):
                return Letter(subject.decode(), reply.decode(), payload)


def topic_of(subject: str) -> str:
    """Return the first word of a subject or pattern. Raises `ValueError` if that is a wildcard, or there is a space."""
    first = subject.partition(".")[0]
    if first in WILDCARDS or " " in subject:
        raise ValueError(f"{subject!r} must begin with a plain word, and have no space")
    return first


async def publish(bus: causalcast.Bus, subject: str, payload: bytes, reply: str = "") -> None:
    """Send `payload` to all readers whose pattern matches `subject`."""
    await bus.publish(topic_of(subject), f"{subject} {reply} ".encode() + payload)


@asynccontextmanager
async def subscribe(bus: causalcast.Bus, pattern: str) -> AsyncIterator[Matching]:
    """Read the subjects that match `pattern`, in which `*` stands for one word and a last `>` for one or more."""
    async with bus.subscribe(topic_of(pattern)) as messages:
        yield Matching(messages, pattern)


async def request(bus: causalcast.Bus, subject: str, payload: bytes, timeout: float = 5) -> Letter:
    """Return the first answer, or raise `TimeoutError`. A responder publishes to the `reply` of the letter."""
    inbox = f"{topic_of(subject)}-replies.{secrets.token_hex(8)}"
    async with asyncio.timeout(timeout), subscribe(bus, inbox) as answers:
        await publish(bus, subject, payload, inbox)
        return await anext(answers)


async def talk(press: causalcast.Bus, office: causalcast.Bus) -> list[str]:
    """Let the office watch the heat of all presses and ask one for its state, and return what it has learnt."""

    async def answer(questions: Matching) -> None:
        await publish(press, (await anext(questions)).reply, b"running")

    async with subscribe(office, "press.*.heat") as readings, subscribe(press, "ask.press.>") as questions:
        await publish(press, "press.7.speed", b"12")
        await publish(press, "press.7.heat", b"81")
        reading = await anext(readings)
        state, _ = await asyncio.gather(request(office, "ask.press.7.state", b""), answer(questions))
    return [f"{reading.subject} is {reading.payload.decode()}", f"press 7 is {state.payload.decode()}"]


async def main(stack: str) -> None:
    """Run both members in this process."""
    everyone = {"office": "127.0.0.1:7441", "press": "127.0.0.1:7442"}
    office, press = (causalcast.Bus(name, listen=everyone[name], peers=everyone, stack=stack) for name in everyone)
    async with office, press:
        print(*await talk(press, office), sep="\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if sys.argv[1:] else "tcb-dynamic"))
