"""Multicasts and held topics between real members, with journals, on the network of `causalcast.testing`."""

import asyncio
import contextlib
import os
import shutil

import pytest
from msgspec.structs import replace

from causalcast import (
    Delivered,
    Dropped,
    GroupClosedError,
    Held,
    LastHolderError,
    Lost,
    NotAMemberError,
    Skipped,
    Stable,
    TopicError,
    Voided,
)
from causalcast.audit import assert_causal
from causalcast.protocols.tcb.multicast import payloads
from causalcast.protocols.tcb.state import backlog
from causalcast.testing import Cluster
from causalcast.trace import read_jsonl
from tests.effort import examples
from tests.runtime.internals import folder_of, open_all_with_store_options, reopen, start_task

MARKER = b"stays-in-europe"
SEEDS = examples(gate=1, full=20)


class Site:
    """An application whose state is the set of payloads, by topic."""

    def __init__(self, cluster, name, **options):
        self.cluster, self.name, self.events = cluster, name, []
        cluster.group(name, apply=self.apply, observe=self.events.append, **options)

    @property
    def group(self):
        return self.cluster[self.name]

    def apply(self, message):
        self.events.append(Delivered(message))
        if not message.topic or message.topic in self.group.held:
            state = self.group.state_of(message.topic) if message.topic else self.group.state
            key = message.payload[:40].decode()
            assert key not in state
            state[key] = message.payload

    def has(self, topic="eu"):
        return sorted((self.group.state_of(topic) if topic else self.group.state).values())

    def told(self, kind):
        return [event for event in self.events if type(event) is kind]

    def hold(self, topic="eu", **options):
        self.cluster.run(self.group.hold(topic, **options))

    def multicast(self, payload, topic="eu", **options):
        return self.cluster.run(self.group.multicast(payload, topic, **options))


@pytest.fixture
def cluster():
    with Cluster(seed=int(os.environ.get("CAUSALCAST_SEED", "1"))) as cluster:
        cluster.record()
        yield cluster


@pytest.fixture
def sites(cluster):
    paris, london, tokyo = (Site(cluster, name) for name in ("paris", "london", "tokyo"))
    paris.hold()
    cluster.settle()
    london.hold()
    cluster.settle()
    return paris, london, tokyo


def conflict_on_entering(site):
    """Restart a member that is expected to wait, and close it after a while."""

    async def watch():
        await asyncio.sleep(20)
        conflict = site.group.status().conflict
        await site.group.close()
        return conflict

    watching = start_task(site.cluster, watch())
    with pytest.raises(GroupClosedError):
        site.cluster.restart(site.name)
    return site.cluster.run(watching)


def assert_at_rest(*sites):
    sites[0].cluster.advance(2)
    for status in (site.group.status() for site in sites):
        assert {name: size for name, size in status.tables.items() if size} == {}, status.name
        assert not status.waiting


def test_a_marker_reaches_no_other_member_through_a_restart_a_join_and_an_eviction(cluster, sites):
    paris, london, tokyo = sites
    cluster.kill("tokyo")
    tag = paris.multicast(MARKER + b"1")
    cluster.run(paris.group.replicated(tag, 2))
    cluster.restart("tokyo")
    cluster.settle()
    assert tokyo.told(Skipped) == [Skipped(tag, "eu")]

    # While rome is away nothing is stable, so the join and the eviction carry these dots.
    Site(cluster, "rome")
    cluster.kill("rome")
    london.multicast(MARKER + b"2")
    paris.multicast(MARKER + b"3")
    cluster.settle()
    lima = Site(cluster, "lima")
    cluster.kill("paris")
    tokyo.group.evict("paris")
    tokyo.group.evict("rome")
    cluster.settle()
    cluster.restart("london")
    cluster.restart("tokyo")
    assert london.has() == [MARKER + b"1", MARKER + b"2", MARKER + b"3"]
    assert_at_rest(london, tokyo, lima)
    assert lima.group.holdings == {"eu": ("london",)}
    assert cluster.exposed(MARKER) == ["london", "paris"]
    lima.hold()
    assert lima.has() == london.has()
    assert cluster.exposed(MARKER) == ["lima", "london", "paris"]


def test_only_recipients_get_a_payload_and_count_as_its_holders(cluster, sites):
    paris, london, tokyo = sites
    held, named = tokyo.multicast(b"one"), paris.multicast(MARKER, "", to=["tokyo"])
    assert_at_rest(*sites)
    assert paris.has() == london.has() == [b"one"]
    assert (paris.has(""), london.has(""), tokyo.has("")) == ([], [], [MARKER])
    assert (tokyo.group.holders(held), paris.group.holders(named)) == (2, 1)
    assert cluster.exposed(MARKER) == ["paris", "tokyo"]
    later = paris.group.send(b"later")
    assert (held < later, later > held, held > later, later < held) == (True, True, False, False)
    assert {Stable(held, "eu"), Stable(named)} == set(london.told(Stable))


def test_what_would_take_a_payload_to_the_wrong_members_is_refused(cluster):
    paris = Site(cluster, "paris")
    paris.group.send(b"a label", "eu")
    with pytest.raises(TopicError, match="begin_multicast"):
        paris.group.send(b"x", "eu", to="holders")
    with pytest.raises(TopicError, match="knows no holder of 'eu'"):
        paris.multicast(b"x")
    paris.hold()
    with pytest.raises(TopicError, match="use multicast"):
        paris.group.send(b"x", "eu")
    with pytest.raises(TopicError, match="is a held topic"):
        paris.multicast(b"x", to=["paris"])
    with pytest.raises(NotAMemberError, match="'rome'"):
        paris.multicast(b"x", "", to=["rome"])
    with pytest.raises(NotAMemberError, match="'rome'"):
        paris.group.send(b"x", to=["rome"])
    for wrong in ("paris", [], [7]):
        with pytest.raises(TypeError, match="identity"):
            paris.multicast(b"x", "", to=wrong)
    for wrong in ("", "a\0b", "x" * 255):
        with pytest.raises(TopicError, match="printable"):
            paris.hold(wrong)
    with pytest.raises(TopicError, match="does not hold 'us'"):
        paris.group.state_of("us")
    cluster.restart("paris")
    assert paris.group.send(b"x").counter == 2


def test_a_new_holder_copies_a_large_topic_that_keeps_changing(cluster, sites):
    paris, london, tokyo = sites
    for number in range(6):
        paris.multicast(b"%040d" % number + bytes(400_000))

    async def write(site):
        for number in range(60):
            await site.group.multicast(f"{site.name}{number}".encode(), "eu")
            await asyncio.sleep(0.005)

    async def all_at_once():
        await asyncio.gather(write(paris), write(london), tokyo.group.hold("eu"))

    cluster.run(all_at_once())
    cluster.settle()
    assert 0 < len(tokyo.told(Delivered)) < 120
    cluster.kill("tokyo")
    cluster.restart("tokyo")
    assert len(tokyo.has()) == 126
    assert tokyo.has() == paris.has() == london.has()


def test_a_dropped_topic_is_gone_from_the_journal_and_the_last_holder_keeps_it(cluster, sites):
    paris, london, _ = sites
    paris.multicast(b"one")
    cluster.run(paris.group.drop("eu"))
    assert (paris.told(Held), paris.told(Dropped), paris.group.held) == ([Held("eu")], [Dropped("eu")], set())
    for attempt in (london.group.drop("eu"), london.group.leave()):
        with pytest.raises(LastHolderError, match="last holder of 'eu'"):
            cluster.run(attempt)
    assert london.has() == [b"one"]
    cluster.run(london.group.leave(force=True))
    cluster.settle()
    with pytest.raises(TopicError, match="anew=True"):
        paris.hold()
    paris.hold(anew=True)
    cluster.restart("paris")
    assert paris.has() == []


def test_a_topic_is_handed_on_without_waiting_for_the_news_to_spread(cluster):
    paris, london, tokyo = (Site(cluster, name) for name in ("paris", "london", "tokyo"))
    paris.hold()
    cluster.settle()  # else London might begin the topic too, as its first holder
    tokyo.multicast(b"one")
    london.hold()
    cluster.run(paris.group.drop("eu"))
    cluster.settle()
    assert (london.has(), tokyo.group.holdings) == ([b"one"], {"eu": ("london",)})


def test_two_holders_cannot_both_drop(cluster, sites):
    paris, london, _ = sites

    async def both():
        return await asyncio.gather(paris.group.drop("eu"), london.group.drop("eu"), return_exceptions=True)

    assert LastHolderError in map(type, cluster.run(both()))
    cluster.settle()
    assert paris.group.holdings == london.group.holdings != {"eu": ()}


def test_a_member_does_not_leave_with_what_an_absent_holder_lacks(cluster, sites):
    paris, london, tokyo = sites
    cluster.partition("tokyo")
    tokyo.multicast(b"one")
    with pytest.raises(LastHolderError, match=r"no other member \(london, paris\) has answered"):
        cluster.run(tokyo.group.leave())
    cluster.heal()
    cluster.run(tokyo.group.leave())
    cluster.advance(5)  # the leave may have reached only london, from which paris then fetches it
    cluster.kill("london")
    with pytest.raises(LastHolderError, match=r"no other member \(london\) has answered"):
        cluster.run(paris.group.leave())
    cluster.restart("london")
    cluster.run(paris.group.leave())
    assert london.has() == [b"one"]


def test_a_payload_that_died_with_its_sender_is_void_and_stops_nobody(cluster, sites):
    paris, london, tokyo = sites
    cluster.partition("london")
    tag = paris.multicast(b"lost")
    cluster.settle()
    tokyo.group.send(b"after")
    cluster.kill("paris")
    cluster.heal()
    cluster.advance(10)
    assert "the payload of paris:1" in london.group.status().waiting
    assert london.has("") == []
    cluster.kill("london")
    cluster.restart("london")
    tokyo.group.evict("paris")
    assert_at_rest(london, tokyo)
    assert london.told(Voided) == [Voided(tag, "eu")]
    assert (london.has(), london.has("")) == ([], [b"after"])


@pytest.mark.parametrize("asks_late", [False, True])
@pytest.mark.parametrize(("topic", "to"), [("eu", "holders"), ("", ("london", "rome"))])
def test_a_recipient_without_a_link_to_some_member_hears_from_another_what_is_void(
    cluster, sites, topic, to, asks_late
):
    paris, london, tokyo = sites
    rome = Site(cluster, "rome")
    rome.hold()
    cluster.settle()
    cluster.dial_only("rome")
    cluster.dial_only("tokyo")
    cluster.partition({"london", "rome"})
    tags = [paris.multicast(payload, topic, to=to) for payload in (b"lost", b"lost too")]
    cluster.advance(1)
    tokyo.group.send(b"after")
    cluster.kill("paris")
    cluster.heal()
    if asks_late:
        cluster.kill("rome")
    cluster.advance(10)
    london.group.evict("paris")
    if asks_late:
        cluster.restart("rome")
    cluster.advance(30)
    assert "tokyo" in rome.group.status().relayed
    assert rome.told(Voided) == london.told(Voided) == [Voided(tag, topic) for tag in tags]
    assert rome.has("") == [b"after"]


def test_a_recipient_of_a_lost_payload_names_the_member_whose_answer_it_needs(cluster, sites):
    paris, london, tokyo = sites
    rome = Site(cluster, "rome")
    cluster.settle()
    cluster.dial_only("rome")
    cluster.dial_only("tokyo")
    cluster.partition({"london", "rome"})
    tag = paris.multicast(b"lost", "", to=("rome",))
    cluster.advance(1)
    cluster.kill("paris")
    cluster.heal()
    cluster.advance(10)
    london.group.evict("paris")
    cluster.advance(30)
    assert rome.group.status().waiting.endswith("it needs an answer over a direct link from tokyo")
    cluster.run(tokyo.group.leave())
    cluster.advance(30)
    assert rome.told(Voided) == [Voided(tag, "")]


def test_an_evicted_sender_is_told_whom_a_lost_multicast_was_for(cluster, sites):
    paris, london, _ = sites
    cluster.partition("paris")
    tag = paris.multicast(b"lost")
    london.group.evict("paris")
    cluster.settle()
    cluster.heal()
    cluster.advance(10)
    cluster.restart("paris")
    cluster.advance(2)
    assert paris.told(Lost) == [Lost(tag.dot, b"lost", "eu", to="holders")]
    assert paris.group.held == set()
    with pytest.raises(NotAMemberError, match=r"'paris' is not a member; london knows london, paris\+"):
        london.multicast(b"x", "", to=["paris"])


def test_an_evicted_last_holder_keeps_its_journal_until_an_operator_decides(cluster, sites):
    paris, london, _ = sites
    paris.hold("fr")
    cluster.settle()
    london.group.evict("paris")
    cluster.advance(2)

    async def decide():
        await asyncio.sleep(3)
        assert "reaches no other holder of 'fr' than paris" in paris.group.status().conflict
        await paris.group.resync("london")

    async def soon():
        return asyncio.create_task(decide())

    deciding = cluster.run(soon())
    cluster.restart("paris")
    deciding.result()
    assert paris.group.holdings == {"eu": ("london",), "fr": ()}


def test_a_holder_that_comes_back_from_a_backup_gives_way_and_shows_nobody_else_a_payload(cluster, sites, tmp_path):
    paris, london, tokyo = sites
    cluster.kill("paris")
    shutil.copytree(folder_of(cluster, "paris"), tmp_path / "backup")
    cluster.restart("paris")
    paris.multicast(MARKER + b"first")
    cluster.settle()
    cluster.kill("paris")
    shutil.rmtree(place := folder_of(cluster, "paris"))
    shutil.copytree(tmp_path / "backup", place)
    cluster.partition("paris")
    cluster.restart("paris")
    tag = paris.multicast(MARKER + b"second")
    cluster.heal()
    cluster.advance(6)
    cluster.restart("paris")
    paris.hold()
    assert_at_rest(*sites)
    assert paris.told(Lost) == [Lost(tag.dot, MARKER + b"second", "eu", to="holders")]
    assert paris.has() == london.has() == [MARKER + b"first"]
    assert len(tokyo.told(Skipped)) == 1
    assert cluster.exposed(MARKER) == ["london", "paris"]


def test_holders_that_both_give_way_after_a_fork_do_not_both_give_their_topic_up(cluster, sites, tmp_path):
    paris, _, tokyo = sites
    paris.multicast(b"precious")
    cluster.settle(), cluster.kill("london"), cluster.kill("paris")
    shutil.copytree(folder_of(cluster, "paris"), tmp_path / "backup")
    cluster.restart("paris")
    paris.group.send(b"later")
    cluster.advance(1), cluster.kill("paris")
    shutil.rmtree(place := folder_of(cluster, "paris"))
    shutil.copytree(tmp_path / "backup", place)
    cluster.partition("tokyo")
    cluster.restart("paris"), cluster.restart("london")
    paris.group.send(b"again")
    cluster.advance(1), cluster.heal(), cluster.advance(10)
    assert [each.group.evicted for each in sites] == [True, True, False]
    for holder in sites[:2]:
        assert "tokyo reaches no other holder of 'eu'" in conflict_on_entering(holder)
    assert tokyo.has("") == [b"later"]


@pytest.mark.parametrize("can_open", [True, False])
def test_a_sealed_payload_outlives_its_sender_and_is_fetched_if_it_cannot_be_opened(cluster, monkeypatch, can_open):
    def unseal(sealed):
        return sealed[::-1] if can_open else None

    open_all_with_store_options(monkeypatch, cluster, unseal=unseal)
    paris, london, tokyo = (Site(cluster, name) for name in ("paris", "london", "tokyo"))
    cluster.run(paris.group.begin_multicast())
    cluster.settle(), cluster.kill("london")
    paris.group.send(MARKER, to=["london"], sealed=MARKER[::-1])
    cluster.advance(1), cluster.kill("paris")
    tokyo.group.send(b"effect")
    cluster.restart("london")
    cluster.advance(5)
    assert london.has("") == ([b"effect", MARKER] if can_open else [])
    assert london.group.status().awaited_message == (None if can_open else ("paris", ("london",)))
    cluster.restart("paris")
    assert_at_rest(paris, london, tokyo)
    assert london.has("") == [b"effect", MARKER]
    assert cluster.exposed(MARKER) == ["london", "paris"]
    with pytest.raises(ValueError, match="only a multicast can be sealed"):
        tokyo.group.send(b"", sealed=b"x")


def test_a_program_that_iterates_gets_headers_again_until_they_are_done(cluster):
    paris, tokyo = cluster.group("paris", send_only=True), cluster.group("tokyo", redeliver=True)
    tags = [cluster.run(paris.multicast(b"x", to=[name])) for name in ("paris", "tokyo")]

    async def messages(group):
        events = aiter(group)
        found = []
        while len(found) < 2:
            if isinstance(event := await anext(events), Skipped | Delivered):
                found.append((type(event), event.again))
        return found

    assert cluster.run(messages(tokyo)) == [(Skipped, False), (Delivered, False)]
    cluster.kill("tokyo")
    for _ in ("from the log", "from a snapshot"):
        assert cluster.run(messages(cluster.restart("tokyo"))) == [(Skipped, True), (Delivered, True)]
    cluster.advance(1)
    assert [paris.holders(tag) for tag in tags] == [1, 1]
    with pytest.raises(TopicError, match="send_only"):
        cluster.run(paris.hold("eu"))


def test_the_audit_passes_such_traces_and_finds_an_inversion_across_topics(cluster, tmp_path):
    paris, london, tokyo = (Site(cluster, name, trace=tmp_path) for name in ("paris", "london", "tokyo"))
    for site, topic in ((paris, "eu"), (london, "eu"), (london, "us"), (tokyo, "us")):
        site.hold(topic)
    cluster.settle()
    paris.multicast(b"question")
    cluster.settle()
    tokyo.multicast(b"answer", "us")
    cluster.kill("london")
    cluster.restart("london")
    cluster.advance(2)
    assert assert_causal(tmp_path).events > 12

    rows = [row for path in tmp_path.iterdir() for row in read_jsonl(path)]
    first, second = (row for row in rows if (row.process, row.event) == ("london", "deliver"))
    swapped = {first: replace(first, seq=second.seq), second: replace(second, seq=first.seq)}
    with pytest.raises(AssertionError, match=r"london delivered tokyo:1 .* before paris:1"):
        assert_causal([swapped.get(row, row) for row in rows])


def test_the_audit_says_how_many_deliveries_were_void(cluster, tmp_path):
    paris, london, tokyo = (Site(cluster, name, trace=tmp_path) for name in ("paris", "london", "tokyo"))
    cluster.run(paris.group.begin_multicast())
    cluster.partition("london")
    for _ in range(2):
        paris.multicast(b"void", "", to=["london"])
    cluster.advance(1), cluster.kill("paris"), cluster.heal()
    tokyo.group.evict("paris")
    assert_at_rest(london, tokyo)
    assert "Void deliveries, whose payloads were lost with their senders: 2." in assert_causal(tmp_path).notes


def test_payloads_for_an_absent_holder_wait_on_disk(cluster, limits):
    limits(backlog, PAGE_WEIGHT=20_000)
    limits(payloads, PAYLOAD_PAGES=1)
    limits(UNSTABLE_MESSAGES=20)
    paris, london, tokyo = (Site(cluster, name) for name in ("paris", "london", "tokyo"))
    paris.hold()
    london.hold()
    cluster.kill("london")
    for number in range(200):
        paris.multicast(b"%040d" % number + MARKER * 60)
    cluster.restart("paris")
    tables = paris.group.status().tables
    assert tables["payloads"] < 20 < 5 * tables["pages of payloads"]
    Site(cluster, "lima")
    cluster.restart("london")
    cluster.settle()
    assert_at_rest(paris, london, tokyo)
    assert len(london.has()) == 200
    assert paris.group.status().backlog_bytes == 0
    assert cluster.exposed(MARKER) == ["london", "paris"]


@pytest.mark.parametrize("seed", range(SEEDS))
def test_holders_are_equal_whatever_fails_while_topics_move(seed):
    """With an odd seed, members also crash for good and are replaced."""
    with Cluster(seed=seed) as cluster:
        sites = [Site(cluster, name) for name in ("paris", "london", "tokyo", "lima")]
        sent, tasks, draw = {"eu": [], "us": []}, [], cluster.random

        async def move(site, topic):
            with contextlib.suppress(LastHolderError, GroupClosedError):
                await (site.group.drop(topic) if topic in site.group.held else site.group.hold(topic, anew=True))

        async def step(number):
            site, topic = draw.choice(sites), draw.choice(list(sent))
            if draw.random() < 0.3:
                tasks.append(asyncio.create_task(move(site, topic)))
                return
            with contextlib.suppress(TopicError):
                site.group.send(b"%d" % number, topic, to="holders")
                sent[topic].append(b"%d" % number)
                await site.group.commit()

        sites[0].hold("eu")
        sites[1].hold("us")
        for number in range(40):
            cluster.run(step(number))
            if seed % 2 and number % 12 == 11:
                cluster.kill(name := sites.pop(draw.randrange(4)).name)
                cluster.heal()
                sites[0].group.evict(name)
                sites.append(Site(cluster, f"new{number}"))
            cluster.shake()
        cluster.heal()
        cluster.run(asyncio.wait(tasks))
        assert [task.result() for task in tasks]
        cluster.advance(5)
        assert_at_rest(*sites)
        for topic, expected in sent.items():
            holders = [site for site in sites if topic in site.group.held]
            assert all(site.has(topic) == holders[0].has(topic) for site in holders)
            assert seed % 2 or holders[0].has(topic) == sorted(expected)


def rejoin(site, *topics):
    """Start an evicted member again, and let it hold topics at once, as a program does."""

    async def start():
        group = reopen(cluster, site.name)
        await group.__aenter__()
        for topic in topics:
            await group.hold(topic)

    cluster = site.cluster
    cluster.run(start())
    cluster.advance(5)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("pause", [0, 30])
@pytest.mark.parametrize(("to", "holds"), [("holders", True), ("holders", False), (("london",), False)])
def test_an_evicted_sender_is_told_of_a_multicast_that_became_void(cluster, sites, to, holds, pause):
    paris, london, tokyo = sites
    topic = "eu" if to == "holders" else ""
    cluster.partition("tokyo")  # so that nothing becomes stable
    paris.multicast(b"kept", topic, to=to)
    cluster.advance(1)
    cluster.partition("london")
    tag = paris.multicast(b"void", topic, to=to)
    cluster.advance(5), cluster.kill("paris"), cluster.heal()
    tokyo.group.evict("paris")
    cluster.advance(3 + pause)
    assert london.told(Voided) == [Voided(tag, topic)]
    rejoin(paris, *["eu"] * holds)
    assert paris.told(Lost) == [Lost(tag.dot, b"void", topic, certain=holds, to=to)]


@pytest.mark.parametrize("together", [False, True])
def test_a_named_recipient_vouches_for_a_multicast_unless_it_is_evicted_too(cluster, sites, together):
    paris, _, tokyo = sites
    Site(cluster, "rome"), tokyo.hold()
    cluster.settle(), cluster.partition("rome")
    tag = paris.multicast(b"x", "", to=["london", "rome"])
    cluster.advance(1), cluster.kill("paris")
    if together:
        cluster.kill("london"), tokyo.group.evict("london")
    tokyo.group.evict("paris"), cluster.heal(), cluster.advance(5)
    rejoin(paris)
    assert paris.told(Lost) == [Lost(tag.dot, b"x", certain=False, to=("london", "rome"))] * together


def test_an_evicted_holder_is_not_told_of_a_multicast_whose_acknowledgement_alone_was_lost(cluster, sites):
    paris, london, tokyo = sites
    paris.multicast(b"kept")
    while not london.has():
        cluster.advance(0.0001)
    cluster.kill("paris"), tokyo.group.evict("paris"), cluster.advance(3)
    rejoin(paris, "eu")
    assert (paris.told(Lost), paris.has()) == ([], [b"kept"])


@pytest.mark.sampled(1)
@pytest.mark.parametrize("evicted", [["paris", "london"], ["paris"]])
def test_an_evicted_holder_keeps_its_topic_unless_the_group_reaches_another_holder(cluster, sites, evicted):
    paris, london, tokyo = sites
    paris.multicast(b"precious")
    cluster.settle(), cluster.kill("paris"), cluster.kill("london")
    for name in evicted:
        tokyo.group.evict(name)
    cluster.advance(3)
    assert "tokyo reaches no other holder of 'eu'" in conflict_on_entering(paris)
    if "london" not in evicted:
        cluster.restart("london")
        rejoin(paris, "eu")
        assert paris.has() == london.has() == [b"precious"]
