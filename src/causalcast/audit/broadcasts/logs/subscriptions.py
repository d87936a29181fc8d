"""A subscription in a trace names a topic, or a pattern in the syntax of a broker.

The `topic` of a `subscribe` or `unsubscribe` may be a pattern:

| `--wildcards` | Separator | One level | More levels | Example |
|---|---|---|---|---|
| `nats` | `.` | `*` | a last `>`: one or more | `order.*` |
| `mqtt` | `/` | `+` | a last `#`: none or more | `house/+/door` |
| `amqp` | `.` | `*` | `#`: none or more | `order.#` |
| `glob` | | | `*`, `?` and `[...]` match characters, dots too | `order*` |
| `none` | | | | every subscription is a name |

With `auto`, each subscription is read in the first syntax of this table whose wildcard it contains, unless it is
exactly the topic of some message.
"""

import fnmatch
import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from causalcast.audit.rules import Wildcards

_SHARED: Final = re.compile(r"\$share/[^/]+/(?=.)")
_GLOB: Final = re.compile(r"[*?\[]")


@dataclass(frozen=True, slots=True)
class _Levels:
    """A syntax whose wildcards stand for whole levels of a name.

    The wildcard `one` matches one level, and `many` matches `least` or more.
    """

    separator: str
    one: str
    many: str
    least: int
    anywhere: bool = False
    """Whether `many` may stand before the last level."""

    def is_pattern(self, name: str) -> bool:
        levels = name.split(self.separator)
        return (self.one in levels or self.many in levels) and (self.anywhere or self.many not in levels[:-1])

    def prefix(self, pattern: str) -> str:
        levels = pattern.split(self.separator)
        return self.separator.join(takewhile(lambda level: level not in (self.one, self.many), levels))

    def matches(self, pattern: str, topic: str) -> bool:
        """Follow all ways of matching at once, so that no pattern costs more than its levels times the topic's."""
        levels = topic.split(self.separator)
        reached = {0}
        for wanted in pattern.split(self.separator):
            if wanted == self.many and reached:
                reached = set(range(min(reached) + self.least, len(levels) + 1))
            else:
                reached = {at + 1 for at in reached if at < len(levels) and wanted in (self.one, levels[at])}
        return len(levels) in reached


_SYNTAXES: Final = {
    "nats": _Levels(".", "*", ">", 1),
    "mqtt": _Levels("/", "+", "#", 0),
    "amqp": _Levels(".", "*", "#", 0, anywhere=True),
}


@dataclass(frozen=True, slots=True)
class TopicSubscriptions:
    """The subscriptions of all logs, with each pattern resolved to the topics that it matches."""

    used: bool = False
    """Whether any process subscribes to anything."""
    to_group: bool = False
    """Whether any process subscribes to the group itself, which is the topic without a name."""
    patterns: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The topics that each pattern matches."""
    syntaxes: dict[str, str] = field(default_factory=dict)
    """The syntax that each pattern was read in."""
    unmatched: tuple[str, ...] = ()
    """Subscriptions that stand for no topic with a message."""

    @classmethod
    def of(
        cls, subscribed: Collection[str], left: Collection[str], topics: Iterable[str], how: Wildcards
    ) -> TopicSubscriptions:
        """Match the names in `subscribe` and `unsubscribe` rows with `topics`.

        A pattern is compared only with the topics that begin as it does.
        """
        known = set(topics)
        ordered = sorted(known - {""})
        patterns = {}
        syntaxes = {}
        for name in sorted({*subscribed, *left}):
            may_be_pattern = how != "auto" or name not in known
            # Brokers refuse to publish to a pattern, so what was published to is a name.
            if may_be_pattern and (syntax := _syntax_of(name, how)) is not None:
                patterns[name] = _matching(name, syntax, ordered)
                syntaxes[name] = syntax
        unmatched = tuple(sorted(name for name in subscribed if name and not patterns.get(name, name in known)))
        return cls(bool(subscribed), "" in subscribed, patterns, syntaxes, unmatched)

    def needed_for(self, topic: str) -> bool:
        """Return whether only subscribers are members of a topic."""
        return self.used if topic else self.to_group

    def topics_of(self, name: str) -> tuple[str, ...]:
        """Return the topics that a subscription stands for."""
        return self.patterns.get(name, (name,))

    def is_shared(self, name: str) -> bool:
        """Return whether a name is a shared subscription of MQTT, whose messages go to only one subscriber."""
        return name in self.patterns and _SHARED.match(name) is not None


def _syntax_of(name: str, how: Wildcards) -> str | None:
    """Return the syntax in which a subscription is a pattern, `None` where it is a name."""
    if how in ("auto", "mqtt") and _SHARED.match(name):
        return "mqtt"
    for syntax, levels in _SYNTAXES.items():
        if how in ("auto", syntax) and levels.is_pattern(name):
            # `*.#` has a wildcard of NATS too.
            amqp = how == "auto" and syntax == "nats" and "#" in name.split(".")
            return "amqp" if amqp else syntax
    return "glob" if how in ("auto", "glob") and _GLOB.search(name) else None


def _matching(pattern: str, syntax: str, topics: Sequence[str]) -> tuple[str, ...]:
    """Return those of the sorted `topics` that a pattern matches."""
    if syntax == "mqtt" and (shared := _SHARED.match(pattern)):
        pattern = pattern[shared.end() :]
    matches: Callable[[str, str], bool] = _matches_glob
    prefix = _GLOB.split(pattern)[0]
    if levels := _SYNTAXES.get(syntax):
        matches = levels.matches
        prefix = levels.prefix(pattern)
    following = (topics[at] for at in range(bisect_left(topics, prefix), len(topics)))
    found = (topic for topic in takewhile(lambda topic: topic.startswith(prefix), following) if matches(pattern, topic))
    # MQTT keeps the broker's own topics from patterns that begin with a wildcard.
    return tuple(topic for topic in found if prefix or syntax != "mqtt" or not topic.startswith("$"))


def _matches_glob(pattern: str, topic: str) -> bool:
    return fnmatch.fnmatchcase(topic, pattern.replace("[^", "[!"))
