"""`locamu` on sockets. Kills are in the chaos run and in examples/building.py."""

import asyncio
import contextlib
import socket

import pytest

import causalcast
from causalcast.audit import assert_causal
from causalcast.runtime.limits import RESTING_S
from causalcast.runtime.transport.frames import HEADER
from tests import clock
from tests.runtime.certificates import Files
from tests.runtime.internals import host_of


class Tree(contextlib.AsyncExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.nodes = {}

    async def start(self, *names, **options):
        for name in names:
            above = self.nodes.get(name.rpartition(".")[0])
            settings = {"stack": "locamu", "join": [above.address] if above else [], "trace": self.folder / "trace"}
            settings["journal"] = self.folder / name
            node = causalcast.open(name, listen="127.0.0.1:0", **settings | options)
            self.nodes[name] = await self.enter_async_context(node)
        return [self.nodes[name] for name in names]


@pytest.fixture
def play(tmp_path):
    async def run(scene):
        async with asyncio.timeout(600), Tree(tmp_path) as tree:
            await scene(tree)

    return lambda scene: clock.run(run(scene))


async def heard(node, count):
    found = []
    while len(found) < count:
        if isinstance(event := await anext(node), causalcast.Delivered):
            found.append(event.message.payload)
    return found


async def until(condition):
    while not condition():
        await asyncio.sleep(0.05)


def test_messages_pass_a_node_that_is_down_and_it_catches_up_at_a_new_address(play, tmp_path):
    async def scene(tree):
        top, middle, low, leaf = await tree.start("r", "r.a", "r.a.b", "r.a.b.c")
        assert [link.peer for link in top.links()] == ["r.a", "r.a.b"]
        await middle.close()
        await top.broadcast(b"question")
        assert await heard(leaf, 1) == [b"question"]
        await leaf.broadcast(b"answer")
        assert await heard(top, 1) == [b"answer"]
        await until(lambda: "r.a" in top.status().silent)
        [middle] = await tree.start("r.a")
        assert await heard(middle, 2) == await heard(low, 2) == [b"question", b"answer"]
        await until(lambda: not any(node.status().tables["rows"] for node in tree.nodes.values()))

    play(scene)
    assert_causal(tmp_path / "trace", grace=0)


def test_the_tree_forgets_a_leaf_that_leaves_and_tells_one_that_was_evicted(play):
    async def scene(tree):
        top, leaver, absent = await tree.start("r", "r.a", "r.b")
        await absent.close()
        await leaver.broadcast(b"bye")
        await leaver.leave()
        assert await heard(top, 1) == [b"bye"]
        top.evict("r.b")
        await until(lambda: not top.links() and not any(top.status().tables.values()))
        assert list(top.members) == ["r"]
        [absent] = await tree.start("r.b")
        with pytest.raises(causalcast.EvictedError, match="evicted; start it again"):
            await heard(absent, 2)
        await absent.close()
        [again] = await tree.start("r.b")
        assert again.identity.startswith("r.b+")

    play(scene)


def test_a_node_in_the_wrong_place_is_told_what_to_do(play):
    async def scene(tree):
        top, leaf = await tree.start("r", "r.a")
        with pytest.raises(causalcast.JoinError, match=r"its parent r\.x"):
            await tree.start("r.x.y")
        with pytest.raises(causalcast.JoinError, match=r"its parent 'r\.a'"):
            await tree.start("r.a.y", join=top.address, journal=None)
        [corrected] = await tree.start("r.a.y")
        await corrected.broadcast(b"here")
        assert await heard(top, 1) == [b"here"]
        assert corrected.identity == "r.a.y"
        with pytest.raises(causalcast.JoinError, match="f=2"):
            await tree.start("r.b", stack="locamu(f=2)")
        with pytest.raises(causalcast.TopicError, match="outside"):
            await leaf.broadcast(b"", "doors@r.c")
        with pytest.raises(causalcast.UnsupportedByStackError, match="apply"):
            await tree.start("r.d", apply=print)

    play(scene)


@pytest.mark.parametrize("end", ["close", "leave"])
def test_a_leaf_without_its_state_takes_its_old_position_and_keeps_its_new_identity(play, tmp_path, end):
    async def scene(tree):
        top, _, leaf = await tree.start("r", "r.a", "r.a.b")
        await leaf.broadcast(b"first")
        assert await heard(top, 1) == [b"first"]
        await getattr(leaf, end)()
        [leaf] = await tree.start("r.a.b", journal=tmp_path / "new")
        identity = leaf.identity
        await until(lambda: list(top.members) == ["r", "r.a", identity])
        await leaf.close()
        [leaf, child] = *await tree.start("r.a.b", journal=tmp_path / "new"), *await tree.start("r.a.b.c")
        assert leaf.identity == identity != "r.a.b"
        child.subscribe("doors@r.a.b")
        await leaf.broadcast(b"open", "doors@r.a.b")
        await leaf.broadcast(b"second")
        assert await heard(child, 2) == [b"open", b"second"]
        assert await heard(top, 1) == [b"second"]

    play(scene)


def test_a_new_identity_is_recovered_from_a_journal_without_a_snapshot(play, tmp_path, monkeypatch):
    monkeypatch.setattr("causalcast.runtime.hosts.recorder.Recorder.checkpoint", lambda _: None)

    async def scene(tree):
        top, leaf = await tree.start("r", "r.a", journal=None)
        for counter in (1, 2):
            await leaf.close()
            [leaf] = await tree.start("r.a")
            assert (await leaf.broadcast(b"again")).counter == counter
            assert await heard(top, 1) == [b"again"]

    play(scene)
    assert_causal(tmp_path / "trace", grace=0)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("lost", ["r", "r.a"])
@pytest.mark.parametrize("end", ["close", "leave"])
def test_an_inner_node_without_its_disk_is_replaced_and_leaves_join_below_it(play, tmp_path, caplog, lost, end):
    async def scene(tree):
        await tree.start("r", "r.a", "r.b", "r.a.b", "r.a.b.c", "r.b.c")
        through = {"join": tree.nodes["r.b"].address} if lost == "r" else {}
        await tree.nodes[lost].broadcast(b"former")
        assert await heard(tree.nodes["r.a.b.c"], 1) == await heard(tree.nodes["r.b.c"], 1) == [b"former"]
        with pytest.raises(causalcast.JoinError, match="is running"):
            await tree.start(lost, journal=None, **through)
        assert "reaches no node above it" not in caplog.text
        await getattr(tree.nodes[lost], end)()
        [new] = await tree.start(lost, journal=tmp_path / "new", **through)
        assert new.identity != lost
        assert not new.status().silent
        [leaf] = await tree.start(f"{lost}.leaf")
        # The position bears a detour again.
        await tree.nodes["r.a.b" if lost == "r.a" else "r.a"].close()
        await tree.nodes["r.a.b.c"].broadcast(b"up")
        assert await heard(leaf, 1) == await heard(new, 1) == await heard(tree.nodes["r.b.c"], 1) == [b"up"]
        await new.close()
        [new] = await tree.start(lost, journal=tmp_path / "new")
        await new.broadcast(b"down")
        assert await heard(tree.nodes["r.a.b.c"], 1) == [b"down"]

    play(scene)


def test_a_node_that_no_replacement_can_find_says_so(play, caplog):
    async def scene(tree):
        _, upper, lower, _ = await tree.start("r", "r.a", "r.a.b", "r.a.b.c")
        await upper.leave()
        await lower.leave()
        await until(lambda: "r.a.b.c: knows no node above it" in caplog.text)

    play(scene)


def test_idle_links_rest_and_a_node_without_power_is_found_out_once_it_is_needed(play, tmp_path):
    async def scene(tree):
        top, middle, leaf = await tree.start("r", "r.a", "r.a.b", trace=None)
        await asyncio.sleep(10)
        before = host_of(top).mesh.traffic.sent
        await asyncio.sleep(5 * RESTING_S)
        assert 0 < host_of(top).mesh.traffic.sent - before <= 2 * 6 * HEADER.size
        assert not any(node.status().silent or node.status().connected < 2 for node in tree.nodes.values())
        host_of(middle).mesh.isolation = "it has no power"
        host_of(middle).may_write = lambda: False
        await tree.start("r.a", journal=tmp_path / "new", trace=None)
        await top.broadcast(b"past")
        assert await heard(leaf, 1) == [b"past"]

    play(scene)


def test_a_node_that_does_not_read_is_not_taken_for_silent(play, limits):
    limits(QUEUED_EVENTS=4)

    async def scene(tree):
        top, leaf = await tree.start("r", "r.a", journal=None, trace=None)
        for _ in range(10):
            await top.broadcast(b"x")
            await asyncio.sleep(2)
            assert not top.status().silent
        assert top.links()[0].unacknowledged
        await heard(leaf, 10)

    play(scene)


def test_a_publisher_that_is_cut_off_keeps_a_bounded_amount_and_says_what_it_abandons(play, limits, caplog):
    limits(OWN_BYTES=3000)

    async def scene(tree):
        top, leaf = *await tree.start("r"), *await tree.start("r.a", journal=None)
        await top.close()
        for _ in range(3):
            leaf.send(bytes(1000))
        with pytest.raises(causalcast.NoRoomError, match="waits for r to acknowledge"):
            leaf.send(b"")
        [top] = await tree.start("r")
        await leaf.broadcast(b"room")
        assert await heard(top, 4) == [*[bytes(1000)] * 3, b"room"]
        await top.close()
        await until(lambda: leaf.status().silent)
        leaf.send(b"unheard")
        await leaf.close(timeout=0.1)
        assert "no near node has acknowledged" in caplog.text

    play(scene)


@pytest.mark.parametrize("stack", ["locamu", "locamu(routed=true)"])
def test_a_whole_tree_moves_to_new_addresses(play, stack):
    async def scene(tree):
        names = ("r", "r.a", "r.b", "r.a.1", "r.b.1")
        for node in await tree.start(*names, stack=stack):
            await node.topic("t").subscribe()
        for node in tree.nodes.values():
            await node.close()
        nodes = await tree.start(*names, stack=stack)
        await until(lambda: all(node.status().connected == len(node.members) - 1 for node in nodes))
        await nodes[3].broadcast(b"moved", "t")
        assert await heard(nodes[4], 1) == [b"moved"]
        await until(lambda: not any(node.status().waiting or node.status().silent for node in nodes))

    play(scene)


def test_a_node_that_reaches_no_ancestor_says_so_and_goes_on(play, caplog):
    async def scene(tree):
        top, middle, leaf = await tree.start("r", "r.a", "r.a.b")
        await middle.close()
        await until(lambda: leaf.status().silent)
        assert not leaf.status().waiting
        await top.close()
        await until(lambda: leaf.status().waiting == "r.a or r: it reaches no node above it")
        assert "r.a.b: waits for r.a or r" in caplog.text
        await leaf.broadcast(b"meanwhile")
        [top] = await tree.start("r")
        assert await heard(top, 1) == [b"meanwhile"]
        assert not leaf.status().waiting

    play(scene)


async def replace_gateway_and_root(tree, folder):
    await tree.nodes["r.g"].close()
    [gateway] = await tree.start("r.g", journal=folder / "new gateway")
    await gateway.broadcast(b"down")
    await tree.nodes["r"].close()
    return await tree.start("r", journal=folder / "new root", join=gateway.address)


def test_a_sensor_that_slept_through_two_replacements_follows_its_new_parent(play, tmp_path):
    async def scene(tree):
        *_, sensor = await tree.start("r", "r.g", "r.g.s")
        await sensor.close()
        [top] = await replace_gateway_and_root(tree, tmp_path)
        [sensor] = await tree.start("r.g.s")
        await sensor.broadcast(b"up")
        assert await heard(top, 1) == [b"up"]
        assert await heard(sensor, 1) == [b"down"]
        await until(lambda: sensor.members == top.members)

    play(scene)


def test_a_sensor_that_no_node_knows_any_more_is_told_that_it_is_out(play, tmp_path):
    async def scene(tree):
        top, _, sensor = await tree.start("r", "r.g", "r.g.s")
        await sensor.close()
        top.evict("r.g.s")
        await replace_gateway_and_root(tree, tmp_path)
        [sensor] = await tree.start("r.g.s")
        with pytest.raises(causalcast.EvictedError, match=r"parent was replaced by r\.g\+.*; start it again"):
            await heard(sensor, 1)
        await sensor.close()
        [sensor] = await tree.start("r.g.s")
        assert sensor.identity.startswith("r.g.s+")

    play(scene)


def test_a_new_routed_root_names_the_site_that_it_waits_for(play, tmp_path):
    async def scene(tree):
        options = {"stack": "locamu(routed=true)"}
        top, site, offline = await tree.start("r", "r.a", "r.b", **options)
        await offline.close()
        await top.close()
        options |= {"journal": tmp_path / "new", "join": [offline.address, site.address]}
        with pytest.raises(causalcast.JoinError, match=r"a new root needs r\.b to answer"):
            await tree.start("r", **options)
        site.evict("r.b")
        await tree.start("r", **options)

    play(scene)


def test_a_tunnel_works_with_tls_and_a_secret_where_no_advertised_address_does(play, tmp_path):
    files = Files(tmp_path)
    secret = tmp_path / "secret"
    secret.write_text("0123456789abcdef" * 4)
    secret.chmod(0o600)

    async def scene(tree):
        refusing = tree.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        options = {"advertise": f"127.0.0.1:{refusing.getsockname()[1]}", "secret_file": secret}
        for name in ("r", "r.g", "r.g.s"):
            await tree.start(name, tls=files.tls(name), compression="always", **options)
        top, _, sensor = tree.nodes.values()
        await sensor.broadcast(b"up")
        assert await heard(top, 1) == [b"up"]
        await until(lambda: not top.status().tables["rows"] and not sensor.status().tables["rows"])
        assert sensor.status().relayed == {"r": "r.g"}
        await sensor.leave()
        await until(lambda: len(top.links()) == 1)

    play(scene)
