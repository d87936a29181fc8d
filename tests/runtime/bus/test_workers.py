"""Workers that all make the same call, in virtual time. `tools/conformance/test_chats.py` has real servers."""

import asyncio

import pytest

import causalcast
from causalcast.testing import Cluster
from tests.runtime.internals import crash_bus, group_of

STACKS = ("tcb-dynamic", "pc", "cptcast")


class Machines:
    def __init__(self, folder, stack, network, names):
        self.network = network
        self._folder = folder
        self._options = {"stack": stack, "join": [f"{name}:7400" for name in names] if len(names) > 1 else ()}

    async def start(self, machine="one"):
        bus = causalcast.WorkerBus(self._folder / machine, listen=f"{machine}:7400", machine=machine, **self._options)
        return await bus.__aenter__()

    async def kill(self, bus):
        await crash_bus(bus, self.network)


def play(story, folder, stack, names=("one",)):
    with Cluster(1) as cluster:
        cluster.run(story(Machines(folder, stack, cluster.network, names)), 1000)


async def assert_all_hear_each_other(buses):
    for reader in buses:
        async with reader.subscribe("check") as messages:
            for sender in buses:
                await sender.publish("check", sender.name.encode())
            heard = [(await asyncio.wait_for(anext(messages), 30)).payload.decode() for _ in buses]
            assert sorted(heard) == sorted(each.name for each in buses)
        await asyncio.sleep(1)


@pytest.mark.parametrize("stack", STACKS)
def test_recycled_and_killed_workers_lose_nothing_of_the_others_messages(stack, tmp_path):
    async def story(machines):
        workers = await asyncio.gather(*(machines.start() for _ in range(4)))
        workers.sort(key=lambda bus: bus.name)
        assert [bus.name for bus in workers] == [f"one-{number}" for number in range(4)]
        writer, reader = workers[2:]

        async def write():
            for number in range(600):
                await writer.publish("t", b"%d" % number)
                await asyncio.sleep(0.05)

        async with reader.subscribe("t") as messages:
            writing = asyncio.create_task(write())
            for number in range(8):
                old = workers[number % 2]
                await (old.close() if number % 4 < 2 else machines.kill(old))
                workers[number % 2] = await machines.start()
                assert workers[number % 2].name == old.name
                await asyncio.sleep(2)
            await writing
            assert [int((await anext(messages)).payload) for _ in range(600)] == [*range(600)]
        await assert_all_hear_each_other(workers)

    play(story, tmp_path, stack)


def test_the_last_of_two_workers_evicts_the_dead_one_without_a_majority(tmp_path):
    async def story(machines):
        first, second = await machines.start(), await machines.start()
        await machines.kill(first)
        await second.publish("t", b"")
        await asyncio.sleep(20)
        assert (second.status().members, second.status().unstable) == (("one-1",), 0)

    play(story, tmp_path, "tcb-dynamic")


@pytest.mark.parametrize("stack", STACKS)
def test_a_worker_whose_only_contact_is_closing_founds_the_group_at_once(stack, tmp_path):
    async def story(machines):
        old = await machines.start()
        began = asyncio.get_running_loop().time()
        new, _ = await asyncio.gather(machines.start(), old.close())
        assert asyncio.get_running_loop().time() - began < 3
        await assert_all_hear_each_other([new, await machines.start()])

    play(story, tmp_path, stack)


@pytest.mark.parametrize("stack", STACKS)
def test_a_machine_restarts_into_the_group_although_the_other_has_lost_its_first_worker(stack, tmp_path):
    async def story(machines):
        workers = await asyncio.gather(*map(machines.start, ("one", "two", "one", "two")))
        await assert_all_hear_each_other(workers)
        (survivor,) = (bus for bus in workers if bus.name == "one-1")
        for bus in workers:
            if bus is not survivor:
                await bus.close()
        await assert_all_hear_each_other([survivor, await machines.start("two")])

    play(story, tmp_path, stack, ("one", "two"))


def test_the_workers_of_a_machine_that_was_cut_off_all_come_back(tmp_path):
    async def story(machines):
        workers = await asyncio.gather(*map(machines.start, ("one", "one", "one", "two", "two")))
        await asyncio.sleep(5)
        machines.network.divide({"two": 1})
        await asyncio.sleep(90)
        machines.network.divide({})
        await asyncio.sleep(60)
        assert [bus.status().rejoins for bus in workers] == [0, 0, 0, 1, 1]
        assert len({group_of(bus).id for bus in workers}) == 1
        await assert_all_hear_each_other(workers)

    play(story, tmp_path, "tcb-dynamic", ("one", "two"))


def test_the_bus_at_the_top_of_a_module_serves_one_lifespan_after_another(tmp_path):
    bus = causalcast.WorkerBus(tmp_path, listen="one:7400")

    async def story(_):
        async with bus:
            await assert_all_hear_each_other([bus])

    for _ in range(2):
        play(story, tmp_path, None)


@pytest.mark.parametrize("stack", ["vcube-ps", "locamu"])
def test_a_system_whose_members_cannot_come_and_go_is_refused(stack, tmp_path):
    with pytest.raises(causalcast.UnsupportedByStackError):
        causalcast.WorkerBus(tmp_path, listen="127.0.0.1:7400", stack=stack)
