"""What the programs of a run have done and seen. A set of publications is a bit mask of their numbers."""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from causalcast import protocols
from chaos.groups.history import History
from chaos.groups.plan import Plan

READ_TOPICS: Final = ("lobby", "ada@example.com")
"""Each process reads these for as long as it runs."""
TOPICS: Final = (*READ_TOPICS, "100%")
"""Visitors come and go in these."""


@dataclass(eq=False)
class Life:
    """One process with one bus, from its start to its end. It goes on when the bus joins again."""

    name: str
    label: str
    """The name, with a number for each restart."""
    host: str
    contacts: frozenset[str]
    """The hosts on its list."""
    started_at: float
    entered_at: float = math.inf
    closing_at: float = math.inf
    ended_at: float = math.inf
    end: str = ""
    """How it has ended: "kill", "crash", "journal" for the close of an archive, or the verdict of its `close`."""
    last_words: str = ""
    """The text of the error or warning of its last `flush` or `close`."""
    has_said_goodbye: bool = False
    """Whether it has closed while it reached all others."""
    has_journal: bool = False
    is_frozen: bool = False
    woke_at: float = -math.inf
    paused_at: float = math.inf
    paused_s: float = 0
    """When its machine was first paused, and for how long in all."""
    clock_set_at: float = -math.inf
    handled_before: int = 0
    """What the former processes of its name have got."""
    own: int = 0
    got: int = 0
    """What any of its readers has got."""
    seen: dict[str, int] = field(default_factory=dict)
    """By `Record.order_of`, what it has read or published, with the past of that."""
    rejoins: int = 0


@dataclass
class Publication:
    """One message."""

    life: Life
    topic: str
    at: float
    past: int
    key: str
    """It names the same message on two releases."""


class Record:
    """The lives and publications of a run, and its failures."""

    def __init__(self, plan: Plan, now: Callable[[], float]) -> None:
        self.plan = plan
        self.now = now
        self.has_one_order = protocols.stack(plan.stack).orders_plain_topics
        self.lives: list[Life] = []
        self.publications: list[Publication] = []
        self.in_topic = dict.fromkeys(TOPICS, 0)
        self.published_bytes = 0
        self.failures: dict[str, str] = {}
        """The first failure of each kind."""
        self.timeline: list[tuple[float, str]] = []
        self.counts = Counter[str]()
        self.history = History(now)

    def note(self, text: str) -> None:
        """Add a line to the timeline."""
        self.timeline.append((self.now(), text))

    def fail(self, kind: str, text: str) -> None:
        """Record a failure, unless one of its kind came before."""
        if kind not in self.failures:
            self.failures[kind] = f"at {self.now():.3f} s, {text}"
            self.note(f"FAILURE {kind}: {text}")

    def order_of(self, topic: str) -> str:
        """Return the name of the causal order to which `topic` belongs."""
        return "" if self.has_one_order else topic

    def publish(self, life: Life, topic: str, size: int, key: str) -> int:
        """Record that `publish` has returned, and return the number of the publication."""
        number = len(self.publications)
        order = self.order_of(topic)
        self.publications.append(Publication(life, topic, self.now(), life.seen.get(order, 0), key))
        life.seen[order] = life.seen.get(order, 0) | 1 << number
        life.own |= 1 << number
        self.in_topic[topic] |= 1 << number
        self.published_bytes += size
        return number

    @property
    def everything(self) -> int:
        """All publications so far."""
        return (1 << len(self.publications)) - 1

    def in_topics(self, topics: tuple[str, ...]) -> int:
        """Return the publications of these topics."""
        return sum(self.in_topic[topic] for topic in topics)

    def each(self, publications: int) -> Iterator[tuple[int, Publication]]:
        """Yield the bit and the record of each of a set of publications, the latest first."""
        while publications:
            number = publications.bit_length() - 1
            publications ^= 1 << number
            yield 1 << number, self.publications[number]

    def last(self, publications: int) -> Publication:
        """Return the latest of a set of publications, which must not be empty."""
        return self.publications[publications.bit_length() - 1]

    def describe(self, publications: int) -> str:
        """Return the latest of a set of publications in words."""
        last = self.last(publications)
        others = f" and {publications.bit_count() - 1} more" if publications.bit_count() > 1 else ""
        return f"what {last.life.label} has published to {last.topic} at {last.at:.3f} s{others}"
