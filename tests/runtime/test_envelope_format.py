"""Each form of envelope yields the same publications, with the same ids, whether it is delivered, lost or split."""

import itertools

import pytest

from causalcast import Delivered, Lost, MembershipChanged, Message, Skipped, Stable, Tag
from causalcast.model import Roster
from causalcast.protocols.topics import SERVICE_TOPIC
from causalcast.runtime.envelope import (
    BATCH,
    HEADER,
    LIFT,
    LOSS_NOTICE,
    MARK,
    MOST_BATCH_BYTES,
    MOST_PUBLICATIONS,
    SINGLE,
    batch_body,
    is_envelope,
    split_by_topic,
    unpacked,
)

TAG = Tag("b", 7, (), (0, 7), Roster("ab"))
NEXT_TAG = Tag("b", 8, (), (0, 8), Roster("ab"))


def envelope(form, count, body=b""):
    return HEADER.pack(form, count, 1, 2, 3, 4, 5, 0, 0, HEADER.size) + body


def batch(payloads, topics=(), first=0):
    return envelope(BATCH, len(payloads), batch_body(payloads, topics, first))


def delivered(payload, topic, tag=TAG, *, again=False):
    return unpacked(Delivered(Message(payload, tag, topic), again))


def summary(publications):
    return [(each.payload, each.topic, each.id) for each in publications]


LARGEST = bytes(MOST_BATCH_BYTES - (len(batch([bytes(2**16)])) - 2**16))
FORMS = {
    "plain": (b"x", "t", [(b"x", "t", "b:7:t")]),
    "single": (envelope(SINGLE, 1, b"x"), "t", [(b"x", "t", "b:7:t")]),
    "batch": (batch([b"x", MARK]), "t", [(b"x", "t", "b:7:t:0"), (MARK, "t", "b:7:t:1")]),
    "mixed": (batch([b"x", b"y"], ["t", "u"]), "", [(b"x", "t", "b:7::0"), (b"y", "u", "b:7::1")]),
    "part": (batch([b"x", b"y"], ["u", "u"], 3), "", [(b"x", "u", "b:7::3"), (b"y", "u", "b:7::4")]),
    "largest": (batch([LARGEST]), "t", [(LARGEST, "t", "b:7:t:0")]),
    "too large": (batch([LARGEST + b"x"]), "t", []),
    "too many": (batch([b""] * (MOST_PUBLICATIONS + 1)), "t", []),
    "more than its count": (envelope(BATCH, 1, batch_body([b"x", b"y"])), "t", []),
    "too few topics": (batch([b"x", b"y"], ["t"]), "", []),
    "damaged": (batch([b"x", b"y"])[:-1], "t", []),
    "unknown kind": (envelope(MARK + b"\2\x09", 1, batch_body([b"x"])), "t", []),
    "loss notice": (envelope(LOSS_NOTICE, 0), "t", []),
    "lift": (envelope(LIFT, 0), "", []),
    "frame of a service": (envelope(SINGLE, 1, b"x"), SERVICE_TOPIC + "t", []),
}


def test_a_delivered_envelope_yields_its_publications_or_is_skipped():
    for (name, (payload, topic, expected)), again in itertools.product(FORMS.items(), (False, True)):
        events = delivered(payload, topic, again=again)
        if expected:
            assert summary(each.message for each in events) == expected, name
            assert {(each.message.tag, each.again) for each in events} == {(TAG, again)}, name
        else:
            assert events == [Skipped(TAG, topic, again)], name


def test_a_lost_envelope_yields_the_publications_that_its_delivery_would():
    for name, (payload, topic, expected) in FORMS.items():
        events = unpacked(Lost(TAG.dot, payload, topic, certain=False, id=Message(payload, TAG, topic).id))
        assert summary(events) == expected, name
        assert all(each.dot == TAG.dot and not each.certain for each in events), name


@pytest.mark.parametrize(
    "event",
    [
        Stable(TAG),
        MembershipChanged(joined=("a",)),
        Lost(TAG.dot, b"x", SERVICE_TOPIC),
        Delivered(Message(b"x", TAG)),
        *delivered(batch([envelope(SINGLE, 1, b"x")]), "t"),
    ],
    ids=["stable", "membership", "lost", "plain", "publication with the mark"],
)
def test_an_event_without_an_envelope_is_handed_over_as_it_is(event):
    assert not is_envelope(event)
    assert unpacked(event) == [event]


def test_the_parts_of_a_mixed_batch_have_the_wanted_publications_with_their_ids():
    whole = Message(batch([b"%d" % each for each in range(6)], [*"ttuvvt"]), TAG)
    publications = [each.message for each in unpacked(Delivered(whole))]
    for wanted in ("", "t", "u", "tv", "tuv"):
        parts = [*split_by_topic(whole, set(wanted).__contains__)]
        found = [(part.topic, each.message) for part in parts for each in unpacked(Delivered(part))]
        assert found == [(each.topic, each) for each in publications if each.topic in wanted]


def test_publications_are_ordered_strictly_by_tag_and_then_by_position():
    events = [*delivered(batch([b"x", b"y"]), "t"), *delivered(batch([b"x", b"y"]), "t", NEXT_TAG)]
    messages = [*(each.message for each in events), Message(b"x", Tag("b", 9, (), (0, 9), TAG.roster), "t")]
    for (i, one), (j, other) in itertools.product(enumerate(messages), repeat=2):
        assert (one < other) == (i < j)
    assert not messages[0] < Message(b"x", TAG, "t")
