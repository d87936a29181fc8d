"""Divides the columns of a sample into *sides*: the candidates for the lines that send messages, or that get them.

The lines of a busy service have too many wordings for each to be understood. A side needs only one word:

    orders.log    [http-3] Order o17 of Ann Lee published
    orders.log    [http-3] Saved order o17
    billing.log   [pool-1] Got order o17: RED MUG

A side is all lines that have one word, and a value in one column: here `published` with the column `Order`, and `Got`
with `order`. Where the word before the value varies, the column is the first value of each line, or a later one.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.guess.shared import Mention, ValueForm
from causalcast.audit.mapping.guess.words import TROUBLE, side_named_by
from causalcast.audit.mapping.patterns import service_of
from causalcast.audit.mapping.promise import QUEUE_EVENTS

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator, Sequence

    from causalcast.audit.mapping.guess.lives import Reading
    from causalcast.audit.mapping.guess.sample import SampleLine
    from causalcast.audit.mapping.guess.shared import Column

_MOST_WORDS: Final = 20
"""The most words by which the lines of one column are divided."""
_MOST_SIDES: Final = 300
NEARLY_ALL: Final = 0.9
_AS_SENDER: Final = 4.0
_AS_TAKER: Final = 2.0
"""The factors by which each point of a line's leaning speaks for its being the publisher's, and a consumer's."""
_OF_A_REPLY: Final = 1 / 3
_OF_TROUBLE: Final = 1 / 32
"""The factors for a line that follows its own log's publication of the value, and for one that speaks of failure."""
_OF_THE_OTHER_NAME: Final = 1 / 8
"""The factor for a log that is named like the other part. A `receiver` of requests may well publish."""


@dataclass(eq=False)
class Side:
    """Lines that say the same about their values, in the order of the sample."""

    mentions: dict[SampleLine, Mention]
    form: ValueForm = ValueForm.NAME
    is_called_id: bool = False
    replies: Container[tuple[SampleLine, str]] = ()
    """The lines that have a value after their own log has published it, each with that value."""

    @cached_property
    def first_lines(self) -> dict[str, SampleLine]:
        """The first line with each value."""
        return {mention.value: line for line, mention in reversed(self.mentions.items())}

    @cached_property
    def repeats(self) -> dict[str, int]:
        """How often each value stands in one log, at most."""
        uses = Counter((mention.value, line.log) for line, mention in self.mentions.items())
        return {value: number for (value, _), number in reversed(uses.most_common())}

    @cached_property
    def logs(self) -> set[str]:
        """The logs with the lines."""
        return {line.log for line in self.mentions}

    @cached_property
    def words(self) -> frozenset[str]:
        """The words that all lines have."""
        return frozenset.intersection(*{line.words for line in self.mentions})

    @cached_property
    def leading_words(self) -> int:
        """How many of the `words` stand before the value. Those name the type of a message, and later ones its data."""
        line, mention = next(iter(self.mentions.items()))
        return len(
            self.words.intersection(line.tokens.texts[: mention.slot if isinstance(mention.slot, int) else None])
        )

    @cached_property
    def hints(self) -> set[str]:
        """The hints that nearly all lines have."""
        uses = Counter(hint for line in self.mentions for hint in line.hints)
        return {hint for hint, number in uses.items() if number >= NEARLY_ALL * len(self.mentions)}

    @cached_property
    def verbs(self) -> set[str]:
        """The events among the `hints`."""
        return self.hints.intersection(QUEUE_EVENTS)

    @cached_property
    def as_sender(self) -> dict[str, float]:
        """The factor by which the line of each value counts as the publisher's."""
        return self._fits(_AS_SENDER, -1)

    @cached_property
    def as_taker(self) -> dict[str, float]:
        """The factor by which the line of each value counts as a consumer's."""
        fits = self._fits(1 / _AS_TAKER, 1)
        replies = (value for value, line in self.first_lines.items() if (line, value) in self.replies)
        return fits | {value: _OF_A_REPLY * fits[value] for value in replies}

    def _fits(self, factor: float, other_part: int) -> dict[str, float]:
        of_the_name = _OF_THE_OTHER_NAME if all(_part_named_by(log) == other_part for log in self.logs) else 1
        return {
            value: of_the_name * factor**line.leaning * (1 if line.hints.isdisjoint(TROUBLE) else _OF_TROUBLE)
            for value, line in self.first_lines.items()
        }

    @cached_property
    def purity(self) -> float:
        """The share of the lines that bring a new value to their log. It is low where unrelated lines are mixed in."""
        return len({(each.value, line.log) for line, each in self.mentions.items()}) / len(self.mentions)

    def runs(self, length: int) -> set[tuple[str, ...]]:
        """Return each `length` values that follow each other in one log."""
        by_log: dict[str, list[str]] = {}
        for line in sorted(self.mentions, key=lambda each: each.place):
            by_log.setdefault(line.log, []).append(self.mentions[line].value)
        return {tuple(some[at : at + length]) for some in by_log.values() for at in range(len(some) - length + 1)}


def _part_named_by(log: str) -> int:
    """Return what `side_named_by` does. `worker` may be any thread in a line, but its log is a consumer's."""
    return side_named_by(log) or -("worker" in log.lower())


def side_of(reading: Reading, *events: str) -> Side:
    """Return the lines of some events of a reading."""
    return Side({line: Mention(message, 0) for message, line in reading.lines(*events)})


def sides_in(columns: Sequence[Column], known: str | None) -> list[Side]:
    """Return the sides that have the most values of two logs, and the `known` id of one message if there is one."""
    pairs = {(mention.value, line.log) for column in columns for line, mention in column.mentions.items()}
    crossing = {value for value, logs in Counter(value for value, _ in pairs).items() if logs > 1}

    def promise(side: Side) -> float:
        values = crossing.intersection(side.first_lines)
        fits = (max(side.as_sender[each], side.as_taker[each]) / math.sqrt(side.repeats[each]) for each in values)
        return sum(fits) * math.sqrt(side.purity)

    replies = _replies(columns, crossing)
    sides = (replace(side, replies=replies) for column in columns for side in _divided(column, crossing))
    return sorted((side for side in sides if known is None or known in side.first_lines), key=promise)[-_MOST_SIDES:]


def _replies(columns: Sequence[Column], crossing: set[str]) -> set[tuple[SampleLine, str]]:
    """Return each line with a `crossing` value that its own log has published before, and has not got before that."""
    mentions = {
        (line, each.value) for column in columns for line, each in column.mentions.items() if each.value in crossing
    }
    has_sent: dict[tuple[str, str], bool] = {}
    replies = set()
    for line, value in sorted(mentions, key=lambda each: (each[0].time, each[0].place)):
        if has_sent.get((line.log, value)):
            replies.add((line, value))
        elif not line.hints.isdisjoint({"published", "received"}):
            has_sent.setdefault((line.log, value), line.leaning > 0)
    return replies


def _divided(column: Column, crossing: set[str]) -> Iterator[Side]:
    """Yield the lines of a column that have one word, for the words of most lines with a `crossing` value.

    Where several services use a word, the lines of each are a side too, if another word sets them apart.
    """
    uses = _word_uses(line for line, mention in column.mentions.items() if mention.value in crossing)
    wordings = {line.words for line in column.mentions} if uses else ()
    seen: set[frozenset[str]] = set()
    for word in sorted(uses, key=lambda each: (-uses[each], each)):
        common = frozenset.intersection(*(words for words in wordings if word in words))
        if common in seen:
            continue
        if len(seen) == _MOST_WORDS:
            return
        seen.add(common)
        whole = {line: mention for line, mention in column.mentions.items() if word in line.words}
        yield Side(whole, column.form, column.is_called_id)
        services = {log: service_of(log) for log in {line.log for line in whole}}
        for service in sorted(set(services.values())) if 1 < len(set(services.values())) <= _MOST_WORDS else ():
            own = {line: mention for line, mention in whole.items() if services[line.log] == service}
            side = Side(own, column.form, column.is_called_id)
            if not any(side.words <= line.words for line in whole if line not in own):
                yield side


def _word_uses(lines: Iterable[SampleLine]) -> Counter[str]:
    uses = Counter[str]()
    for words, number in Counter(line.words for line in lines).items():
        uses.update(dict.fromkeys(words, number))
    return uses
