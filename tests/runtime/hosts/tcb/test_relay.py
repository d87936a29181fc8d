"""One bad link hurts only its two ends, and a slow one brings nothing twice."""

import asyncio

import pytest

import causalcast
from causalcast.protocols.tcb.delivery.repair import DotRepair
from causalcast.runtime.hosts.tcb.reachability.repair_pacing import RepairPacing
from causalcast.runtime.transport.address import Address
from causalcast.testing import Cluster
from tests.runtime.internals import host_of
from tests.runtime.takers import Takers, noise


def test_messages_stability_and_liveness_go_around_a_dead_link():
    with Cluster(1) as cluster:
        trio = Takers(cluster, journal=False, grace_period=15)
        trio.cut("a", "c")
        cluster.advance(8)
        sent = trio.send("a", 20, every_s=1)
        assert trio.longest_delay(sent, "c") < 0.5
        assert cluster["a"].status().unstable == 0
        assert cluster["a"].link_health("c").relayed_by == cluster["c"].link_health("a").relayed_by == "b"
        assert not trio.silent
        assert cluster.running == ["a", "b", "c"]
        cluster.heal()
        cluster.advance(10)
        assert cluster["c"].link_health("a").relayed_by == ""
        assert trio.longest_delay(trio.send("a", 3), "c") < 0.5


@pytest.mark.parametrize("moved", ["bc", "bcde"])
def test_members_that_move_at_the_same_time_connect_to_each_other(moved, tmp_path):
    async def start(name, host):
        return await causalcast.open(name, listen=f"{host}:7400", join=["a:7400"], journal=tmp_path / name).__aenter__()

    async def story():
        groups = {name: await start(name, name) for name in "abcde"}
        await asyncio.sleep(2)
        for name in moved:
            await groups[name].close()
        for name in moved:
            groups[name] = await start(name, f"new-{name}")
        await asyncio.sleep(15)
        states = [peer.state for group in groups.values() for peer in group.status().peers.values()]
        for group in groups.values():
            await group.close()
        return states

    with Cluster(1) as cluster:
        assert cluster.run(story()) == ["up"] * 20


@pytest.mark.parametrize("listener", ["nobody", "a", "b"])
def test_an_address_that_works_only_for_the_supplier_does_not_replace_the_known_one(listener):
    with Cluster(1) as cluster:
        trio = Takers(cluster)
        cluster.advance(2)
        meshes = {name: host_of(cluster[name]).mesh for name in "abc"}
        known = meshes["a"].address_of("c")
        meshes["b"].links["c"].where = meshes[listener].address if listener in meshes else Address("nobody", 1)
        trio.cut("a", "c")
        cluster.advance(20)
        assert cluster["a"].link_health("c").relayed_by == "b"
        assert meshes["a"].address_of("c") == known


def test_a_relay_does_not_keep_a_dead_member_alive():
    with Cluster(2) as cluster:
        trio = Takers(cluster, journal=False, grace_period=15)
        trio.cut("a", "c")
        cluster.advance(8)
        cluster.kill("c")
        cluster.advance(25)
        assert cluster["a"].status().members == ("a", "b")


def test_a_member_in_a_dispute_gets_no_relay_and_keeps_no_other_from_getting_one():
    with Cluster(1) as cluster:
        members = Takers(cluster, "abcd", journal=False)
        host_of(cluster["a"]).mesh.bar("b", "their histories differ")
        for other in "bc":
            members.cut("a", other)
        cluster.advance(8)
        assert not cluster["a"].link_health("b").relayed_by
        assert cluster["a"].link_health("c").relayed_by


@pytest.mark.sampled(1)
@pytest.mark.parametrize("restarted", "abc")
def test_a_relay_outlasts_a_crash_of_any_of_its_three_members(restarted):
    with Cluster(8) as cluster:
        trio = Takers(cluster)
        trio.cut("a", "c")
        cluster.advance(8)
        trio.send("abc", 10, every_s=0.02)
        cluster.kill(restarted)
        trio.restart(restarted)
        sent = trio.send("a", 5)
        cluster.advance(10)
        assert trio.longest_delay(sent, "c") < 10
        assert [cluster[name].status().unstable for name in "abc"] == [0, 0, 0]


def test_members_behind_nat_meet_through_their_hub_also_after_it_restarts():
    async def echo(_caller, request):
        return request

    with Cluster(3) as cluster:
        trio = Takers(cluster, ["hub", "branch", "shop"])
        for name in ("branch", "shop"):
            cluster.dial_only(name)
            cluster[name].answer_calls(echo)
        cluster.partition("branch", "shop")
        cluster.heal()
        trio.restart("hub")
        cluster.advance(10)
        sent = trio.send(["hub", "branch", "shop"], 5)
        cluster.advance(2)
        assert max(trio.longest_delay(sent, name) for name in trio.got) < 1
        assert [cluster[name].status().unstable for name in trio.got] == [0, 0, 0]
        for name in ("branch", "shop"):
            for bulk in (False, True):
                assert cluster.run(cluster["hub"].call(name, b"back", bulk=bulk), 1) == b"back"


def test_members_whose_names_lead_to_old_addresses_are_found_where_they_were_last_seen():
    with Cluster(4) as cluster:
        trio = Takers(cluster, "ab")
        for name in "ab":
            cluster.outdate_name(name, 100)
        for name in "ab":
            trio.restart(name)
            cluster.advance(3)
            assert cluster["a"].connected() == ["b"]


def test_a_nearer_member_relays_what_a_slow_link_holds_up():
    with Cluster(5) as cluster:
        trio = Takers(cluster)
        cluster.link("a", "c", round_trip=0.2, mbit=1)
        trio.restart("c")
        cluster.settle()
        trio.send("a", 40, size=100_000, every_s=0)
        sent = trio.send("b", 50)
        cluster.advance(3)
        assert trio.longest_delay(sent, "c") < 3


def carried_over_written(cluster, senders, absence):
    trio = Takers(cluster)
    cluster.uplink("c", round_trip=0.2, mbit=4)
    trio.restart("c")
    cluster.settle()
    before = cluster.carried("a", "c") + cluster.carried("b", "c")
    if absence == "killed":
        cluster.kill("c")
    else:
        for name in "ab":
            cluster.stall(name, "c", 6)
    sent = trio.send(senders, 30 // len(senders), size=100_000, every_s=0.02)
    for name in "ab":
        host_of(cluster[name]).park("c")
    sent |= trio.send(senders, 30 // len(senders), size=100_000, every_s=0.02)
    if absence == "killed":
        trio.restart("c")
    cluster.advance(40)
    assert sent.keys() <= trio.got["c"].keys()
    return (cluster.carried("a", "c") + cluster.carried("b", "c") - before) / 6e6


@pytest.mark.sampled(1)
@pytest.mark.parametrize("absence", ["killed", "stalled"])
@pytest.mark.parametrize("senders", ["a", "ab"])
def test_a_catch_up_on_a_slow_line_fetches_nothing_twice(senders, absence):
    with Cluster(6) as cluster:
        assert carried_over_written(cluster, senders, absence) < 1.1


def test_without_pacing_a_catch_up_fetches_much_twice(monkeypatch):
    monkeypatch.setattr(RepairPacing, "delay", lambda _, fire: fire())
    with Cluster(6) as cluster:
        assert carried_over_written(cluster, "ab", "killed") > 1.3


@pytest.mark.sampled(6)
@pytest.mark.parametrize("is_behind_nat", [False, True])
@pytest.mark.parametrize(("a_stalls_s", "b_stalls_s"), [(20, 20), (18, 24), (24, 18), (20, 6)])
@pytest.mark.parametrize("b_stalls_after_s", [0.3, 1.5, 2.5])
def test_a_gap_from_before_an_outage_fetches_nothing_that_links_or_relays_bring(
    b_stalls_after_s, a_stalls_s, b_stalls_s, is_behind_nat, monkeypatch
):
    """Both links of c stall while a message of b waits there for one of a. They return in any order."""
    fetched_in_vain = []
    supplied = DotRepair.supplied

    def count(repair, name, supply, catch_up):
        fetched_in_vain.extend(dot for dot in supply.dots if (dot.origin, dot.counter) in trio.got["c"])
        supplied(repair, name, supply, catch_up)

    monkeypatch.setattr(DotRepair, "supplied", count)
    with Cluster(1) as cluster:
        trio = Takers(cluster, journal=False)
        cluster.uplink("c", round_trip=0.08, mbit=1)
        cluster.advance(3)
        if is_behind_nat:
            cluster.dial_only("c")
        before = cluster.carried("a", "c") + cluster.carried("b", "c")
        cluster.stall("a", "c", a_stalls_s)
        sent = trio.send("ab", 1, size=12_000, every_s=0.02)
        sent |= trio.send("ab", 1, size=12_000, every_s=b_stalls_after_s)
        cluster.stall("b", "c", b_stalls_s)
        sent |= trio.send("ab", 100, size=12_000, every_s=0.5)
        cluster.advance(30)
        assert sent.keys() <= trio.got["c"].keys()
        assert len(fetched_in_vain) == 0
        # What a relay brings before a link returns, that link brings again.
        assert cluster.carried("a", "c") + cluster.carried("b", "c") - before < 1.3 * 12_000 * len(sent)


def test_a_small_call_waits_neither_behind_messages_nor_behind_bulk_calls():
    handled = []

    async def measure(_caller, request):
        handled.append(len(request))
        return b""

    async def calls(caller):
        await caller.broadcast(noise(3_000_000))
        bulk = [asyncio.create_task(caller.call("b", noise(1_500_000), bulk=True)) for _ in range(6)]
        await asyncio.sleep(2)
        began = trio.now()
        await caller.call("b", b"small")
        took = trio.now() - began
        for task in bulk:
            task.cancel()
        return took

    with Cluster(7) as cluster:
        trio = Takers(cluster, "ab")
        cluster.link("a", "b", round_trip=0.1, mbit=4)
        cluster["b"].answer_calls(measure)
        assert cluster.run(calls(cluster["a"])) < 1
        cluster.advance(40)
        assert handled.count(1_500_000) <= 3, "the requests beyond the window were given up before they were sent"


def test_the_only_relay_of_a_member_is_found_again_soon_after_it_was_away():
    def cut_off(name, others):
        for other in others:
            group.cut(name, other)

    with Cluster(4) as cluster:
        group = Takers(cluster, "abcdefghi")
        cut_off("a", "bcdefgh")
        cluster.advance(20)
        cut_off("i", "abcdefgh")
        cluster.advance(20)
        cluster.heal()
        cut_off("a", "bcdefgh")
        cluster.advance(14)
        assert [cluster[name].link_health("a").relayed_by for name in "bcdefgh"] == ["i"] * 7
