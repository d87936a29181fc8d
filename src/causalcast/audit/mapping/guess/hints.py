"""What a single line says about its writer's part: whether it is a publisher's line or a consumer's.

A *hint* is the event of a verb, or one of `PUBLISHER`, `CONSUMER` and `BROKER`. Those three come from the names of
loggers and threads, and from a few phrases, so a line needs no verb that the guess knows:

    [http-3] shop.OrderProducer : Order o17                PUBLISHER
    [http-3] shop.Orders : Order o17 added to the queue    PUBLISHER, BROKER
    [pool-1] shop.OrderListener : Sent a mail for o17      CONSUMER, published

The *leaning* of a line is the sum of the points of its hints. In the last line they cancel out.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.guess.words import event_meant_by, is_plain_word, side_named_by

if TYPE_CHECKING:
    from collections.abc import Iterable

PUBLISHER: Final = "publisher"
CONSUMER: Final = "consumer"
BROKER: Final = "broker"
_POINTS: Final = {"published": 2, PUBLISHER: 0.5, "acknowledged": -1, "received": -2, CONSUMER: -2}
_BROKERS: Final = r"kafka|rabbit|mq|topic|queue|exchange"
_OF_A_BROKER: Final = re.compile(_BROKERS, re.IGNORECASE)
_PHRASES: Final = {
    PUBLISHER: re.compile(
        rf"\b(?:delivered to|creat(?:ed|ing)|put|scheduled|submitted)\b|\bto (?:the )?(?:{_BROKERS})", re.IGNORECASE
    ),
    CONSUMER: re.compile(rf"\bfrom (?:the )?(?:{_BROKERS})", re.IGNORECASE),
}


def hints_of(text: str, words: Iterable[str], names: Iterable[str]) -> frozenset[str]:
    """Return the hints of a line's text, of the words of its sentence, and of all its names and words."""
    verbs = filter(None, map(event_meant_by, filter(is_plain_word, words)))
    of_phrases = (part for part, phrases in _PHRASES.items() if phrases.search(text))
    return frozenset(verbs).union(of_phrases, *map(_hints_of_name, names))


def leaning_of(hints: Iterable[str]) -> float:
    """Return how much some hints speak for a publisher's line, if that is positive, or else for a consumer's."""
    return sum(_POINTS.get(hint, 0) for hint in hints)


@lru_cache(maxsize=4096)
def _hints_of_name(name: str) -> frozenset[str]:
    """Return `BROKER` and `PUBLISHER` for `shop.KafkaOrderProducer`. `sendOrder` is a name, but `sent` is a verb."""
    side = side_named_by(name)
    if is_plain_word(name) and "." not in name and event_meant_by(name):
        side = 0
    elif not side and "." not in name and event_meant_by(name) == "published":
        side = 1
    found = {PUBLISHER: side > 0, CONSUMER: side < 0, BROKER: _OF_A_BROKER.search(name)}
    return frozenset(hint for hint, is_found in found.items() if is_found)
