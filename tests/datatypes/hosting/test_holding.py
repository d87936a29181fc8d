"""Top-level names that only their holders get, between real replicas on the network of `causalcast.testing`."""

import asyncio
import contextlib
from collections import Counter

import pytest

from causalcast import LastHolderError, TopicError, Voided
from causalcast.datatypes import BatchError, InvalidValueError, NotHeldError
from causalcast.datatypes.crdts.register import Register
from causalcast.testing import Cluster
from tests.datatypes import internals
from tests.datatypes.network import Network
from tests.effort import examples

MARKER = "stays-in-europe"
SEEDS = examples(gate=2, full=20)


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        cluster.record()
        cluster.replica("paris", holds=["eu"], history=100, compare_every=1)
        cluster.replica("london", holds="eu", history=100, compare_every=1)
        cluster.replica("tokyo", compare_every=1)
        yield cluster


def test_a_held_value_reaches_no_other_member_through_a_restart_a_join_and_an_eviction(cluster):
    cluster["paris"].map("eu")[MARKER] = MARKER
    cluster["tokyo"]["all"] = 1
    cluster.settle()
    cluster.restart("tokyo"), cluster.restart("london"), cluster.replica("lima")
    cluster.partition("london")
    cluster["paris"].map("eu").text("note").append(MARKER)
    cluster.advance(1)
    cluster["paris"].group.evict("london")
    cluster.heal(), cluster.advance(10), cluster.restart("london"), cluster.advance(20)
    assert cluster["london"] == cluster["paris"].value == {"all": 1, "eu": {MARKER: MARKER, "note": MARKER}}
    assert cluster["tokyo"] == cluster["lima"].value == {"all": 1}
    assert cluster.exposed(MARKER.encode()) == ["london", "paris"]
    assert not any(cluster[name].differences for name in cluster.running)


def test_a_name_that_is_not_held_can_be_neither_read_nor_written(cluster):
    for _ in range(2):
        tokyo = cluster["tokyo"]
        with pytest.raises(NotHeldError, match="hold"):
            len(tokyo.map("eu"))
        with pytest.raises(NotHeldError):
            tokyo["eu"] = 1
        with pytest.raises(NotHeldError), tokyo.batch():
            tokyo["other"] = tokyo["eu"] = 1
        assert tokyo == {}
        cluster.advance(1), cluster.restart("tokyo")


def test_a_batch_on_a_held_name_writes_no_other(cluster):
    paris = cluster["paris"]
    with pytest.raises(BatchError, match="'eu' cannot also write 'all'"), paris.batch():
        paris.map("eu")["a"] = paris["all"] = 1
    assert paris == {}
    with paris.batch():
        paris.map("eu").update({"a": 1, "b": 2})
    cluster.settle()
    assert cluster["london"] == {"eu": {"a": 1, "b": 2}}


def test_tokens_and_order_pass_through_a_member_that_holds_nothing(cluster):
    cluster.partition("london")
    cluster["paris"].counter("eu").increment()
    cluster.run(cluster["tokyo"].wait_for(cluster["paris"].token()))
    token = cluster["tokyo"].token()
    with pytest.raises(TimeoutError):
        cluster.run(cluster["london"].wait_for(token, 1))
    cluster.heal()
    cluster.run(cluster["london"].wait_for(token))
    assert cluster["london"]["eu"] == 1


def test_multicasts_alone_never_put_a_member_two_epochs_ahead(cluster):
    cluster.advance(1)
    for _ in range(8):
        cluster["paris"].counter("eu").increment()
        cluster["paris"].counter("eu").increment()
        cluster.run(cluster["paris"].replicated(2))
        for _ in range(20):
            cluster.advance(0.01)
            epochs = [internals.document_of(cluster[name]).timeline.epoch for name in cluster.running]
            assert max(epochs) - min(epochs) <= 1


def test_a_stable_multicast_ends_no_epoch_at_its_sender_a_holder_or_any_other_member():
    network = Network(3)
    sender, holder, other = network.members
    for each in (sender, holder):
        each.document.storage.reserve("eu")
        each.document.attach("eu", {}, print)
    sender.counter("eu").increment()
    sender.counter("all").increment()
    multicast, broadcast = network.log
    holder.document.receive(multicast.tag, multicast.payload, "eu")
    other.document.skip(multicast.tag)
    for each in (holder, other):
        each.deliver(broadcast)
    for sent, epoch in ((multicast, 0), (broadcast, 1)):
        for each in network.members:
            each.document.stable(sent.tag.dot)
            assert each.document.timeline.epoch == epoch


def test_replicated_counts_holders_and_covers_earlier_writes(cluster):
    paris = cluster["paris"]
    cluster.partition("london")
    paris["eu"] = 1
    for _ in range(2):
        with pytest.raises(TimeoutError):
            cluster.run(paris.replicated(2, timeout=2))
        paris["all"] = 1
    cluster.heal()
    cluster.run(paris.replicated(3))
    assert cluster["london"]["eu"] == 1


def test_a_name_with_a_value_at_all_members_cannot_be_held_until_that_is_deleted(cluster):
    cluster.partition("tokyo")
    cluster["tokyo"]["late"] = "public"

    async def race():
        holding = asyncio.create_task(cluster["paris"].hold("late"))
        await asyncio.sleep(1)
        cluster.heal()
        await holding

    with pytest.raises(InvalidValueError, match="every member keeps"):
        cluster.run(race())
    assert cluster["paris"]["late"] == "public"
    del cluster["paris"]["late"], cluster["tokyo"]["late"]
    cluster.run(cluster["paris"].hold("late"))
    cluster["paris"]["late"] = MARKER
    cluster.advance(10), cluster.restart("paris"), cluster.replica("lima")
    assert (cluster["paris"]["late"], cluster.exposed(MARKER.encode())) == (MARKER, ["paris"])


def test_the_last_holder_neither_drops_nor_leaves_unawares(cluster):
    paris = cluster["paris"]
    paris["eu"] = 1
    cluster.run(cluster["london"].leave())
    for step in (paris.drop("eu"), paris.leave()):
        with pytest.raises(LastHolderError):
            cluster.run(step)
    paris["eu"] = 2
    cluster.run(paris.drop("eu", force=True))
    assert paris == {}
    with pytest.raises(TopicError, match="anew"):
        cluster.run(cluster["tokyo"].hold("eu"))
    cluster.run(cluster["tokyo"].hold("eu", anew=True))
    assert cluster["tokyo"].held == {"eu"}


def test_a_write_whose_holders_are_gone_is_told_and_stops_nobody(cluster):
    events = []
    cluster.replica("rome", holds=["eu"], observe=events.append)
    cluster.partition(["paris", "tokyo"])
    cluster["paris"]["eu"] = "lost"
    cluster.advance(1)
    cluster["tokyo"]["all"] = 1
    cluster.advance(1), cluster.kill("paris"), cluster.heal()
    cluster["tokyo"].group.evict("paris")
    cluster.advance(30)
    assert cluster["rome"] == cluster["london"].value == {"all": 1}
    assert any(isinstance(event, Voided) for event in events)


def test_holders_compare_what_they_hold(cluster):
    cluster["paris"].map("eu")["a"] = 1
    cluster.advance(5)
    internals.document_of(cluster["london"]).root.open("meu").drop(Register.code + "a")
    cluster.advance(30)
    assert (cluster["paris"].differences, cluster["tokyo"].differences) == ({"london": [("eu", "a")]}, {})
    assert "eu/a" in cluster["paris"].group.status().difference


def test_clones_versions_and_exports_have_held_names(cluster, tmp_path):
    paris, file = cluster["paris"], tmp_path / "export"
    paris.text("eu").append("one")
    paris["all"] = paris["zero"] = 0
    token = paris.token()
    paris.text("eu").append(" two")
    assert paris.clone(token) == {"all": 0, "eu": "one", "zero": 0}
    cluster.run(paris.export(file))
    with pytest.raises(NotHeldError, match="hold it first"):
        cluster.run(cluster["tokyo"].load(file))
    paris.text("eu").append(" three")
    cluster.settle(), cluster.run(cluster["london"].load(file)), cluster.settle()
    assert paris == {"all": 0, "eu": "one two", "zero": 0}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(SEEDS))
def test_holders_agree_and_lose_nothing_while_names_change_hands(seed):
    names, members = ["a", "b"], ["paris", "london", "tokyo"]
    with Cluster(seed) as cluster:
        for member in members:
            cluster.replica(member, holds=names if member == "paris" else [], compare_every=2)
        rng, counts = cluster.random, Counter()
        for _ in range(120):
            replica, name, draw = cluster[rng.choice(members)], rng.choice([*names, "all"]), rng.random()
            if draw < 0.3:
                cluster.shake()
            elif draw < 0.42 and name != "all":
                with contextlib.suppress(TimeoutError, LastHolderError):
                    cluster.run(replica.drop(name) if name in replica.held else replica.hold(name), 3)
            elif name == "all" or name in replica.held:
                values = replica.map(name)
                with replica.batch():
                    values.counter("count").increment()
                    values.text("text").insert(rng.randint(0, len(values.text("text"))), "x")
                    values["last"] = draw
                    (values.set("set").add if rng.random() < 0.6 else values.set("set").discard)(rng.randrange(3))
                cluster.run(replica.replicated())
                counts[name] += 1
        cluster.heal(), cluster.advance(30)
        for name in [*names, "all"]:
            holders = [cluster[each] for each in members if name == "all" or name in cluster[each].held]
            assert holders
            for holder in holders:
                values = holder.get(name, {})
                assert values == holders[0].get(name, {})
                assert (values.get("count", 0), len(values.get("text", ""))) == (counts[name], counts[name])
        for member in members:
            assert not cluster[member].differences
            assert not internals.document_of(cluster[member]).root.tagged


@pytest.mark.filterwarnings("ignore:this read copies")
def test_a_copied_name_in_pieces_has_its_versions_clones_and_deadlines(cluster):
    paris, tokyo = cluster["paris"], cluster.replica("rome", history=100, compare_every=1)
    cluster.run(paris.hold("sessions"))
    paris.expiring("sessions").set("ana", 1, seconds=20)
    entries = paris.map("eu")
    with paris.batch():
        entries.update({str(number): number for number in range(5000)})
    for number in range(101):  # a checkpoint waits for more writes than `history`
        entries["0"] = number
    entries.text("note").append("one three")
    cluster.advance(3)
    assert internals.has_map_in_pieces(internals.document_of(paris).holdings.held["eu"].storage)
    version, token = entries.text("note").version(), paris.token()
    entries.text("note").insert(0, "zero ")
    for _ in range(2):
        cluster.settle(), cluster.run(tokyo.hold("eu")), cluster.run(tokyo.hold("sessions"))
        assert tokyo.clone(token)["eu"]["note"] == "one three"
        assert tokyo.clone() == paris.value
        tokyo.map("eu").text("note").edit([(4, 0, "two ")], version=version)
        cluster.run(tokyo.drop("eu")), cluster.run(tokyo.drop("sessions"))
        sessions = tokyo.expiring("sessions")
        cluster.advance(5)
    cluster.run(tokyo.hold("sessions")), cluster.run(tokyo.hold("eu"))
    assert dict(sessions) == {"ana": 1}
    cluster.kill("paris"), cluster.advance(20), cluster.kill("rome")
    assert cluster.restart("rome").get("sessions") is None
    assert cluster["rome"].map("eu") == cluster["london"].map("eu")
    assert (len(cluster["rome"]["eu"]), cluster["rome"]["eu"]["note"]) == (5001, "zero one two two three")


def test_two_first_holders_at_once_have_each_others_writes(cluster):
    async def begin(replica):
        await replica.hold("new")
        replica.counter("new").increment()

    async def both():
        await asyncio.gather(begin(cluster["paris"]), begin(cluster["tokyo"]))

    cluster.run(both()), cluster.advance(2)
    assert [cluster[name].get("new") for name in cluster.running] == [2, None, 2]


def test_an_absent_member_does_not_delay_replicated_after_a_write_that_all_its_holders_have(cluster):
    paris = cluster["paris"]
    cluster.run(paris.hold("fr")), cluster.kill("tokyo")
    paris["fr"] = paris["all"] = 1
    cluster.run(paris.replicated(2, timeout=1))


@pytest.mark.parametrize("blocking", [False, True])
def test_a_holder_whose_heir_is_away_is_told_so_and_stays(cluster, blocking):
    cluster.kill("london")
    with pytest.raises(LastHolderError, match="'eu' over from paris within 5 s"):
        cluster.blocking("paris").leave() if blocking else cluster.run(cluster["paris"].leave())
    cluster["paris"]["eu"] = 1
    cluster.restart("london")
    cluster.blocking("paris").leave() if blocking else cluster.run(cluster["paris"].leave())
    assert cluster["london"]["eu"] == 1


@pytest.mark.parametrize("seed", range(SEEDS - 1))
def test_every_write_is_kept_or_reported_through_evictions_and_joins(seed):
    names, members = ["a", "b"], ["paris", "london", "tokyo"]
    with Cluster(seed) as cluster:
        cluster.replica("keeper", holds=names, compare_every=2)
        for member, holds in zip(members, (names, ["a"], []), strict=True):
            cluster.replica(member, holds=holds, compare_every=2)
        rng, written, lost = cluster.random, {name: set() for name in [*names, "all"]}, []
        for number in range(40):
            member, name, draw = rng.choice(members), rng.choice(list(written)), rng.random()
            replica = cluster[member]
            if draw < 0.15:
                cluster.partition(rng.sample(cluster.running, rng.randint(0, 2)))
            elif draw < 0.25:
                cluster.kill(member), cluster.heal()
                cluster["keeper"].group.evict(member)
                cluster.advance(rng.choice((0.01, 3)))
                cluster.restart(member), cluster.advance(3)
                lost += cluster[member].lost
            elif draw < 0.35 and name != "all":
                with contextlib.suppress(TimeoutError):
                    cluster.run(replica.drop(name) if name in replica.held else replica.hold(name), 3)
            elif name == "all" or name in replica.held:
                with replica.batch():
                    replica.map(name).set("set").add(number)
                    replica.map(name).text("text").insert(0, "x")
                cluster.run(replica.replicated()), cluster.advance(rng.choice((0, 0.1)))
                written[name].add(number)
        cluster.heal(), cluster.advance(10)
        told = {each.writes[0].arguments[0]: each.certain for each in lost}
        for name, numbers in written.items():
            values = cluster["keeper"].get(name, {})
            kept = {*values.get("set", ())}
            assert numbers - kept <= told.keys()
            assert not any(told.get(number) for number in kept)
            assert len(values.get("text", "")) == len(kept)
            for replica in map(cluster.__getitem__, members):
                assert replica.get(name, {}) == (values if name in {"all", *replica.held} else {})
                assert not replica.differences


@pytest.mark.sampled(2)
@pytest.mark.parametrize("long_tokens", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_a_token_stands_for_the_held_writes_before_it_and_for_no_others(limits, seed, long_tokens):
    if long_tokens:
        limits(TOKEN_CHARACTERS=90)  # enough for one member's count
    with Cluster(seed) as cluster:
        members = [cluster.replica(name, holds="eu", history=1000) for name in ("paris", "london", "rome")]
        cuts = []
        for number in range(12):
            writer, giver = cluster.random.choices(members, k=2)
            writer.map(cluster.random.choice(("eu", "eu", "all")))[writer.group.name] = number
            cluster.advance(cluster.random.choice((0, 0.2, 2)))
            cuts.append((giver.token(), giver.value))
        cluster.settle()
        assert [members[0].clone(token) for token, _ in cuts] == [value for _, value in cuts]
