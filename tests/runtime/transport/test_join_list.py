"""`join` may be one DNS name with an address for each member, as a headless service of Kubernetes is."""

import asyncio

import pytest

import causalcast
from causalcast.testing import Cluster

STACKS = ("tcb-dynamic", "pc", "cptcast", "locamu")
HOSTS = ["pod0", "pod1", "pod2"]
NAMES = ["r", "r.1", "r.2"]


def start(index, stack, join="bus:7400"):
    group = causalcast.open(NAMES[index], listen=f"{HOSTS[index]}:7400", stack=stack, join=join)
    return asyncio.create_task(group.__aenter__())


async def require_one_group(groups):
    """Each member gets a message of each other."""
    await asyncio.sleep(5)
    for group in groups:
        await group.broadcast(group.name.encode())
    for group in groups:
        lacking = {each.name.encode() for each in groups if each is not group}
        async with asyncio.timeout(20):
            async for event in group:
                lacking -= {event.message.payload} if isinstance(event, causalcast.Delivered) else set()
                if not lacking:
                    break
    await asyncio.gather(*(group.close(0) for group in groups))


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2)])
def test_a_cold_start_waits_for_all_addresses_and_founds_one_group(stack, order):
    async def main():
        starts = [start(index, stack) for index in order[:2]]
        await asyncio.sleep(5)
        assert not any(each.done() for each in starts)
        await require_one_group(await asyncio.gather(*starts, start(order[2], stack)))

    with Cluster(1) as cluster:
        cluster.network.names["bus"] = [HOSTS[index] for index in order]
        cluster.run(main())


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_restarted_member_that_reaches_itself_first_founds_no_second_group(stack, is_cut_off):
    async def main():
        first, *others = await asyncio.gather(*(start(index, stack) for index in range(3)))
        await asyncio.sleep(2)
        await first.close()
        cluster.network.divide({"pod0": 1} if is_cut_off else {})
        again = start(0, stack)
        await asyncio.sleep(6)
        assert again.done() != is_cut_off
        cluster.network.divide({})
        await require_one_group([await again, *others])

    with Cluster(1) as cluster:
        cluster.network.names["bus"] = HOSTS
        cluster.run(main())


@pytest.mark.parametrize("seed", range(8))
def test_pods_that_see_different_lists_found_one_group(seed):
    async def main():
        starts = start(0, "tcb-dynamic", "fresh:7400"), start(1, "tcb-dynamic", "cached:7400")
        await require_one_group(await asyncio.gather(*starts))

    with Cluster(seed) as cluster:
        cluster.network.names |= {"fresh": HOSTS[:2], "cached": HOSTS[1:2]}
        cluster.run(main())


def test_of_two_pods_that_each_saw_only_themselves_one_gives_way():
    async def main():
        groups = []
        cluster.network.divide({HOSTS[0]: 1})
        for index in range(2):
            cluster.network.names["bus"] = [HOSTS[index]]
            groups.append(await start(index, "tcb-dynamic"))
        cluster.network.divide({})
        cluster.network.names["bus"] = HOSTS[:2]
        await asyncio.sleep(40)
        evicted = sorted(group.evicted for group in groups)
        await asyncio.gather(*(group.close(0) for group in groups))
        return evicted

    with Cluster(1) as cluster:
        assert cluster.run(main()) == [False, True]


@pytest.mark.parametrize("stack", STACKS[:3])
def test_in_a_list_of_names_a_machine_need_not_answer_at_all_its_addresses(stack):
    async def main():
        starts = [start(index, stack, ["first:7400", "pod1:7400"]) for index in range(2)]
        await require_one_group(await asyncio.gather(*starts))

    with Cluster(1) as cluster:
        cluster.network.names["first"] = ["unused", "pod0"]
        cluster.run(main())
