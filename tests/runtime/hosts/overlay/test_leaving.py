"""A leave succeeds only if it loses nothing, and a whole group can still leave."""

import itertools
import random
from asyncio import gather, sleep

import pytest

import causalcast
from causalcast import Delivered, GroupClosedError, LastHolderError
from causalcast.support.waiting import poll_until
from causalcast.testing import Cluster
from tests.runtime.hosts.overlay.counters import counting, total
from tests.runtime.hosts.overlay.fleet import play
from tests.runtime.internals import paths_under_way

both = pytest.mark.parametrize("stack", ["pc", "cptcast"])


async def leaves(peer):
    try:
        await peer.do(peer.group.leave())
    except LastHolderError:
        return False
    return True


async def all_leave(peers, pause):
    """Return the outcome for each of `peers`. Without a `pause` they leave at once."""
    if pause is None:
        return await gather(*map(leaves, peers))
    return [await sleep(pause) or await leaves(peer) for peer in peers]


def silence(fleet, part):
    """Let all packets between `part` and the rest vanish, without a reset."""
    hosts = {peer.host for peer in part}
    fleet.network.is_severed = lambda one, other: (one in hosts) != (other in hosts)
    for wire in fleet.network.wires:
        wire.plan()


@both
@pytest.mark.sampled(6)
@pytest.mark.parametrize("size", [2, 7])
@pytest.mark.parametrize("pause", [0, None, 20, 400])
def test_a_part_that_is_cut_off_keeps_a_member_until_the_rest_has_its_messages(stack, size, pause):
    async def story(fleet):
        seed, *others = await fleet.begin(*"abcdefgh", with_options=counting)
        await sleep(30)
        # Those who can notice the cut go first.
        part = sorted(others[:size], key=lambda peer: seed.group.identity not in peer.group.reachable())
        silence(fleet, part)
        part[0].send(b"k ")
        outcomes = await all_leave(part, pause)
        assert not all(outcomes)
        silence(fleet, [])
        for peer, has_left in zip(part, outcomes, strict=True):
            if not has_left:
                await peer.do(peer.group.leave(60))
        await sleep(60)
        assert total(seed) == 1

    play(story, stack)


@both
def test_a_member_whose_neighbours_close_while_the_others_are_killed_is_not_the_last(stack):
    async def story(fleet):
        peers = await fleet.begin(*"abcdefghi")
        last = min(peers, key=lambda peer: len(peer.group.reachable()))
        near = [peer for peer in peers if peer.group.identity in last.group.reachable()]
        for peer in peers:
            if peer is not last and peer not in near:
                fleet.kill(peer)
        await gather(*(peer.do(peer.group.close()) for peer in near))
        await sleep(8)
        last.send(b"nobody has this")
        assert not await leaves(last)
        await last.do(last.group.close())

    play(story, stack)


async def whole_group_leaves(fleet, size, pause, latency_s, *, addresses_die):
    crashed, *peers = reversed(await fleet.begin(*(f"m{number}" for number in range(size))))
    fleet.network.latency_s |= dict.fromkeys(itertools.permutations([peer.host for peer in peers], 2), latency_s)
    fleet.kill(crashed)
    fleet.network.dial_only.add(crashed.host)
    await sleep(400)
    random.shuffle(peers)
    for peer in peers:
        peer.send(b"last words")
        if addresses_die:
            peer.reader.add_done_callback(lambda _, host=peer.host: fleet.network.dial_only.add(host))
    assert await all_leave(peers, pause) == [True] * size


@both
@pytest.mark.sampled(4)
@pytest.mark.parametrize("pause", [None, 0, 3])
@pytest.mark.parametrize("addresses_die", [False, True])
def test_a_whole_group_leaves_in_any_order_long_after_a_crash(stack, pause, addresses_die, caplog):
    play(lambda fleet: whole_group_leaves(fleet, 12, pause, 0.02, addresses_die=addresses_die), stack)
    assert "closes although" not in caplog.text


@both
def test_the_survivor_of_a_crash_leaves_freely_if_it_has_only_listened(stack):
    async def story(fleet):
        seed, listener = await fleet.begin("listener")
        seed.send(b"x")
        await sleep(1)
        fleet.kill(seed)
        assert await leaves(listener)

    play(story, stack)


def test_a_close_ends_a_leave_that_waits():
    async def story(fleet):
        _, a = await fleet.begin("a")
        silence(fleet, [a])
        leaving = a.do(a.group.leave(60))
        await sleep(2)
        await a.do(a.group.close())
        with pytest.raises(GroupClosedError):
            await leaving

    play(story, "pc")


@both
def test_a_close_does_not_wait_for_calls_to_dead_addresses(stack):
    async def story(fleet):
        dead, *others = await fleet.begin(*"abc")
        fleet.network.dial_only.add(dead.host)
        fleet.kill(dead)
        await sleep(2)
        began = fleet.network.loop.time()
        for peer in others:
            await peer.do(peer.group.close())
        assert fleet.network.loop.time() - began < 2  # virtual time

    play(story, stack)


@both
@pytest.mark.parametrize("ends", ["close", "leave"])
def test_the_last_message_arrives_although_the_only_link_was_being_made_safe_through_a_member_that_ended(stack, ends):
    async def story(network):
        for link in itertools.permutations("abc", 2):
            network.latency_s[link] = 0.05
        groups = {}
        for name in "abc":
            group = causalcast.open(name, listen=f"{name}:7400", join=["a:7400"] * (name != "a"), stack=stack)
            groups[name] = await group.__aenter__()

        def ways():
            return [path for group in groups.values() for path in paths_under_way(group)]

        await poll_until(ways, every_s=0.001)
        sender, relay, receiver = (groups[name] for name in ways()[0])
        network.divide({relay.name: 1})
        await relay.close(0)
        network.divide({})
        await sender.broadcast(b"last")
        await getattr(sender, ends)()
        assert await anext(each.message.payload async for each in receiver if type(each) is Delivered) == b"last"
        await receiver.close()

    with Cluster(1) as cluster:
        cluster.run(story(cluster.network))
