"""The oracle judges deliveries. It sees only the calls and events of applications, and keeps sets of messages as bits.

A *life* is an application from one empty state to the next: it spans the restarts that a journal bridges. A message
*survives* if a life that lasts to the end has sent or got it, or if its sender's `leave` has succeeded. A life is
*owed* each surviving message that was sent while it was a member, and a subscriber of the message's topic.

With a replicated state, a life *has* what its state contains. It is owed all surviving messages, whatever its gaps.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from causalcast import Delivered, MembershipChanged, Subscribed, Unsubscribed, member_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from causalcast import Event, Gap, Message, Tag

NUMBER_BYTES = 4
"""A payload begins with the number of its message."""


class Sent(NamedTuple):
    """What the oracle knows of one message."""

    topic: str
    causes: int
    origin: str
    counter: int


@dataclass(eq=False)
class Life:
    """What one application has done and seen."""

    name: str
    identity: str
    has: int = 0
    """The messages that it has sent or got."""
    own: int = 0
    missed: int = 0
    """The messages that a `Gap` has named."""
    past: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    """By topic, the causes of its next message."""
    since: dict[str, int] = field(default_factory=dict)
    """By topic, the number of the first message that it is owed."""
    asked: set[str] = field(default_factory=set)
    """The topics that it has asked for, whether or not the subscription is complete."""
    open: set[str] = field(default_factory=lambda: {""})
    """The topics between their events `Subscribed` and `Unsubscribed`."""


class Oracle:
    """The record of a run: its messages, its failures and its timeline."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.failures: dict[str, str] = {}
        """The first failure of each kind."""
        self.timeline: list[tuple[float, str]] = []
        self.counts = Counter[str]()
        self.messages: list[Sent] = []
        self.handed_over = 0
        """The messages of the life whose `leave` has succeeded last, unless another life has ended since."""
        self._now = now
        self._runs = Counter[str]()
        """How many lives have had each identity."""
        self._of_topic: defaultdict[str, int] = defaultdict(int)

    def note(self, text: str) -> None:
        """Add a line to the timeline."""
        self.timeline.append((self._now(), text))

    def fail(self, kind: str, text: str) -> None:
        """Record a broken promise."""
        if kind not in self.failures:
            self.failures[kind] = text
            self.note(f"FAILED, {kind}: {text}")

    def begin_life(self, name: str, identity: str) -> Life:
        """Return a new life."""
        self._runs[identity] += 1
        self.counts["names used twice"] += self._runs[identity] > 1
        return Life(name, identity)

    def found_state(self, life: Life, contained: int) -> None:
        """Judge the state of `life` after a join or a merge: it only grows, and has the causes of all that it has."""
        if gone := life.has & ~contained:
            self.fail("state", f"the state of {life.identity} has lost {self.describe(gone)}")
        for number, sent in enumerate(self.messages):
            if contained >> number & 1 and (lacking := sent.causes & ~contained):
                self.fail("state", f"{life.identity} has message {number} without its cause {self.describe(lacking)}")
        life.has = contained
        life.past[""] = contained
        life.since = {"": 0}
        self.counts["states judged"] += 1

    def next_payload(self, size: int) -> bytes:
        """Return the payload of the next message."""
        return len(self.messages).to_bytes(NUMBER_BYTES).ljust(size)

    def sent(self, life: Life, topic: str, tag: Tag) -> int:
        """Record that `life` has sent the next message, and return its bit."""
        bit = 1 << len(self.messages)
        self.messages.append(Sent(topic, life.past[topic], tag.origin, tag.counter))
        self._of_topic[topic] |= bit
        life.has |= bit
        life.own |= bit
        life.past[topic] |= bit
        self.counts["messages"] += 1
        return bit

    def took(self, life: Life, event: Event) -> None:
        """Judge an event that the application of `life` has taken."""
        match event:
            case Delivered(message):
                self._delivered(life, message)
            case Subscribed(topic):
                life.open.add(topic)
            case Unsubscribed(topic):
                life.open.discard(topic)
            case MembershipChanged():
                for gap in event.missed:
                    self.counts["gaps"] += 1
                    life.missed |= self._within(gap)

    def _within(self, gap: Gap) -> int:
        topic = getattr(gap, "topic", "")
        return sum(
            1 << number
            for number, each in enumerate(self.messages)
            if _is_origin(gap.origin, each) and each.topic == topic and gap.first <= each.counter <= gap.last
        )

    def _delivered(self, life: Life, message: Message) -> None:
        number = int.from_bytes(message.payload[:NUMBER_BYTES])
        sent = self.messages[number]
        bit = 1 << number
        what = f"{life.identity} got {self.describe(bit)}"
        if (message.topic, message.tag.counter) != (sent.topic, sent.counter) or not _is_origin(
            message.tag.origin, sent
        ):
            self.fail("changed", f"{what} as {message.tag} in {message.topic!r}")
        if message.tag.origin != sent.origin and self._runs[sent.origin] < 2:
            self.fail("changed", f"{what} as {message.tag}, although only one run has had that name")
        if life.has & bit:
            self.fail("twice", f"{what} a second time")
        elif life.past[sent.topic] & bit:
            self.fail("order", f"{what} after one of its effects")
        elif lacking := sent.causes & self._lacks(life, sent.topic):
            self.fail("order", f"{what} before its cause {self.describe(lacking)}, and without a gap")
        if sent.topic not in life.open:
            self.fail("not subscribed", what)
        life.has |= bit
        life.past[sent.topic] |= sent.causes | bit
        self.counts["deliveries"] += 1

    def _lacks(self, life: Life, topic: str) -> int:
        """Return the messages of `topic` since the subscription that `life` has neither got nor been told of."""
        if topic not in life.since:
            return 0
        return self._of_topic[topic] >> life.since[topic] << life.since[topic] & ~life.has & ~life.missed

    def lost(self, lives: Iterable[Life]) -> str:
        """Return one message that one of `lives` is owed and lacks, in words; empty if there is none."""
        lives = list(lives)
        surviving = self.handed_over
        for life in lives:
            surviving |= life.has
        for life in lives:
            for topic in life.since:
                if lacking := self._lacks(life, topic) & surviving:
                    return f"{life.identity} lacks {lacking.bit_count()} messages, first {self.describe(lacking)}"
        return ""

    def describe(self, bits: int) -> str:
        """Return the first of some messages in words."""
        number = (bits & -bits).bit_length() - 1
        sent = self.messages[number]
        return f"message {number} ({sent.origin}:{sent.counter}{f' in {sent.topic}' if sent.topic else ''})"


def _is_origin(shown: str, sent: Sent) -> bool:
    """Return whether `shown` may be the origin of `sent`. Of two runs with one identity, one is shown with a suffix."""
    return sent.origin in (shown, member_name(shown))
