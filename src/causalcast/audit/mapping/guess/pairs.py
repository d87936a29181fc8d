"""Finds the *pair*: the lines of one log that send a value, and the lines of another that get it.

The lines of a busy service have too many wordings for each to be understood. A pair needs only one word on each side:

    orders.log    [http-3] Order o17 of Ann Lee published
    orders.log    [http-3] Saved order o17
    billing.log   [pool-1] Got order o17: RED MUG

A *side* is all lines that have one word, and a value in one column: here `published` with the column `Order`, and `Got`
with `order`. Where the word before the value varies, the column is the first value of each line, or a later one.
Whatever else those lines hold has no say. The pair is the two sides with the greatest `merit`.
"""

from __future__ import annotations

import itertools
import math
import re
import statistics
from collections import Counter
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.audit.mapping.guess.kinds import ShapeSorter
from causalcast.audit.mapping.guess.lives import ENDINGS, reading_with
from causalcast.audit.mapping.guess.shared import Mention, ValueForm, in_same_order, shared_values
from causalcast.audit.mapping.guess.words import event_meant_by, side_named_by
from causalcast.audit.mapping.patterns import VALUE, service_of
from causalcast.audit.mapping.promise import QUEUE_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, KeysView, Sequence

    from causalcast.audit.mapping.guess.lives import Reading
    from causalcast.audit.mapping.guess.sample import SampleLine
    from causalcast.audit.mapping.guess.shared import Column

_MOST_WORDS: Final = 20
"""The most words by which the lines of one column are divided."""
_MOST_SIDES: Final = 300
_MOST_PAIRS: Final = 200
_AS_GOOD: Final = 0.95
"""The share of the best merit from which on the plainer id is chosen."""
_NEARLY_ALL: Final = 0.9
_MOST: Final = 0.8
_MOST_KINDS: Final = 2
"""The most kinds of lines for one event in a reading that is in doubt, and is still proposed in place of the pair."""
_LEAST_MERIT: Final = 2.5
"""The merit below which two sides may well share their values by chance."""
_SAYS_SENT: Final = 4
_SAYS_TAKEN: Final = 2
_SAYS_OTHERWISE: Final = 1 / 2
_OF_TROUBLE: Final = 1 / 8
"""The factors by which a side counts if its verbs fit its part, fit the other part, or speak of failure."""
_OF_THE_OTHER_NAME: Final = 1 / 4
"""The factor for a log that is named like the other part. A `receiver` of requests may well publish."""
_COUNTER: Final = re.compile(r"\d{1,3}")
_OF_COUNTERS: Final = 1 / 4
_OF_WORDS: Final = 1 / 2
"""The factors by which small numbers count, which any two counters share, and words or measures."""
_RUN: Final = 3
"""So many values in a row on both sides are no chance."""
_SECOND: Final = 10**9
_TROUBLE: Final = frozenset({"failed", "retried", "dead_lettered", "aborted"})
_TAKING: Final = frozenset({"received", "acknowledged"})


@dataclass(eq=False)
class Side:
    """Lines that say the same about their values, in the order of the sample."""

    mentions: dict[SampleLine, Mention]
    form: ValueForm = ValueForm.NAME
    is_called_id: bool = False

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
    def verbs(self) -> set[str]:
        """The events that the words of nearly all lines seem to mean."""
        uses = Counter[str]()
        for words, number in Counter(line.words for line in self.mentions).items():
            uses.update(dict.fromkeys(filter(None, map(event_meant_by, words)), number))
        return {verb for verb, number in uses.items() if number >= _NEARLY_ALL * len(self.mentions)}

    @cached_property
    def as_sender(self) -> float:
        """The factor by which the side counts as the publisher's."""
        of_verbs = _SAYS_SENT if "published" in self.verbs else _SAYS_OTHERWISE if "received" in self.verbs else 1
        return self._unless_against(of_verbs, -1)

    @cached_property
    def as_taker(self) -> float:
        """The factor by which the side counts as a consumer's."""
        of_verbs = _SAYS_TAKEN if _TAKING & self.verbs else _SAYS_OTHERWISE if "published" in self.verbs else 1
        return self._unless_against(of_verbs, 1)

    def _unless_against(self, of_verbs: float, other_part: int) -> float:
        """Return the factor of the verbs, or less for lines of failures and for logs named like the other part."""
        is_misnamed = all(side_named_by(log) == other_part for log in self.logs)
        return (_OF_TROUBLE if _TROUBLE & self.verbs else of_verbs) * (_OF_THE_OTHER_NAME if is_misnamed else 1)

    def runs(self) -> set[tuple[str, ...]]:
        """Return each `_RUN` values that follow each other in one log."""
        by_log: dict[str, list[str]] = {}
        for line in sorted(self.mentions, key=lambda each: each.place):
            by_log.setdefault(line.log, []).append(self.mentions[line].value)
        return {tuple(some[at : at + _RUN]) for some in by_log.values() for at in range(len(some) - _RUN + 1)}


class Pair(NamedTuple):
    """The lines that send the messages, and one or two steps of their consumers."""

    sent: Side
    taken: list[Side]
    merit: float

    @property
    def lines(self) -> list[KeysView[SampleLine]]:
        """The lines of each side."""
        return [side.mentions.keys() for side in (self.sent, *self.taken)]


def best_pairs(columns: Sequence[Column], known: str | None, reading: Reading | None) -> Iterator[Pair]:
    """Yield the pairs that show more than chance, the best first. No two have the same lines.

    With the `known` id of one message, both sides have it, and any merit will do. Where neither verbs nor names tell
    who publishes, the best `reading` does, since the clocks of two logs may differ by more than a message takes.
    """
    sides = _sides([column for column in columns if known is None or known in column.first_lines], known)
    found = [
        Pair(sent, [taken], merit(sent, taken))
        for one, other in itertools.combinations(sides, 2)
        if _may_pair(one, other)
        for sent, taken in ((one, other), (other, one))
    ]
    found.sort(key=lambda pair: -pair.merit)
    least = _LEAST_MERIT if known is None else 0
    found = [pair for pair in found[:_MOST_PAIRS] if pair.merit > least and is_no_chance(pair.sent, pair.taken[0])]
    senders = set() if reading is None else side_of(reading, "published").logs
    while found:
        as_good = [pair for pair in found if pair.merit >= _AS_GOOD * found[0].merit]
        best = max(as_good, key=lambda pair: _rank(pair, senders))
        yield best._replace(taken=[*best.taken, *itertools.islice(_other_steps(best.taken[0], sides), 1)])
        found = [pair for pair in found if pair.lines != best.lines]


def merit(sent: Side, taken: Side) -> float:
    """Return the number of values that two sides share, weighed by what their words say.

    A value that a side repeats counts less: it is no id, or the side holds several steps of one message.
    """
    common = sent.first_lines.keys() & taken.first_lines.keys()
    is_weak = min(sent.form, taken.form) <= ValueForm.WORDS
    of_values = _OF_COUNTERS if all(map(_COUNTER.fullmatch, common)) else _OF_WORDS if is_weak else 1
    return _shared_once(sent, taken) * sent.as_sender * taken.as_taker * of_values


def _shared_once(sent: Side, taken: Side) -> float:
    """Return the number of common values, divided by the geometric mean of how often the two sides repeat them."""
    if not (common := sent.first_lines.keys() & taken.first_lines.keys()):
        return 0
    repeats = math.prod(statistics.fmean(side.repeats[value] for value in common) for side in (sent, taken))
    return len(common) / math.sqrt(repeats)


def side_of(reading: Reading, *events: str) -> Side:
    """Return the lines of some events of a reading."""
    return Side({line: Mention(message, 0) for message, line in reading.lines(*events)})


def has_the_lines(reading: Reading, side: Side) -> bool:
    """Return whether nearly all lines of a side are steps of a reading, with or without an event."""
    lines = {line for step in reading.steps for line in step.kind.lines}
    return len(lines.intersection(side.mentions)) >= _NEARLY_ALL * len(side.mentions)


def extends(reading: Reading, pair: Pair) -> bool:
    """Return whether a reading ends most of the messages that a pair has, with few kinds of lines for each event."""
    sent = side_of(reading, "published")
    ended = side_of(reading, *ENDINGS)
    # What a publisher logs of its own messages is a reply, unless all are peers of a broadcast.
    has_replies = not ended.logs.isdisjoint(pair.sent.logs) and not ended.logs <= sent.logs
    if has_replies or any(len(reading.of(event)) > _MOST_KINDS for event in QUEUE_EVENTS):
        return False
    mine = _shared_once(sent, ended) * sent.as_sender
    return mine >= _MOST * _shared_once(pair.sent, pair.taken[0]) * pair.sent.as_sender


def reading_of_pair(pair: Pair, sample: Sequence[SampleLine]) -> Reading:
    """Return a pair as a reading. It is always in doubt, since a side may hold both successes and failures."""
    sent, *kinds = ShapeSorter(sample).around([side.mentions for side in (pair.sent, *pair.taken)])
    reading = reading_with(sent, kinds[: len(pair.taken)], kinds[len(pair.taken) :])
    reading.doubts.append("only the lines that share the most ids are mapped: check them, and add those of failures")
    return reading


def is_no_chance(sent: Side, taken: Side) -> bool:
    """Return whether values are sent once each, or else arrive as they were sent.

    Values that repeat, such as temperatures, are also equal on both sides by chance. Where the logs hold different
    runs of a program, ids keep their order only a few at a time.
    """
    common = sent.first_lines.keys() & taken.first_lines.keys()
    if _NEARLY_ALL * sum(sent.repeats[value] for value in common) <= len(common):
        return True
    if len(common) > 1 and in_same_order(sent.first_lines, taken.first_lines):
        return True
    mine = sent.runs()
    theirs = taken.runs()
    return len(mine & theirs) >= _RUN and 2 * len(mine & theirs) > min(len(mine), len(theirs))


def _word_uses(lines: Iterable[SampleLine]) -> Counter[str]:
    uses = Counter[str]()
    for words, number in Counter(line.words for line in lines).items():
        uses.update(dict.fromkeys(words, number))
    return uses


def _sides(columns: Sequence[Column], known: str | None) -> list[Side]:
    """Return the sides that have the most values of two logs."""
    pairs = {(mention.value, line.log) for column in columns for line, mention in column.mentions.items()}
    crossing = {value for value, logs in Counter(value for value, _ in pairs).items() if logs > 1}

    def promise(side: Side) -> float:
        repeats = [side.repeats[value] for value in crossing.intersection(side.first_lines)]
        return len(repeats) / math.sqrt(statistics.fmean(repeats or [1])) * max(side.as_sender, side.as_taker)

    sides = (side for column in columns for side in _divided(column, crossing))
    return sorted((side for side in sides if known is None or known in side.first_lines), key=promise)[-_MOST_SIDES:]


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


def _may_pair(one: Side, other: Side) -> bool:
    """Return whether two sides share values across logs, in other words than those of one client library."""
    is_apart = one.logs.isdisjoint(other.logs) and one.words != other.words
    shared = shared_values(one.first_lines, other.first_lines) if is_apart else 0
    if shared != 1:
        return shared > 1
    (value,) = one.first_lines.keys() & other.first_lines.keys()
    return bool(one.verbs and other.verbs and VALUE.fullmatch(value))


def _rank(pair: Pair, senders: set[str]) -> tuple[float, ...]:
    """Order pairs of nearly the same merit: by their direction, their lag, their id, and the publisher's line.

    Of a publisher's lines, the best names a topic, is the most specific, and comes last, as a confirmation does.
    """
    sent, (taken,), _ = pair
    common = sent.first_lines.keys() & taken.first_lines.keys()
    lag = statistics.median(taken.first_lines[value].time - sent.first_lines[value].time for value in common)
    first = sent.first_lines[min(common)]
    form = min(sent.form, taken.form)
    is_called_id = sent.is_called_id or taken.is_called_id
    of_the_direction = (sent.logs <= senders, lag >= 0)
    slowness = int(math.log10(1 + abs(lag) / _SECOND))  # a later request may well name the same id
    of_the_id = (form >= ValueForm.PHRASE, is_called_id, form)
    of_the_line = (bool(first.topic), len(sent.words), first.place)
    return *of_the_direction, -slowness, *of_the_id, pair.merit, *of_the_line


def _other_steps(taken: Side, sides: Sequence[Side]) -> Iterator[Side]:
    """Yield the sides of the same consumer that have most of its ids and another verb, as `Got` beside `Done`."""
    for side in reversed(sides):
        common = side.first_lines.keys() & taken.first_lines.keys()
        is_a_step = 2 * len(common) > max(len(side.first_lines), len(taken.first_lines))
        says_more = _TAKING & side.verbs and side.verbs.isdisjoint(taken.verbs | _TROUBLE)
        is_beside = side.logs <= taken.logs and side.mentions.keys().isdisjoint(taken.mentions)
        if is_a_step and says_more and is_beside and all(side.repeats[each] <= taken.repeats[each] for each in common):
            yield side
