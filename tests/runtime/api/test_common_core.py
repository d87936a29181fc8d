"""Arguments and calls that all five systems accept, although their mechanisms differ."""

import asyncio
import itertools

import pytest

import causalcast
from causalcast.protocols import stack as stack_named
from causalcast.testing import Cluster
from tests.runtime.contract.scene import next_message

FIVE = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
PEERS = {name: f"{name}:7400" for name in "abc"}


def play(story):
    with Cluster(1) as cluster:
        return cluster.run(story(), 1000)


async def start(name, delay=0, peers=PEERS, **options):
    await asyncio.sleep(delay)
    return await causalcast.open(name, listen=peers[name], peers=peers, **options).__aenter__()


async def assert_one_group(groups):
    await asyncio.sleep(10)
    for sender in groups:
        await sender.broadcast(sender.name.encode())
        for reader in groups:
            if reader is not sender:
                assert (await asyncio.wait_for(next_message(reader), 30)).payload == sender.name.encode()


@pytest.mark.sampled(12)
@pytest.mark.parametrize("stack", FIVE)
@pytest.mark.parametrize("delays", [(0, 0, 0), *itertools.permutations((0, 2, 30))])
def test_one_list_of_peers_forms_one_group_in_any_order_of_starts(stack, delays):
    async def story():
        await assert_one_group(await asyncio.gather(*map(lambda *each: start(*each, stack=stack), PEERS, delays)))

    play(story)


@pytest.mark.parametrize("stack", FIVE)
def test_peers_enter_one_after_another_and_each_can_be_replaced(stack):
    async def story():
        groups = {name: await start(name, stack=stack, advertise=PEERS[name]) for name in PEERS}
        for name in PEERS:
            await assert_one_group(groups.values())
            await groups[name].close()
            groups[name] = await start(name, stack=stack)
        await assert_one_group(groups.values())

    play(story)


def test_peers_with_paths_form_the_tree_that_their_names_describe():
    paths = {name: f"host{number}:7400" for number, name in enumerate(("hq.1.door.lock", "hq.1.door", "hq.1", "hq"))}

    async def story():
        groups = await asyncio.gather(*(start(name, peers=paths, stack="locamu") for name in paths))
        await assert_one_group(groups)
        assert "hq" not in groups[0].members

    play(story)
    with pytest.raises(causalcast.InvalidNameError, match=r"needs its parent 'web1\.example'"):
        causalcast.open("a", listen=":0", peers={"web1.example.com": "web1:7400"}, stack="locamu")


@pytest.mark.parametrize("written", ["TCB", "Tagged Causal Broadcast"])
def test_tcb_by_its_own_name_can_be_founded_and_joined(written):
    async def story():
        async with (
            causalcast.open("a", listen="a:7400", stack=written) as a,
            causalcast.open("b", listen="b:7400", join="a:7400, nobody:7400", stack=written) as b,
        ):
            await assert_one_group([a, b])

    play(story)


def test_tcb_by_its_own_name_with_peers_stays_the_variant_that_released_members_run():
    async def story():
        assert (await start("a", stack="TCB")).status().stack == "tcb"

    play(story)


def test_a_cube_leaves_a_topic_that_it_has_only_published_to():
    async def story():
        a, b, c = [await start(name, stack="vcube-ps") for name in PEERS]
        await b.topic("t").subscribe()
        await a.broadcast(b"once", "t")
        await next_message(b)
        await c.broadcast(b"not for a", "t")
        await next_message(b)
        assert a.status().tables["topics"] == 1
        await asyncio.sleep(90)
        assert a.status().tables["topics"] == 0
        assert not [event for event in [await anext(a) for _ in range(a.untaken)] if "'t'" in repr(event)]

    play(story)


def test_a_member_with_a_state_cannot_leave_a_topic():
    async def story():
        group = await start("a", apply=print, merge=max)
        assert group.identity == "a"
        with pytest.raises(causalcast.TopicError, match="state needs every message"):
            group.unsubscribe("t")

    play(story)


def test_errors_recommend_the_stacks_for_services_first():
    with pytest.raises(causalcast.UnknownStackError, match=r"Did you mean 'cptcast'\? Choose one of tcb-dynamic, "):
        stack_named("cptcats")
    with pytest.raises(causalcast.UnsupportedByStackError, match="a stack that has: tcb-dynamic, "):
        causalcast.open("a", listen=":0", stack="pc", journal="a.journal")
