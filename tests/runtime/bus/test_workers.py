"""Workers that all make the same call, in virtual time. `tools/conformance/test_chats.py` has real servers."""

import asyncio
import logging
import os
import re
import shutil
import stat

import pytest

import causalcast
from causalcast.runtime.bus import shared_slots
from causalcast.runtime.descriptors import close_lock, try_lock
from causalcast.runtime.slots import Slots
from causalcast.testing import Cluster
from harness.ports import free_address, free_range
from tests.clock import until
from tests.runtime.bus.workers import STACKS, assert_all_hear_each_other
from tests.runtime.internals import crash_bus, group_of, settings_of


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


@pytest.mark.sampled(3)
@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("number", range(3))
def test_a_killed_worker_and_its_successor_cause_no_warning(stack, number, tmp_path, caplog):
    async def story(machines):
        workers = [await machines.start() for _ in range(3)]
        await assert_all_hear_each_other(workers)
        await asyncio.sleep(10)
        await machines.kill(workers[number])
        await asyncio.sleep(1)
        workers[number] = await machines.start()
        await assert_all_hear_each_other(workers)
        await asyncio.sleep(100)
        assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []

    play(story, tmp_path, stack)


@pytest.mark.parametrize("stack", STACKS)
def test_the_last_to_close_raises_nothing_if_those_before_it_had_its_messages_and_one_is_silent(stack, tmp_path):
    async def story(machines):
        *early, last, silent = [await machines.start(name) for name in "abcd"]
        await asyncio.sleep(20)
        machines.network.divide({"d": 1})
        await silent.close(0)
        async with early[0].subscribe("t") as messages:
            await last.publish("t", b"last words")
            assert (await anext(messages)).payload == b"last words"
        await asyncio.gather(*(bus.close() for bus in early))
        await last.close()

    play(story, tmp_path, stack, "abcd")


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


@pytest.mark.parametrize("stack", STACKS)
def test_the_first_worker_of_one_machine_does_not_wait_for_the_other_machine(stack, tmp_path):
    async def story(machines):
        first = await asyncio.wait_for(machines.start("two"), 15)
        await asyncio.sleep(100)
        await assert_all_hear_each_other([first, await machines.start("one")])

    play(story, tmp_path, stack, ("one", "two"))


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("number", [0, 1])
def test_a_port_that_another_program_has_is_skipped(stack, number, tmp_path, caplog):
    async def story(machines):
        async with causalcast.Bus("stranger", listen=f"one:{7400 + number}", group="other"):
            workers = [await machines.start(), await machines.start()]
            assert [bus.name for bus in workers] == [f"one-{each}" for each in range(3) if each != number]
            await assert_all_hear_each_other(workers)

    play(story, tmp_path, stack)
    assert f"another program has one:{7400 + number}" in caplog.text


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_server_restarts_in_a_new_folder_beside_a_task_that_has_its_slot_in_the_deleted_one(stack, number, tmp_path):
    async def story(machines):
        workers = [await machines.start() for _ in range(3)]
        task = workers.pop(number)
        for bus in workers:
            await bus.close()
        shutil.rmtree(tmp_path / "one")
        await asyncio.sleep(10)
        assert not (tmp_path / "one").exists()
        workers = [task, *[await machines.start() for _ in range(3)]]
        assert sorted(bus.name for bus in workers) == [f"one-{each}" for each in range(4)]
        await asyncio.sleep(10)
        await assert_all_hear_each_other(workers)

    play(story, tmp_path, stack)


@pytest.mark.parametrize("stack", STACKS)
def test_a_server_starts_beside_a_silent_process_and_meets_it_later(stack, tmp_path):
    async def story(machines):
        old = await machines.start()
        shell = await causalcast.WorkerBus(tmp_path / "one", listen="shell:7400", stack=stack).__aenter__()
        await old.close()
        machines.network.divide({"shell": 1})
        workers = [await asyncio.wait_for(machines.start(), 30) for _ in range(2)]
        await assert_all_hear_each_other(workers)
        machines.network.divide({})
        await asyncio.sleep(90)
        await assert_all_hear_each_other([*workers, shell])

    play(story, tmp_path, stack)


@pytest.mark.parametrize("name", ["entering", "lock"])
def test_a_process_that_was_suspended_with_a_lock_only_delays_the_workers(name, tmp_path, limits):
    async def story(machines):
        await assert_all_hear_each_other([await machines.start(), await machines.start()])

    limits(shared_slots, LOCK_ATTEMPTS=2)
    (tmp_path / "one/bus").mkdir(parents=True)
    lock = try_lock(tmp_path / "one/bus" / name)
    try:
        play(story, tmp_path, "tcb-dynamic")
    finally:
        close_lock(lock)


@pytest.mark.parametrize(("mode", "granted"), [(0o755, 0o600), (0o770, 0o660), (0o1777, 0o666)])
def test_the_files_get_the_owner_and_the_writers_of_the_folder(mode, granted, tmp_path):
    async def story(machines):
        await assert_all_hear_each_other([await machines.start(), await machines.start()])

    folder = tmp_path / "one"
    (folder / "bus").mkdir(parents=True)
    folder.chmod(mode)
    if os.geteuid() == 0:
        os.chown(folder, 61001, 61002)
    elsewhere = tmp_path / "elsewhere"
    elsewhere.touch(0o600)
    (folder / "bus/link").symlink_to(elsewhere)
    play(story, tmp_path, "tcb-dynamic")
    (folder / "bus/link").unlink()
    files = [path.stat() for path in folder.rglob("*")]
    assert {(each.st_uid, each.st_gid) for each in files} == {(folder.stat().st_uid, folder.stat().st_gid)}
    assert all(each.st_mode & granted == granted for each in files)
    assert stat.S_IMODE((folder / "bus/1.lock").stat().st_mode) == granted
    assert (elsewhere.stat().st_uid, stat.S_IMODE(elsewhere.stat().st_mode)) == (os.geteuid(), 0o600)


def test_a_slot_whose_lock_belongs_to_another_user_is_skipped(tmp_path, monkeypatch):
    def open_unless_foreign(path, *arguments, real=os.open, **named):
        if str(path).endswith("/1.lock"):
            raise PermissionError(13, "Permission denied", path)
        return real(path, *arguments, **named)

    async def story(machines):
        workers = [await machines.start(), await machines.start()]
        assert [bus.name for bus in workers] == ["one-0", "one-2"]
        await assert_all_hear_each_other(workers)

    slots = Slots(tmp_path / "one/bus", str)
    for slot in [slots.claim(), slots.claim()]:
        slot.release()
    monkeypatch.setattr(os, "open", open_unless_foreign)
    play(story, tmp_path, "tcb-dynamic")


def test_an_unusable_folder_is_named(tmp_path):
    async def story(machines):
        with pytest.raises(OSError, match=re.escape(f"cannot use the directory {tmp_path / 'one'} ")):
            await machines.start()

    (tmp_path / "one").touch()
    play(story, tmp_path, "tcb-dynamic")


@pytest.mark.parametrize("stack", ["vcube-ps", "locamu"])
def test_a_system_whose_members_cannot_come_and_go_is_refused(stack, tmp_path):
    with pytest.raises(causalcast.UnsupportedByStackError):
        causalcast.WorkerBus(tmp_path, listen="127.0.0.1:7400", stack=stack)


def test_on_windows_no_rights_are_changed_and_a_deleted_address_comes_back(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_slots, "IS_WINDOWS", True)
    tmp_path.chmod(0o777)
    slots = shared_slots.SharedSlots(tmp_path, "one:740{}".format)
    close_lock(slots.try_turn())
    slot = slots.claim_except(())
    assert not (slots.folder / "entering").stat().st_mode & stat.S_IWOTH
    shutil.rmtree(slots.folder / "0")
    assert slots.lacks_an_address()
    assert slots.renewed(slot) is slot
    assert slots.held() == {0: "one:7400"}
    slot.release()


@pytest.mark.parametrize("has_slot", [False, True])
def test_a_local_worker_restarts_into_the_group_of_a_member_that_its_folder_does_not_show(has_slot, tmp_path):
    listen = f"127.0.0.1:{free_range(2)[0]}"

    async def main():
        worker = await causalcast.WorkerBus(tmp_path / "bus", listen=listen).__aenter__()
        if has_slot:
            other = causalcast.WorkerBus(tmp_path / "bus", listen=listen)
        else:
            other = causalcast.Bus("monitor", listen=free_address(), join=listen)
        async with other:
            await worker.close()
            if has_slot:
                shutil.rmtree(tmp_path / "bus")
            async with worker:
                assert worker.status().peers, "it has bootstrapped a second group"
                await assert_all_hear_each_other([worker, other])

    asyncio.run(main())


def test_a_worker_that_has_lost_the_race_for_a_vacant_first_slot_takes_it_later(tmp_path, monkeypatch):
    take = shared_slots.SharedSlots.take
    attempts = []

    def lose_once(slots, number):
        attempts.append(number)
        return take(slots, number) if len(attempts) > 1 else None

    async def story(machines):
        first, second = await machines.start(), await machines.start()
        await first.close()
        await asyncio.sleep(120)
        assert sorted(map(causalcast.member_name, second.status().members)) == ["one-0", "one-1"]
        await second.close(0)

    monkeypatch.setattr(shared_slots.SharedSlots, "take", lose_once)
    play(story, tmp_path, "tcb-dynamic", ("one", "two"))
    assert attempts == [0, 0]


def test_a_running_worker_does_not_block_its_loop_for_a_lock_that_another_process_holds(tmp_path, monkeypatch):
    pauses = []

    async def story(machines):
        bus = await machines.start()
        lock = try_lock(tmp_path / "one/bus/lock")
        monkeypatch.setattr(shared_slots.time, "sleep", pauses.append)
        await asyncio.sleep(10)
        monkeypatch.undo()
        close_lock(lock)
        await bus.close()

    play(story, tmp_path, "tcb-dynamic")
    assert pauses == []


def test_a_worker_on_loopback_listens_for_its_group_only_when_it_joins_again(tmp_path):
    listen = f"127.0.0.1:{free_range(2)[0]}"

    async def main():
        async with (
            causalcast.WorkerBus(tmp_path, listen=listen) as one,
            causalcast.WorkerBus(tmp_path, listen=listen) as two,
        ):
            assert settings_of(group_of(two)).listening_s == 0
            group_of(one).evict(two.name)
            await until(lambda: two.status().rejoins, 60)
            assert settings_of(group_of(two)).listening_s > 0

    asyncio.run(main())


def test_a_worker_with_the_settings_for_one_machine_runs_in_a_cluster(tmp_path):
    async def main():
        async with causalcast.WorkerBus(tmp_path, listen="127.0.0.1:7400") as bus:
            await assert_all_hear_each_other([bus])

    with Cluster(1) as cluster:
        cluster.run(main())
