"""What each kind of message becomes for the subscribers, and what the bus remembers of it for a later eviction."""

import itertools
from types import SimpleNamespace

import pytest

from causalcast import Delivered, MembershipChanged, Message
from causalcast.model import Gap
from causalcast.runtime.bus import history
from causalcast.runtime.bus.fence import Verdict
from causalcast.runtime.bus.traffic import Traffic
from causalcast.runtime.envelope import BATCH, HEADER, HEADER_BYTES, LIFT, LOSS_NOTICE, MARK, SINGLE, batch_body

READ = "t", "u"
"""The keys that have subscribers. Their topics have the same names in capitals."""
LIMIT = 1000


def envelope(form, count, body=b""):
    return HEADER.pack(form, count, 0, 0, 0, 0, 0, 0, 0, HEADER_BYTES) + body


class Surroundings:
    """The member, the fence and the table of topics of one `Traffic`."""

    payload_limit = LIMIT + HEADER_BYTES

    def __init__(self):
        self.got = []
        self.sent = []
        self.rooms = []
        self.verdicts = []
        self.waits_for_batch = None
        self.topics = {key: SimpleNamespace(name=key.upper()) for key in READ}
        self.find = self.topics.get
        self.traffic = Traffic(self, self, self, mixes_topics=True)

    def header(self, form, count, room):
        self.rooms.append(room)
        return envelope(form, count)

    def judge(self, _envelope):
        return self.verdicts.pop(0) if self.verdicts else Verdict.DELIVER

    def send_envelope(self, payload, key):
        self.sent.append((payload, key))
        return SimpleNamespace(origin="me", counter=len(self.sent))

    def open_grant(self, _batch, goes_on):
        self.waits_for_batch = goes_on is not None
        return True

    def end_grant(self):
        self.traffic.batch.end()

    def hand_out(self, topic, messages):
        assert {each.topic for each in messages} == {topic.name}
        self.got += [(topic.name, each.payload) for each in messages]

    def hand_out_mixed(self, messages):
        self.got += [(each.topic.upper(), each.payload) for each in messages if each.topic in READ]

    def announce_gap(self, key, reason, gaps=()):
        self.got += [(key, reason, *gaps)] * (key in (*READ, ""))

    def receive(self, *messages):
        tags = (SimpleNamespace(origin="a", counter=counter) for counter in itertools.count(1))
        return self.traffic.receive([Delivered(Message(payload, next(tags), key)) for payload, key in messages])

    def gather(self, *keys):
        self.traffic.batch.keys += keys
        self.traffic.batch.payloads += map(str.encode, keys)

    def lost_from(self, counter):
        """Return the topics that get a gap if the group lacks the messages from this number on."""
        return self.traffic.history.lost_topics(lambda _origin, _topic, last: last >= counter)


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr("causalcast.runtime.bus.traffic.GroupInternals", lambda group: group)
    return Surroundings()


def outline(got):
    """Replace the reason of each gap by a word of it."""
    words = "late", "header", "out of the group", "cannot read"
    return [(key, what if isinstance(what, bytes) else next(filter(what.__contains__, words))) for key, what in got]


MESSAGES = {
    "a single message": (envelope(SINGLE, 1, b"1"), "t", [("T", b"1")]),
    "a batch": (envelope(BATCH, 2, batch_body([b"1", b"2"])), "t", [("T", b"1"), ("T", b"2")]),
    "a mixed batch": (envelope(BATCH, 3, batch_body([b"1", b"2", b"3"], [*"tvu"])), "", [("T", b"1"), ("U", b"3")]),
    "a notice of a loss": (envelope(LOSS_NOTICE, 0), "t", [("t", "out of the group")]),
    "a notice of a loss in any topic": (envelope(LOSS_NOTICE, 0), "", [("", "out of the group")]),
    "an unknown kind": (envelope(MARK + b"\2\x09", 1), "t", [("t", "cannot read")]),
    "a batch that claims to be empty": (envelope(BATCH, 0, batch_body([b"1"])), "t", [("t", "cannot read")]),
}


@pytest.mark.parametrize("kind", MESSAGES)
def test_a_message_is_delivered_dropped_or_a_gap_as_the_fence_says_and_is_always_remembered(kind, monkeypatch):
    monkeypatch.setattr("causalcast.runtime.bus.traffic.GroupInternals", lambda group: group)
    payload, key, delivered = MESSAGES[kind]
    keys = "tvu" if "mixed" in kind else [key]
    for verdict, expected in {
        Verdict.DELIVER: delivered,
        Verdict.OUTDATED: [],
        Verdict.TOO_LATE: [(each, "late") for each in keys if each != "v"],
        Verdict.MALFORMED: [(each, "header") for each in keys if each != "v"],
    }.items():
        world = Surroundings()
        world.verdicts = [Verdict.DELIVER, verdict]
        world.receive((envelope(SINGLE, 1, b"0"), "t"), (payload, key), (envelope(SINGLE, 1, b"9"), "t"))
        assert outline(world.got) == [("T", b"0"), *expected, ("T", b"9")], verdict
        world.receive((b"", "w"), (payload, key))
        assert world.lost_from(2) == {*keys, "t"}


@pytest.mark.parametrize(("verdict", "expected"), [(Verdict.DELIVER, []), (Verdict.MALFORMED, [("", "header")])])
def test_an_envelope_without_messages_is_a_gap_only_if_it_is_malformed(world, verdict, expected):
    world.verdicts = [verdict]
    world.receive((envelope(LIFT, 0), ""))
    assert outline(world.got) == expected


def test_messages_in_topics_without_subscribers_are_remembered_too(world):
    world.receive((b"plain", "t"), (b"plain", "v"), (envelope(SINGLE, 1), "w"), (envelope(LOSS_NOTICE, 0), "x"))
    assert world.got == [("T", b"plain")]
    assert (world.lost_from(1), world.lost_from(3)) == ({*"tvwx"}, {*"wx"})


def test_the_history_of_received_messages_is_bounded(world, limits):
    limits(history, ENTRIES=4)
    world.receive(*((b"", key) for key in "abcde"))
    assert len(world.traffic.history.last) <= 4


def test_a_change_of_members_is_passed_on_and_names_what_was_missed(world):
    missed = (Gap(origin="a", first=3, last=4, topic="t"),)
    event = MembershipChanged(missed=missed)
    assert world.traffic.receive([event]) == [event]
    ((key, reason, gap),) = world.got
    assert (key, "disconnected" in reason, gap) == ("t", True, missed[0])


@pytest.mark.parametrize(
    ("send", "form", "count", "key"),
    [
        (lambda traffic: traffic.send(b"12345", "w"), SINGLE, 1, "w"),
        (Traffic.send_lift, LIFT, 0, ""),
    ],
    ids=["a message", "an empty envelope"],
)
@pytest.mark.parametrize("gathered", ["t", "tt", "tv"])
def test_an_open_batch_leaves_first_and_each_header_gets_the_room_that_its_body_leaves(
    world, send, form, count, key, gathered
):
    world.gather(*gathered)
    send(world.traffic)
    (_, first_key), (second, second_key) = world.sent
    assert (first_key, second_key) == ("" if gathered == "tv" else "t", key)
    assert second.startswith(envelope(form, count))
    assert world.rooms == [LIMIT + HEADER_BYTES - len(payload) for payload, _ in world.sent]
    assert world.got == [("T", b"t")] * gathered.count("t")
    assert len(world.sent) + world.traffic.more_sent == len(gathered) + count
    assert world.lost_from(1) == {*gathered, *key}


def test_a_notice_of_a_loss_names_its_topic_and_is_repeated_if_it_is_lost_too(world):
    world.traffic.send_loss_notice("t")
    assert (world.sent, world.rooms) == ([(envelope(LOSS_NOTICE, 0), "t")], [LIMIT])
    assert (world.traffic.more_sent, world.lost_from(1)) == (-1, {"t"})


@pytest.mark.parametrize("follows_a_pause", [False, True])
def test_a_batch_waits_for_a_publisher_that_yields_unless_it_follows_a_pause(world, follows_a_pause):
    world.traffic.open_batch(follows_a_pause=follows_a_pause)
    assert world.waits_for_batch != follows_a_pause
