"""Finds the *pair*: the side that sends the messages, and the side that gets them.

That is the two sides with the greatest `merit`: they share many values, few of which repeat, and their hints fit their
parts. The pair is proposed where the full reading is in doubt, and does not extend it. It never earns a verdict.
"""

from __future__ import annotations

import itertools
import math
import re
import statistics
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.audit.mapping.guess.hints import BROKER, CONSUMER, PUBLISHER
from causalcast.audit.mapping.guess.lives import ENDINGS, reading_with
from causalcast.audit.mapping.guess.shared import ValueForm, columns_in, in_same_order, shared_values
from causalcast.audit.mapping.guess.sides import NEARLY_ALL, Side, side_of, sides_in
from causalcast.audit.mapping.guess.words import TAKING, TROUBLE, event_meant_by
from causalcast.audit.mapping.patterns import VALUE
from causalcast.audit.mapping.promise import QUEUE_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterator, KeysView, Sequence

    from causalcast.audit.mapping.guess.kinds import ShapeSorter
    from causalcast.audit.mapping.guess.lives import Reading
    from causalcast.audit.mapping.guess.sample import SampleLine
    from causalcast.audit.mapping.guess.shared import Column

_MOST_PAIRS: Final = 200
_MOST_TRIED: Final = 10
"""The most pairs of one log whose order is looked at."""
_AS_GOOD: Final = 0.95
"""The share of the best merit from which on the plainer id is chosen."""
_MOST: Final = 0.8
_MOST_KINDS: Final = 2
"""The most kinds of lines for one event in a reading that is in doubt, and is still proposed in place of the pair."""
_LEAST_VALUES: Final = 2.5
"""The number of values up to which two sides may well share them by chance."""
_SAYS_SENT: Final = 4
_SAYS_TAKEN: Final = 2
"""The factors by which those values count if the verbs of a side fit its part."""
_COUNTER: Final = re.compile(r"\d{1,3}")
_OF_COUNTERS: Final = 1 / 4
"""The factor by which small numbers count, which any two counters share."""
_OF_FORMS: Final = {ValueForm.MEASURE: 1 / 2, ValueForm.WORDS: 1 / 4}
_EITHER: Final = "either"
"""The part of a line that leans to neither side."""
_IN_ORDER: Final = 0.2
"""The share of a pair's values that one log must show as sent before they are received."""
_RUN: Final = 3
"""So many values in a row on both sides are no chance."""
_SECOND: Final = 10**9


class Pair(NamedTuple):
    """The lines that send the messages, and one or two steps of their consumers."""

    sent: Side
    taken: list[Side]
    merit: float

    @property
    def says_sent(self) -> bool:
        """Whether the publisher's lines seem to say what they are."""
        return not self.sent.hints.isdisjoint({"published", PUBLISHER})

    @property
    def lines(self) -> list[KeysView[SampleLine]]:
        """The lines of each side."""
        return [side.mentions.keys() for side in (self.sent, *self.taken)]


def best_pairs(columns: Sequence[Column], known: str | None, reading: Reading | None) -> Iterator[Pair]:
    """Yield the pairs that show more than chance, the best first. No two have the same lines.

    With the `known` id of one message, both sides have it, and any merit will do. Where neither verbs nor names tell
    who publishes, the best `reading` does, since the clocks of two logs may differ by more than a message takes.
    """
    sides = sides_in([column for column in columns if known is None or known in column.first_lines], known)
    found = [
        Pair(sent, [taken], merit(sent, taken))
        for one, other in itertools.combinations(sides, 2)
        if _may_pair(one, other)
        for sent, taken in ((one, other), (other, one))
    ]
    found.sort(key=lambda pair: -pair.merit)
    found = [pair for pair in found[:_MOST_PAIRS] if known is not None or _shows_enough(pair.sent, pair.taken[0])]
    found = [pair for pair in found if is_no_chance(pair.sent, pair.taken[0])]
    senders = set() if reading is None else side_of(reading, "published").logs
    while found:
        as_good = [pair for pair in found if pair.merit >= _AS_GOOD * found[0].merit]
        best = max(as_good, key=lambda pair: _rank(pair, senders))
        yield best._replace(taken=[*best.taken, *_other_step(best.taken[0], sides)])
        found = [pair for pair in found if pair.lines != best.lines]


def pairs_by_hints(sample: Sequence[SampleLine], known: str | None, to_beat: float) -> list[Pair]:
    """Return the best pairs that only hints and the order of lines tell apart, as in a log that both sides write.

    There are none unless the best clearly has more than some merit. Each line then keeps its part as its `log`.
    """
    names = {line: (line.process, line.log) for line in sample}
    for line in sample:
        line.process = line.log = PUBLISHER if line.leaning > 0 else CONSUMER if line.leaning < 0 else _EITHER
    found = itertools.islice(best_pairs(columns_in(sample, known), known, None), _MOST_TRIED)
    pairs = [pair for pair in found if (pair.says_sent or _precedes_a_receipt(pair)) and _is_in_order(pair)]
    if pairs and _AS_GOOD * pairs[0].merit > to_beat:
        return pairs
    for line in sample:
        line.process, line.log = names[line]
    return []


def sender_of(taken: Side, columns: Sequence[Column]) -> Side | None:
    """Return the best of the sides that say that they publish what a consumer gets, if there is one."""
    senders = (side for side in sides_in(columns, None) if "published" in side.verbs and _may_pair(side, taken))
    pairs = [Pair(sent, [taken], merit(sent, taken)) for sent in senders]
    return max(pairs, key=lambda pair: (pair.merit, _rank(pair, set()))).sent if pairs else None


def merit(sent: Side, taken: Side) -> float:
    """Return the number of values that two sides share, weighed by what their words say."""
    common = sent.first_lines.keys() & taken.first_lines.keys()
    of_the_words = statistics.fmean(sent.as_sender[each] * taken.as_taker[each] for each in common)
    return _evidence(sent, taken) * of_the_words * math.sqrt(sent.purity * taken.purity)


def _shows_enough(sent: Side, taken: Side) -> bool:
    """Return whether two sides share enough values. One will do if both say what they do, and a few if neither does."""
    of_verbs = (_SAYS_SENT if "published" in sent.verbs else 1) * (1 if taken.verbs.isdisjoint(TAKING) else _SAYS_TAKEN)
    return sent.verbs.isdisjoint(TROUBLE) and _evidence(sent, taken) * of_verbs > _LEAST_VALUES


def _evidence(sent: Side, taken: Side) -> float:
    """Return the number of values that two sides share, where small numbers and words count less.

    So does a value that a side repeats: it is no id, or the side holds several steps of one message.
    """
    common = sent.first_lines.keys() & taken.first_lines.keys()
    form = min(sent.form, taken.form)
    rests = {_COUNTER.sub("", value, count=1) for value in common}
    # The phrase `order 17` shows no more than its number does.
    are_counters = rests == {""} or (form is ValueForm.PHRASE and len(rests) == 1 < len(common))
    of_values = _OF_COUNTERS if are_counters else _OF_FORMS.get(form, 1)
    return _shared_once(sent, taken) * of_values


def _shared_once(sent: Side, taken: Side) -> float:
    """Return the number of common values, divided by the geometric mean of how often the two sides repeat them."""
    if not (common := sent.first_lines.keys() & taken.first_lines.keys()):
        return 0
    repeats = math.prod(statistics.fmean(side.repeats[value] for value in common) for side in (sent, taken))
    return len(common) / math.sqrt(repeats)


def has_the_lines(reading: Reading, side: Side) -> bool:
    """Return whether nearly all lines of a side are steps of a reading, with or without an event."""
    lines = {line for step in reading.steps for line in step.kind.lines}
    return len(lines.intersection(side.mentions)) >= NEARLY_ALL * len(side.mentions)


def extends(reading: Reading, pair: Pair) -> bool:
    """Return whether a reading has what a pair has, and adds only a few kinds of lines that are likely to be events."""
    sent = side_of(reading, "published")
    ended = side_of(reading, *ENDINGS)
    taken = side_of(reading, *TAKING)
    # What a publisher logs of its own messages is a reply, unless all are peers of a broadcast.
    has_replies = not taken.logs.isdisjoint(pair.sent.logs) and not taken.logs <= sent.logs
    has_strays = any(len(step.lines) == 1 and not step.kind.verb for step in reading.of(*TAKING, *TROUBLE)) or any(
        step.kind.verb != "published" and pair.sent.mentions.keys().isdisjoint(step.kind.lines)
        for step in reading.of("published")
    )
    if has_replies or has_strays or any(len(reading.of(event)) > _MOST_KINDS for event in QUEUE_EVENTS):
        return False
    has_the_sender = len(sent.mentions.keys() & pair.sent.mentions.keys()) >= _MOST * len(pair.sent.mentions)
    return has_the_sender and _shared_once(sent, ended) >= _MOST * _shared_once(pair.sent, pair.taken[0])


def reading_of_pair(pair: Pair, sorter: ShapeSorter) -> Reading:
    """Return a pair as a reading. It is always in doubt, since a side may hold both successes and failures."""
    sent, *kinds = sorter.around([side.mentions for side in (pair.sent, *pair.taken)])
    reading = reading_with(sent, kinds[: len(pair.taken)], kinds[len(pair.taken) :])
    reading.doubts.append("only the lines that share the most ids are mapped: check them, and add those of failures")
    return reading


def is_no_chance(sent: Side, taken: Side) -> bool:
    """Return whether values are sent once each, or else arrive as they were sent.

    Values that repeat, such as temperatures, are also equal on both sides by chance. Where the logs hold different
    runs of a program, ids keep their order only a few at a time.
    """
    common = sent.first_lines.keys() & taken.first_lines.keys()
    if NEARLY_ALL * sum(sent.repeats[value] for value in common) <= len(common):
        return True
    if len(common) > 1 and in_same_order(sent.first_lines, taken.first_lines):
        return True
    mine = sent.runs(_RUN)
    theirs = taken.runs(_RUN)
    return len(mine & theirs) >= _RUN and 2 * len(mine & theirs) > min(len(mine), len(theirs))


def _precedes_a_receipt(pair: Pair) -> bool:
    """Return whether lines without hints may be the publisher's, and not a consumer's first step or a start-up.

    The later lines must say that they receive, and the ids must be no plain numbers, as those of processes are.
    """
    return "received" in pair.taken[0].verbs and not any(map(str.isdecimal, pair.sent.first_lines))


def _is_in_order(pair: Pair) -> bool:
    """Return whether a good share of a pair's values have a consumer's line after their first publication.

    A publisher may log its broker's confirmation late. But a consumer that hands messages on always gets them first.
    """
    sent, (taken, *_), _ = pair
    moments = {value: (line.time, line.place) for value, line in sent.first_lines.items() if value in taken.first_lines}
    later = {
        each.value
        for line, each in taken.mentions.items()
        if each.value in moments and moments[each.value] < (line.time, line.place)
    }
    return len(later) > _IN_ORDER * len(moments)


def _may_pair(one: Side, other: Side) -> bool:
    """Return whether two sides share values across logs, in other words than those of one client library."""
    is_apart = one.logs.isdisjoint(other.logs) and one.words != other.words
    shared = shared_values(one.first_lines, other.first_lines) if is_apart else 0
    if shared != 1:
        return shared > 1
    (value,) = one.first_lines.keys() & other.first_lines.keys()
    return bool(one.verbs and other.verbs and VALUE.fullmatch(value))


def _rank(pair: Pair, senders: set[str]) -> tuple[float, ...]:
    """Order pairs of nearly the same merit: by their direction, their lag, their id, and their lines.

    Of a publisher's lines, the best names the broker, and comes last, as a confirmation does.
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
    has_verbs = sum(any(map(event_meant_by, side.words)) for side in (sent, taken))
    are_fields = sum(isinstance(side.mentions[side.first_lines[min(common)]].slot, str) for side in (sent, taken))
    of_the_sender = (BROKER in sent.hints, first.place, sent.leading_words, len(sent.first_lines))
    of_the_taker = (taken.leading_words, len(taken.first_lines))
    return *of_the_direction, -slowness, *of_the_id, has_verbs, len(common), *of_the_sender, *of_the_taker, are_fields


def _other_step(taken: Side, sides: Sequence[Side]) -> list[Side]:
    """Return a side of the same consumer with most of its ids and another verb, as `Done` beside `Got`, if any."""
    steps = {}
    for side in sides:
        common = side.first_lines.keys() & taken.first_lines.keys()
        is_a_step = 2 * len(common) > max(len(side.first_lines), len(taken.first_lines))
        says_more = side.verbs.intersection(TAKING) and side.verbs.isdisjoint(taken.verbs.union(TROUBLE))
        is_beside = side.logs <= taken.logs and side.mentions.keys().isdisjoint(taken.mentions)
        if is_a_step and says_more and is_beside and all(side.repeats[each] <= taken.repeats[each] for each in common):
            steps[side] = (len(common), len(side.words))
    return [max(steps, key=steps.__getitem__)] if steps else []
