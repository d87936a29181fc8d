"""What a node concludes from the greeting or the refusal of another process, and what it must not conclude."""

import asyncio
from unittest import mock

import pytest
from msgspec.structs import replace

from causalcast.runtime.hosts.locamu.membership import LoCaMuMembership
from causalcast.runtime.limits import GRACE_S, SUSPECT_S
from causalcast.runtime.transport.frames import LinkError
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until
from tests.runtime.internals import group_of, host_of
from tests.runtime.plant import TOPIC, play


@pytest.fixture
def hellos(monkeypatch):
    """The greetings of the joiners so far."""
    seen = []
    check_joiner = LoCaMuMembership.check_joiner

    def recording(membership, hello):
        seen.append(hello)
        return check_joiner(membership, hello)

    monkeypatch.setattr(LoCaMuMembership, "check_joiner", recording)
    return seen


def test_a_joiner_may_ask_twice_but_another_process_with_its_identity_is_refused(tmp_path, hellos):
    async def scene(plant):
        await plant.start("r", "r.a")
        membership = host_of(plant.nodes["r"]).membership
        hello = hellos[-1]
        assert membership.check_joiner(hello) == []
        with pytest.raises(LinkError, match=r"another 'r\.a' is running"):
            membership.check_joiner(replace(hello, incarnation=hello.incarnation + 1))

    play(scene, "locamu", tmp_path)


def test_a_call_from_a_successor_of_the_parent_reveals_that_the_parent_is_silent(tmp_path, hellos):
    async def scene(plant):
        await plant.start("r", "r.a")
        await asyncio.sleep(100)
        plant.cut("r", "r.a")
        host = host_of(plant.nodes["r.a"])
        host.membership.called_by(replace(hellos[-1], sender="r+1f0c9a3e", addressee=host.name))
        await asyncio.sleep(SUSPECT_S + 2)
        assert "r" in host.liveness.silent

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize("knows", ["no root", "this root", "another root"])
def test_only_a_caller_that_knows_another_root_is_a_sign_of_an_older_tree(tmp_path, hellos, knows):
    async def scene(plant):
        await plant.start("other", "other.a", "r")
        root = plant.nodes["r"]
        host = host_of(root)
        own = host.mesh.me.incarnation
        known = {"no root": 0, "this root": own, "another root": own + 1}[knows]
        host.membership.called_by(replace(hellos[-1], sender="r.b.c", addressee="r", knows=known))
        assert bool(root.status().conflict) == (knows == "another root")

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize(("leaver", "stayer"), [("r.a", "r.b"), ("r.b", "r.a")])
def test_a_child_that_has_reported_to_a_new_root_is_not_parted_from_it_by_a_long_silence(tmp_path, leaver, stayer):
    async def scene(plant):
        await plant.start("r", "r.a", "r.b")
        await plant.lose("r")
        await plant.start("r")
        await asyncio.sleep(5)
        await plant.nodes.pop(leaver).leave()
        plant.cut("r", stayer)
        await plant.nodes["r"].broadcast(b"1", TOPIC)
        await asyncio.sleep(GRACE_S + SUSPECT_S)
        for _ in range(2):
            await asyncio.sleep(SUSPECT_S + 1)
            assert not host_of(plant.nodes["r"]).membership.is_parted_from(plant.nodes[stayer].identity)

    play(scene, "locamu", tmp_path)


def test_a_refusal_by_an_evicted_child_does_not_confirm_a_later_leave(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a", "r.a.b", journal=None)
        await asyncio.sleep(5)
        node = plant.nodes.pop("r.a")
        host = host_of(node)
        link = host.links[plant.nodes["r.a.b"].identity]
        node.evict("r.a.b")
        host.membership.expelled(link)
        await asyncio.sleep(5)
        plant.network.stall("r-a", "r", 1)
        closing = asyncio.create_task(node.close(60))
        await asyncio.sleep(0.5)
        assert host.membership.left
        assert not host.departure.is_leave_heard(has_finished=False)
        await closing

    play(scene, "locamu", tmp_path)


def test_a_leave_follows_the_last_message_on_a_connected_link_without_waiting_for_a_report(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a", journal=None)
        leaf = plant.nodes.pop("r.a")
        plant.network.stall("r-a", "r", 1)
        await leaf.broadcast(b"last", TOPIC)
        closing = asyncio.create_task(leaf.close(60))
        await asyncio.sleep(0.5)
        assert host_of(leaf).membership.left
        await closing
        assert plant.got["r"] == [b"last"]

    play(scene, "locamu", tmp_path)


def test_a_bus_does_not_tell_a_silent_node_of_its_eviction_over_the_stalled_connection():
    """That node may be in the larger partition, which it can judge only from a refusal."""

    async def main(root, child):
        host = host_of(root)
        connection = host.mesh.connection(child.identity)
        await cluster["r"].publish(TOPIC, b"1")
        await until(lambda: child.identity in host.liveness.silent)
        assert host.mesh.connection(child.identity) is connection
        with mock.patch.object(type(connection), "end", autospec=True, side_effect=type(connection).end) as end:
            root.evict(child.identity)
        assert (host.mesh.connection(child.identity), end.call_count) == (None, 0)

    with Cluster(1) as cluster:
        groups = [group_of(cluster.bus(name, stack="locamu")) for name in "ra"]
        cluster.advance(1)
        cluster.stall("r", "a", 30)
        cluster.run(main(*groups))
