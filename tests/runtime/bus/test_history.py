"""After an eviction, a bus announces each topic that may lack a message, and no other while its table is not full."""

import random
from types import SimpleNamespace

import pytest

from causalcast.runtime.bus import history as module
from causalcast.runtime.bus.history import ALL_TOPICS, History


def tag(origin, counter):
    return SimpleNamespace(origin=origin, counter=counter)


def group_that_has(counts):
    """Return the test of a group that has these numbers of each origin's messages, which were sent without a topic."""
    return lambda origin, topic, counter: topic == "" and counter > counts[origin]


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("entries", [6, 100])
def test_every_lost_topic_is_announced_and_no_topic_without_a_loss(seed, entries, limits):
    limits(module, ENTRIES=entries)
    chance = random.Random(seed)
    history = History()
    sent = {origin: [] for origin in "abc"}
    for _ in range(12):
        origin = chance.choice("abc")
        sent[origin].append(chance.sample("uvwxyz", 2))
        history.add_mixed(tag(origin, len(sent[origin])), sent[origin][-1])
        assert len(history.last) <= entries
        for lacking in range(3):
            counts = {name: len(keys) - lacking * (name == origin) for name, keys in sent.items()}
            lost = {key for keys in sent[origin][max(counts[origin], 0) :] for key in keys}
            announced = history.lost_topics(group_that_has(counts))
            assert history.has_lost(origin, group_that_has(counts)) == bool(lost)
            assert announced == lost or (lost and entries == 6 and announced == {ALL_TOPICS})


def test_a_full_table_is_exact_and_one_more_entry_gives_up_only_its_older_half(limits):
    limits(module, ENTRIES=4)
    history = History()
    for counter, key in enumerate("wxyz", 1):
        history.add_mixed(tag("a", counter), key)
    assert history.lost_topics(group_that_has({"a": 0})) == {*"wxyz"}
    history.add_mixed(tag("a", 5), "v")
    assert history.lost_topics(group_that_has({"a": 1})) == {ALL_TOPICS}
    assert history.lost_topics(group_that_has({"a": 2})) == {*"yzv"}


def test_a_dropped_message_still_counts_after_an_older_one_of_its_origin_is_dropped(limits):
    limits(module, ENTRIES=4)
    history = History()
    for counter, key in enumerate("wxywz", 1):  # the entry of w stays first
        history.add_mixed(tag("a", counter), key)
    history.add_mixed(tag("b", 1), "v")
    assert history.lost_topics(group_that_has({"a": 3, "b": 1})) == {ALL_TOPICS}


def test_a_lost_own_message_counts_after_its_entry_is_dropped(limits):
    limits(module, ENTRIES=4)
    history = History()
    for counter, key in enumerate("wxyzw", 1):
        history.add_mixed(tag("a", counter), key)
    history.add_mixed(tag("b", 1), "v")
    assert history.has_lost("a", group_that_has({"a": 4}))
    assert not history.has_lost("a", group_that_has({"a": 5}))


def test_only_the_latest_origins_of_dropped_entries_are_kept(limits):
    limits(module, ENTRIES=4)
    history = History()
    for number in range(21):
        history.add_mixed(tag(number, 1), "t")
    asked = set()
    history.lost_topics(lambda origin, *_: asked.add(origin))
    assert asked == {*range(14, 21)}


def test_a_loss_is_found_by_origin_topic_and_number():
    history = History()
    history.last |= {("a", "t", "t"): 3, ("a", "u", "u"): 1, ("b", "t", "t"): 7}

    def lacks(*message):
        return lambda *asked: asked == message

    assert history.has_lost("a", lacks("a", "t", 3))
    assert not history.has_lost("a", lacks("b", "t", 7))
    assert history.lost_topics(lacks("a", "u", 1)) == {"u"}
