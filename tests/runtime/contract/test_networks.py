"""What real networks do to a group. `make networks` has the same cases on real kernels."""

import asyncio
from unittest import mock

from msgspec.structs import replace

import causalcast
from causalcast.runtime.hosts.tcb.snapshots import HostSnapshots
from causalcast.runtime.journal.journal import Journal
from causalcast.runtime.limits import DELETED_NAME_S, NEW_NAME_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.names import MemberNames, StoredName
from causalcast.testing import Cluster
from tests.runtime.contract.scene import NAMES, Scene, got, promise, until


def keep_alive_timeouts(scene, host):
    wires = (wire for wire in scene.network.wires if host in (wire.host, wire.other.host))
    return {wire.get_extra_info("socket").keep_alive_timeout_s for wire in wires}


@promise()
async def test_an_idle_member_behind_a_restarted_router_hears_again_within_15_s(scene):
    root, _, leaf = await scene.start_all()
    _, events = scene.read(root, leaf)
    await asyncio.sleep(25)
    if scene.stack.startswith("locamu"):
        scene.network.dial_only.add("r.b")
    forgotten = {wire for wire in scene.network.wires if "r.b" in (wire.host, wire.other.host)}
    assert forgotten
    scene.network.forget("r.b")
    await until(lambda: forgotten.isdisjoint(scene.network.wires), 11)
    await asyncio.sleep(3)
    await scene.send(root, [1])
    await until(lambda: got(events) == [1], 1)


@promise()
async def test_the_longer_keep_alive_of_one_member_counts_at_both_ends_of_its_connections_only(scene):
    await scene.start_all(last={"keep_alive": 300})
    assert keep_alive_timeouts(scene, "r.b") == {306}
    assert keep_alive_timeouts(scene, "r.a") - {306} == {10}


@promise()
async def test_broken_connections_come_back_while_the_resolver_fails_or_hangs(scene):
    groups = await scene.start_all()
    _, _, events = scene.read(*groups)
    for number, hangs in enumerate((False, True)):
        scene.network.break_resolver(200, hangs=hangs)
        scene.network.look_ups.clear()
        for other in ("r", "r.a"):
            scene.network.reset("r.b", other)
        await asyncio.sleep(5)
        await scene.send(groups[0], [number])
        await until(lambda number=number: number in got(events), 1)
    assert max(scene.network.look_ups.values()) <= 2  # one for each of the other two members


@promise("journal")
async def test_members_that_all_restart_while_the_resolver_hangs_find_each_other_by_their_journals(scene):
    await scene.start_all(journal=True)
    for name in NAMES:
        await scene.kill(name)
    scene.network.break_resolver(200, hangs=True)
    async with asyncio.timeout(15):
        groups = await asyncio.gather(*(scene.start(name, journal=True) for name in NAMES))
        _, _, events = scene.read(*groups)
        await scene.send(groups[0], [1])
        await until(lambda: got(events) == [1])


def test_only_a_name_that_was_denied_for_minutes_is_forgotten_and_then_by_the_journal_too():
    address = Address("seed.test", 7400)

    async def dials_after(names, seconds):
        await asyncio.sleep(seconds)
        try:
            return await names.resolve(address)
        except OSError:
            return []

    async def main():
        network = cluster.network
        stored = []
        names = MemberNames()
        names.keep_in([], stored.append)
        names.start()
        network.names["seed.test"] = ["a"]
        names.saw(address, "b")
        assert await dials_after(names, 0) == ["a", "b"]
        for _ in range(2):  # denials with an answer between them do not add up
            network.names["seed.test"] = []
            assert await dials_after(names, 1) == await dials_after(names, DELETED_NAME_S - 1) == ["a", "b"]
            network.names["seed.test"] = ["a"]
            assert await dials_after(names, 1) == ["a", "b"]
        network.names["seed.test"] = []
        await dials_after(names, 1)
        for hangs in (False, True):
            network.break_resolver(3 * DELETED_NAME_S, hangs=hangs)
            assert await dials_after(names, 2 * DELETED_NAME_S) == ["a", "b"]
        assert await dials_after(names, 2 * DELETED_NAME_S) == []
        assert stored[-1] == [StoredName(*address, (), "")]
        network.names["seed.test"] = ["c"]
        assert await dials_after(names, 1) == ["c"]

    with Cluster(1) as cluster:
        cluster.run(main(), 10_000)


@promise("join")
async def test_a_deleted_name_is_not_dialled_any_more_although_it_had_several_addresses(scene):
    scene.network.names["seeds.test"] = ["r", "unused"]
    await scene.start("r")
    member = await scene.start("r.a", join=["seeds.test:7400"])
    await scene.groups.pop("r").close()
    scene.network.names["seeds.test"] = []
    await asyncio.sleep(DELETED_NAME_S + 100)
    async with causalcast.open("stranger", listen="unused:7400", stack=scene.stack) as stranger:
        await asyncio.sleep(120)
        assert (stranger.status().received_bytes, member.evicted) == (0, False)


@promise("merge")
async def test_a_member_with_a_saved_state_returns_while_the_resolver_hangs(scene):
    options = {"apply": lambda _: None, "merge": lambda _, mine, __: mine}
    journal = scene.disks["r.b"] / "journal"
    await scene.start("r", **options)
    for _ in range(2):
        group = causalcast.open(
            "r.b", listen="r.b:7400", join="r:7400", stack=scene.stack, compression="never", journal=journal, **options
        )
        journal.parent.mkdir(exist_ok=True)
        async with group:
            await until(group.connected, 5)
        scene.network.break_resolver(200, hangs=True)


@promise("join")
async def test_a_seed_waits_until_its_own_name_resolves(scene):
    scene.network.names["r"] = []
    starting = scene.spawn(scene.start("r", join=["r:7400"]))
    await asyncio.sleep(60)
    assert not starting.done()
    del scene.network.names["r"]
    await asyncio.wait_for(starting, 10)


@promise("join")
async def test_a_remembered_answer_founds_no_group(scene):
    seeds = ["r:7400", "r.a:7400"]
    scene.network.names["r.a"] = ["r"]
    scene.network.dial_only.add("r")
    starting = scene.spawn(scene.start("r", join=seeds))
    await asyncio.sleep(1)
    scene.network.break_resolver(60, hangs=False)
    scene.network.names["r"] = []
    await asyncio.sleep(7)
    scene.network.dial_only.clear()
    await asyncio.sleep(50)
    assert not starting.done()
    del scene.network.names["r"]
    await asyncio.wait_for(starting, 15)


def warnings_of_names(scene):
    return [each.message for each in scene.log.records if each.levelname == "WARNING" and "advertise=" in each.message]


@promise("join")
async def test_a_member_warns_once_of_a_connected_peer_whose_name_does_not_resolve(scene):
    scene.network.names["pod-7"] = []
    root, _, _ = await scene.start_all(last={"advertise": "pod-7:7400"})
    await asyncio.sleep(NEW_NAME_S)
    assert any(each.startswith("r: r.b") for each in warnings_of_names(scene))
    scene.network.reset("r", "r.b")
    await asyncio.sleep(100)
    assert any(each.startswith("r.b") for each in root.connected())
    warnings = warnings_of_names(scene)
    assert all("pod-7:7400" in each for each in warnings)
    assert len({each.partition(":")[0] for each in warnings}) == len(warnings)


@promise("join")
async def test_names_that_come_late_or_go_with_their_members_cause_no_warning(scene):
    scene.network.names["pod-7"] = []
    _, middle, _ = await scene.start_all(last={"advertise": "pod-7:7400"})
    scene.network.names |= {"pod-7": ["r.b"], "r.a": []}
    await asyncio.sleep(3 * NEW_NAME_S)
    await middle.close(0)
    await asyncio.sleep(DELETED_NAME_S + 100)
    assert not warnings_of_names(scene)


@promise("join")
async def test_a_member_that_ends_before_its_name_has_resolved_causes_no_warning(scene):
    scene.network.names["pod-7"] = []
    await scene.start_all(last={"advertise": "pod-7:7400"})
    await scene.kill("r.b")
    await asyncio.sleep(100)
    assert not warnings_of_names(scene)


def test_a_journal_of_0_7_0_gives_the_addresses_at_which_it_last_saw_its_peers(tmp_path):
    record = HostSnapshots.record_meeting

    def record_as_0_7_0(snapshots, meeting):
        record(snapshots, replace(meeting, last_seen_at=meeting.host))

    async def main():
        scene = Scene("tcb-dynamic", tmp_path, cluster.network, None, None)
        with (
            mock.patch.object(Journal, "keep_names"),
            mock.patch.object(HostSnapshots, "record_meeting", record_as_0_7_0),
        ):
            await scene.start_all(journal=True)
            for name in NAMES:
                await scene.kill(name)
        cluster.network.break_resolver(200, hangs=True)
        for _ in range(2):  # the second start finds them in the table of names
            groups = await asyncio.gather(*(scene.start(name, journal=True) for name in NAMES))
            await until(lambda groups=groups: all(len(group.connected()) == 2 for group in groups), 10)
            await asyncio.gather(*(group.close(0) for group in groups))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)
