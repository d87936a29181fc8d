"""Whatever a subscriber still has of a publisher's last wave, it objects to exactly the waves that reuse a number."""

from itertools import product
from types import SimpleNamespace

import pytest

from causalcast.protocols.earlier.subclasses import follow
from causalcast.protocols.earlier.vcube import EarlierReuseWatch
from causalcast.protocols.releases import CURRENT
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.recovery.expiry import LeftTopic
from causalcast.protocols.vcube.recovery.reuse import ReuseWatch
from causalcast.protocols.vcube.topic import PubSubTopic

COLUMN = 1
LONGEST = 4
VERSIONS = {"same": ((), b"old"), "payload": ((), b"new"), "barrier": ((2, 1), b"old")}


def wave(first, last, version="same"):
    *earlier, final = (Publication("p", "t", counter, *VERSIONS[version]) for counter in range(first, last + 1))
    return Publication("p", "t", last, final.past, final.payload, tuple(earlier))


def expire(topic):
    if COLUMN in topic.kept:
        topic.drop_wave(COLUMN)
    return topic


def leave(topic):
    return LeftTopic.of(topic).revived("t")


def get_an_old_copy(topic):
    topic.kept.setdefault(COLUMN, wave(1, 1))
    return topic


def wrong_verdicts(rules):
    watch = ReuseWatch(SimpleNamespace(column=0, repairer=SimpleNamespace(is_on=True)))
    follow(watch, EarlierReuseWatch, rules)
    histories = (each for length in range(4) for each in product((expire, leave, get_an_old_copy), repeat=length))
    for history, received, version in product(histories, range(1, LONGEST), VERSIONS):
        topic = PubSubTopic("t")
        topic.reach(COLUMN, received)
        topic.kept[COLUMN] = wave(1, received)
        for step in history:
            topic = step(topic)
        for first, last in product(range(1, received + 1), range(received, LONGEST + 1)):
            if bool(watch.objection(topic, wave(first, last, version), COLUMN)) != (version != "same"):
                yield history, received, version, first, last


def test_each_reused_number_gets_an_objection_and_no_duplicate_does():
    assert [*wrong_verdicts(CURRENT)] == []


@pytest.mark.parametrize("missed", [((expire,), 1, "payload", 1, 1), ((), 1, "payload", 1, 2)])
def test_the_rule_of_0_11_misses_an_expired_wave_and_a_longer_one(missed):
    assert missed in wrong_verdicts((0, 11, 0))
