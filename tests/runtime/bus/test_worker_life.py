"""How long a worker takes to start, what it takes as proof of a death, and how it looks after the slots."""

import asyncio
import errno
import logging
import shutil
import socket

import pytest
from msgspec.structs import replace

import causalcast
from causalcast import Bus, GroupClosedError, JoinError, LastHolderError, WorkerBus, member_name
from causalcast.runtime.bus import shared_slots, workers
from causalcast.runtime.bus.shared_slots import SharedSlots
from causalcast.runtime.descriptors import close_lock, try_lock
from causalcast.runtime.slots import ATTEMPT_PAUSE_S, ATTEMPTS, VACANT_S
from causalcast.testing import Cluster
from tests.clock import until
from tests.runtime.bus.workers import assert_all_hear_each_other
from tests.runtime.contract.buses import now
from tests.runtime.internals import crash_bus, group_of, settings_of

HERE = "127.0.0.1"
BOTH = ("one:7400", "two:7400")


class Machines:
    """Each host has a folder of its name. Every address is simulated."""

    def __init__(self, folder, network, log):
        self.folder = folder
        self.network = network
        self._log = log
        self.buses = []

    def worker(self, host="one", **options):
        options = {"listen": f"{host}:7400", "machine": "here" if host == HERE else host} | options
        self.buses.append(WorkerBus(self.folder / host, **options))
        return self.buses[-1]

    async def start(self, host="one", **options):
        return await self.worker(host, **options).__aenter__()

    async def plain(self, name, listen, **options):
        self.buses.append(Bus(name, listen=listen, **options))
        return await self.buses[-1].__aenter__()

    async def start_takes_s(self, host=HERE, **options):
        began = now()
        bus = await self.start(host, **options)
        seconds = now() - began
        await bus.close()
        return round(seconds)

    def slots(self, host="one"):
        """The folder as another process sees it."""
        slots = SharedSlots(self.folder / host, lambda number: f"{host}:{7400 + number}")
        if (lock := slots.try_turn()) is not None:
            close_lock(lock)
        return slots

    def occupy(self, host, port):
        return self.network.listen(host, port, asyncio.Protocol)

    async def evict_and_keep_out(self, judge, bus, address):
        """Return the listener that takes the address of `bus` before that can join again."""
        group_of(judge).evict(group_of(bus).identity)
        while address in self.network.listeners:
            await asyncio.sleep(0)
        return self.occupy(*address)

    def logged(self, level=logging.WARNING):
        return [each.getMessage() for each in self._log.records if each.levelno >= level]


@pytest.fixture
def play(tmp_path, caplog):
    def run(story):
        async def main():
            await asyncio.sleep(1000)  # so that no time on the clock is close to zero
            machines = Machines(tmp_path, cluster.network, caplog)
            try:
                await story(machines)
            finally:
                await asyncio.gather(*(bus.close(0) for bus in machines.buses))

        with Cluster(1) as cluster:
            cluster.run(main(), 1400)

    return run


def names(bus):
    return sorted(map(member_name, bus.status().members))


# ---------------------------------------------------------------------- arguments


def test_wrong_arguments_are_refused_before_anything_is_opened(tmp_path):
    with pytest.raises(TypeError, match="finds its own peers"):
        WorkerBus(tmp_path, listen="one:7400", peers={})
    with pytest.raises(causalcast.UnsupportedByStackError, match="a WorkerBus"):
        WorkerBus(tmp_path, listen="one:7400", stack="vcube-ps")
    with pytest.raises(causalcast.UnsupportedByStackError, match="a tree"):
        WorkerBus(tmp_path, listen="one:7400", stack="locamu")
    assert [*tmp_path.iterdir()] == []


def test_a_worker_that_runs_cannot_be_entered_a_second_time(play):
    async def story(machines):
        bus = await machines.start()
        with pytest.raises(RuntimeError, match="entered once"):
            await bus.__aenter__()
        assert machines.slots().held() == {0: "one:7400"}
        await assert_all_hear_each_other([bus])

    play(story)


def test_a_worker_passes_on_all_topics_and_the_handler_of_gaps(play, limits):
    limits(SUBSCRIPTION_MESSAGES=2)
    gaps = []

    async def story(machines):
        bus = await machines.start()
        async with (
            bus.subscribe("one", "two", on_gap=gaps.append) as messages,
            bus.serve("price", on_gap=gaps.append) as requests,
        ):
            await requests.add("two")
            for number in range(3):
                await bus.publish("two", b"%d" % number)
                await asyncio.sleep(0.1)
            assert [(await anext(each)).payload for each in (messages, requests)] == [b"2"] * 2
        assert len(gaps) == 2

    play(story)


# ---------------------------------------------------------------------- listening for a former group


@pytest.mark.parametrize(
    ("host", "options", "seconds"), [(HERE, {}, 0), ("one", {}, 1), (HERE, {"join": f"{HERE}:7400"}, 1)], ids=str
)
def test_only_a_worker_that_no_other_machine_can_know_starts_without_listening(host, options, seconds, play):
    async def story(machines):
        assert [await machines.start_takes_s(host, **options) for _ in range(3)] == [seconds] * 3
        assert machines.slots(host).shows_all_members() == (not seconds)

    play(story)


def test_workers_that_have_only_met_each_other_restart_without_listening(play):
    async def story(machines):
        running = [await machines.start(HERE) for _ in range(2)]
        await asyncio.sleep(3)
        for bus in running:
            await bus.close()
        assert await machines.start_takes_s() == 0

    play(story)


@pytest.mark.parametrize(("port", "seconds"), [(7401, 1), (7415, 1), (7416, 0)])
def test_the_first_worker_of_a_new_folder_listens_if_the_port_of_another_slot_is_taken(port, seconds, play):
    async def story(machines):
        machines.occupy(HERE, port)
        assert [await machines.start_takes_s() for _ in range(2)] == [seconds, 0]

    play(story)


def test_the_ports_of_other_slots_are_probed_on_ipv6_too(play):
    async def story(machines):
        machines.occupy("::1", 7401)
        assert [await machines.start_takes_s(listen="[::1]:7400") for _ in range(2)] == [1, 0]

    play(story)


@pytest.mark.parametrize("moment", ["while it runs", "when it closes", "when another enters"])
def test_a_worker_notes_a_plain_member_so_that_the_next_founder_listens_once(moment, play, limits):
    if moment != "while it runs":
        limits(workers, SLOT_POLL_S=1000, alone=True)

    async def story(machines):
        first = await machines.start(HERE)
        monitor = await machines.plain("monitor", f"{HERE}:7500", join=f"{HERE}:7400")
        await asyncio.sleep(2)
        if moment == "when it closes":
            await first.close()
        elif moment == "when another enters":
            second = await machines.start(HERE)
        assert not machines.slots(HERE).shows_all_members()
        await monitor.close()
        if moment == "when another enters":
            await second.close()
        assert await machines.start_takes_s() == (moment == "when it closes")
        assert machines.slots(HERE).shows_all_members() == (moment == "when it closes")

    play(story)


# ---------------------------------------------------------------------- entering


def test_a_worker_waits_its_turn_for_fifteen_seconds_and_then_warns(play):
    async def story(machines):
        lock = try_lock(machines.slots(HERE).folder / "entering")
        assert await machines.start_takes_s() == workers.TURN_S
        [warning] = machines.logged()
        assert f"{machines.folder / HERE / 'bus'}: another worker is still joining" in warning
        asyncio.get_running_loop().call_later(3, close_lock, lock)
        assert [await machines.start_takes_s() for _ in range(2)] == [3, 0]
        assert machines.logged() == [warning]

    play(story)


@pytest.mark.parametrize("obstacle", ["entering", "contact"])
def test_closing_ends_a_worker_that_is_still_entering_and_frees_its_slot(obstacle, play):
    async def story(machines):
        slots = machines.slots()
        lock = try_lock(slots.folder / "entering") if obstacle == "entering" else None
        bus = machines.worker(join="two:7400")
        machines.network.cut("two", "one")
        machines.occupy("two", 7400)
        entering = asyncio.create_task(bus.__aenter__())
        await asyncio.sleep(0.3)
        await bus.close()
        with pytest.raises(GroupClosedError):
            await asyncio.wait_for(entering, 1)
        assert slots.held() == {}
        if lock is not None:
            close_lock(lock)

    play(story)


def test_a_worker_that_waits_to_enter_a_second_time_can_be_closed(play):
    async def story(machines):
        bus = await machines.start(HERE)
        await bus.close()
        lock = try_lock(machines.slots(HERE).folder / "entering")
        entering = asyncio.create_task(bus.__aenter__())
        await asyncio.sleep(0.3)
        await bus.close()
        with pytest.raises(GroupClosedError):
            await entering
        close_lock(lock)

    play(story)


def test_a_worker_that_is_refused_tries_four_times_and_frees_its_slot(play, caplog):
    caplog.set_level(logging.INFO, "causalcast")

    async def story(machines):
        await machines.start("two", join=BOTH, secret="the secret of one deployment")
        with pytest.raises(JoinError, match="secret"):
            await machines.start(join=BOTH, secret="the secret of another deployment")
        retries = [line for line in machines.logged(logging.INFO) if line.startswith("one-0 tries again: ")]
        assert ["secret" in line for line in retries] == [True] * (ATTEMPTS - 1)
        assert machines.slots().held() == {}

    play(story)


@pytest.mark.parametrize(("is_known", "seconds"), [(True, 0), (False, workers.RETURN_S)])
def test_a_taken_port_is_skipped_at_once_unless_its_owner_may_have_lost_its_slot(is_known, seconds, play):
    async def story(machines):
        if is_known:
            await machines.start_takes_s()
        machines.occupy(HERE, 7400)
        began = now()
        assert (await machines.start(HERE)).name == "here-1"
        assert seconds <= now() - began < seconds + 1.5
        assert machines.logged() == [f"another program has {HERE}:7400, so a worker skips it"]

    play(story)


def test_an_error_of_the_port_other_than_its_use_is_raised_after_the_pauses_between_the_attempts(play, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EACCES, "Permission denied")

    async def story(machines):
        monkeypatch.setattr(machines.network, "listen", refuse)
        began = now()
        with pytest.raises(OSError, match="Permission denied"):
            await machines.start(HERE)
        assert now() - began == pytest.approx((ATTEMPTS - 1) * ATTEMPT_PAUSE_S, abs=0.1)
        assert (machines.slots(HERE).used(), machines.slots(HERE).held()) == ([0], {})

    play(story)


@pytest.mark.parametrize("given", [None, "builder-7400"])
def test_a_machine_whose_stored_name_another_has_takes_its_host_name_unless_the_name_was_given(
    given, play, monkeypatch
):
    async def story(machines):
        machines.slots("two").machine(None, "builder-7400")
        await machines.start("one", join=BOTH, machine="builder-7400")
        monkeypatch.setattr(socket, "gethostname", lambda: "second")
        if given:
            with pytest.raises(JoinError, match="builder-7400-0"):
                await machines.start("two", join=BOTH, machine=given)
            assert machines.slots("two").machine(None, "") == given
        else:
            assert (await machines.start("two", join=BOTH, machine=None)).name == "second-7400-0"

    play(story)


def test_on_windows_a_worker_waits_until_a_deleted_address_is_back_and_joins_its_owner(play, monkeypatch):
    async def story(machines):
        first = await machines.start(HERE)
        monkeypatch.setattr(shared_slots, "IS_WINDOWS", True)
        shutil.rmtree(machines.folder / HERE / "bus/0")
        second = await machines.start(HERE)
        assert names(first) == names(second) == ["here-0", "here-1"]

    play(story)


def test_a_held_slot_without_an_address_is_not_dialled(play):
    async def story(machines):
        slot = machines.slots(HERE).claim_except(())
        (machines.folder / HERE / "bus/0/address").unlink()
        assert names(await machines.start(HERE)) == ["here-1"]
        slot.release()

    play(story)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc"])
def test_a_worker_whose_silent_contact_ends_founds_the_group_at_once_and_closes_without_a_loss(stack, play):
    async def story(machines):
        slot = machines.slots().claim_except(())
        machines.occupy("one", 7400)
        asyncio.get_running_loop().call_later(1, slot.release)
        began = now()
        async with machines.worker(stack=stack) as bus:
            assert now() - began < 3.5
            await bus.publish("t", b"")

    play(story)


@pytest.mark.parametrize("attempts", [2, 4])
def test_a_worker_that_has_founded_the_group_just_as_its_contact_ended_starts_again_if_it_may(
    attempts, play, limits, caplog
):
    limits(workers, ATTEMPTS=attempts, SLOW_POLL_S=1000, alone=True)
    caplog.set_level(logging.INFO, "causalcast")

    async def story(machines):
        slot = machines.slots().claim_except(())
        entering = asyncio.create_task(machines.start())
        await until(lambda: "tries again" in caplog.text, 100)
        await asyncio.sleep(ATTEMPT_PAUSE_S + 0.1)
        slot.release()
        bus = await entering
        assert bus.name == "one-1"
        await bus.publish("t", b"")
        [outcome] = await asyncio.gather(bus.flush(1), return_exceptions=True)
        assert outcome is None or attempts == 2

    play(story)


@pytest.mark.parametrize("absentee", ["another machine", "a suspended worker"])
def test_a_worker_that_has_founded_the_group_beside_an_absentee_keeps_it(absentee, play, monkeypatch):
    async def story(machines):
        slot = machines.slots().claim_except(())
        if absentee == "another machine":
            slot.release()
        starts = []
        listen = machines.network.listen
        monkeypatch.setattr(machines.network, "listen", lambda *given: starts.append(given) or listen(*given))
        await machines.start(join=BOTH if absentee == "another machine" else ())
        assert len(starts) == (1 if absentee == "another machine" else 2)
        slot.release()

    play(story)


def test_a_worker_waits_for_a_contact_that_restarts_and_founds_no_second_group(play):
    async def story(machines):
        slot = machines.slots().claim_except(())
        entering = asyncio.create_task(machines.start())
        await asyncio.sleep(4)
        assert not entering.done()
        await machines.plain("one-0", "one:7400")
        assert names(await entering) == ["one-0", "one-1"]
        slot.release()

    play(story)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc"])
def test_the_successor_of_a_killed_first_worker_is_admitted_and_nobody_warns(stack, play):
    async def story(machines):
        first, *others = [await machines.start(stack=stack) for _ in range(3)]
        await crash_bus(first, machines.network)
        await asyncio.sleep(12)
        await assert_all_hear_each_other([await machines.start(stack=stack), *others])
        await asyncio.sleep(12)
        assert machines.logged() == []

    play(story)


def test_each_worker_tells_the_others_the_advertised_port_of_its_own_slot(play):
    async def story(machines):
        machines.network.names["pod"] = ["one"]
        running = [await machines.start(advertise="pod:7400") for _ in range(2)]
        assert [str(settings_of(group_of(bus)).advertise) for bus in running] == ["pod:7400", "pod:7401"]

    play(story)


def test_a_worker_of_another_deployment_that_gets_a_dead_workers_address_stays_apart(play):
    async def story(machines):
        one, two = [await machines.start(host, join=BOTH, stack="pc") for host in ("one", "two")]
        await crash_bus(two, machines.network)
        machines.network.names["shop"] = ["two"]
        options = {"listen": "two:7400", "advertise": "shop:7400", "join": "shop:7400", "stack": "pc"}
        foreigner = await machines.start("shop", **options)
        await asyncio.sleep(10)
        assert [group_of(each).connected() for each in (one, foreigner)] == [[], []]

    play(story)


@pytest.mark.parametrize(("join", "is_admitted"), [((), False), (("one:7400",), True)], ids=["alone", "listed"])
def test_only_workers_with_a_join_list_admit_those_of_another_folder(join, is_admitted, play):
    async def story(machines):
        first = await machines.start(join=join)
        slot = machines.slots("two").claim_except(())
        slot.write_address("one:7400")
        await asyncio.gather(machines.start("two", listen="one:7500", join=join), return_exceptions=True)
        assert ("two-1" in names(first)) == is_admitted
        slot.release()

    play(story)


# ---------------------------------------------------------------------- proofs of a death


@pytest.mark.parametrize("reads", ["subscribe", "serve", None])
def test_a_worker_that_has_read_or_served_only_logs_an_unacknowledged_publication(reads, play):
    async def story(machines):
        bus = await machines.start(join=BOTH)
        if reads:
            getattr(bus, reads)("t")
        await bus.publish("t", b"")
        [outcome] = await asyncio.gather(bus.close(1), return_exceptions=True)
        assert isinstance(outcome, LastHolderError) == (not reads)
        assert machines.slots().held() == {}

    play(story)


@pytest.mark.parametrize(
    ("name", "lock", "is_proof"),
    [
        ("one-1", "free", True),
        ("one-1", "held", False),
        ("one-1", "deleted", False),
        ("one-1", "unreadable", False),
        ("two-1", "free", False),
        ("two-0", "free", False),
        ("one-x", "free", False),
    ],
)
def test_only_the_free_lock_of_its_own_slot_proves_that_a_silent_member_has_ended(name, lock, is_proof, play, limits):
    limits(workers, SLOT_POLL_S=1000, alone=True)

    async def story(machines):
        bus = await machines.start(join="one:7400")
        slot = machines.slots().claim_except(())
        await machines.plain(name, "two:7400", join="one:7400")
        if lock != "held":
            slot.release()
        if lock in ("deleted", "unreadable"):
            (machines.folder / "one/bus/1.lock").unlink()
        if lock == "unreadable":
            (machines.folder / "one/bus/1.lock").mkdir()
        machines.network.divide({"two": 1})
        await bus.publish("t", b"")
        [outcome] = await asyncio.gather(bus.flush(2), return_exceptions=True)
        assert type(outcome) is (type(None) if is_proof else LastHolderError)
        slot.release()

    play(story)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc"])
def test_a_worker_does_not_wait_for_the_former_holder_of_its_own_slot(stack, play):
    async def story(machines):
        first, second, third = [await machines.start(stack=stack) for _ in range(3)]
        for dead in (first, third):
            await crash_bus(dead, machines.network)
        bus = await machines.start(stack=stack)
        await crash_bus(second, machines.network)
        await bus.publish("t", b"")
        await bus.flush(0.5)

    play(story)


def test_a_worker_evicts_only_the_silent_members_whose_slots_are_free(play):
    async def story(machines):
        bus = await machines.start(join="one:7400")
        slots = [machines.slots().claim_except(()) for _ in range(3)]
        for name, host in (("one-1", "dead"), ("one-2", "suspended"), ("one-3", "heard")):
            await machines.plain(name, f"{host}:7400", join="one:7400")
        await machines.plain("two-1", "remote:7400", join="one:7400")
        for slot in slots[::2]:
            slot.release()
        machines.network.divide({"dead": 1})
        await asyncio.sleep(15)
        assert names(bus) == ["one-0", "one-2", "one-3", "two-1"]
        machines.network.divide({"dead": 1, "suspended": 1, "remote": 1})
        await asyncio.sleep(15)
        assert names(bus) == ["one-0", "one-2", "one-3", "two-1"]
        slots[1].release()

    play(story)


# ---------------------------------------------------------------------- standing in for slot 0


@pytest.mark.parametrize("join", [(), BOTH], ids=["one machine", "two machines"])
def test_slot_0_is_left_to_a_successor_for_five_seconds_and_then_run_only_for_other_machines(join, play):
    async def story(machines):
        tasks = asyncio.all_tasks()
        first, second = [await machines.start(join=join) for _ in range(2)]
        await first.close()
        await asyncio.sleep(VACANT_S - 0.5)
        assert [*machines.slots().held()] == [1]
        await asyncio.sleep(4)
        assert names(second) == (["one-0", "one-1"] if join else ["one-1"])
        assert [*machines.slots().held()] == ([0, 1] if join else [1])
        await second.close(0)
        assert (machines.slots().held(), machines.network.listeners) == ({}, {})
        await asyncio.sleep(1)
        assert asyncio.all_tasks() == tasks

    play(story)


def test_a_stand_in_that_cannot_start_says_so_once_and_keeps_trying(play):
    async def story(machines):
        first, second = [await machines.start(join=BOTH) for _ in range(2)]
        await first.close()
        stranger = machines.occupy("one", 7400)
        await asyncio.sleep(VACANT_S + 5)
        [error] = machines.logged(logging.ERROR)
        assert error.startswith("one-1 cannot take over the slot that other machines know: ")
        assert "7400" in error or "in use" in error
        stranger.close()
        await asyncio.sleep(3)
        assert names(second) == ["one-0", "one-1"]

    play(story)


def test_a_worker_whose_folder_is_gone_still_joins_again_after_an_eviction(play):
    async def story(machines):
        one, two = [await machines.start(host, join=BOTH) for host in ("one", "two")]
        shutil.rmtree(machines.folder / "two")
        group_of(one).evict(group_of(two).identity)
        await until(lambda: two.status().rejoins)
        assert (two.status().rejoins, names(two)) == (1, ["one-0", "two-0"])

    play(story)


def test_an_evicted_worker_finds_its_group_through_its_list_when_all_whom_it_knew_are_gone(play):
    async def story(machines):
        one, two = [await machines.start(host, join=(*BOTH, "three:7400")) for host in ("one", "two")]
        stranger = await machines.evict_and_keep_out(one, two, ("two", 7400))
        await machines.start("three", join=("one:7400", "three:7400"))
        await one.close()
        stranger.close()
        await until(lambda: two.status().rejoins)
        assert names(two) == ["three-0", "two-0"]

    play(story)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_local_worker_that_cannot_join_again_can_close_and_otherwise_goes_on_looking_after_the_slots(is_closed, play):
    async def story(machines):
        one, two = [await machines.start(HERE) for _ in range(2)]
        stranger = await machines.evict_and_keep_out(one, two, (HERE, 7401))
        await asyncio.sleep(3)
        if is_closed:
            await two.close()
            return
        stranger.close()
        await until(lambda: two.status().rejoins)
        await crash_bus(one, machines.network)
        await until(lambda: names(two) == ["here-1"], 15)

    play(story)


def test_a_worker_that_is_still_joining_again_evicts_nobody_and_goes_on_looking_after_its_slot(play, monkeypatch):
    async def story(machines):
        one, two = [await machines.start(host, join=BOTH) for host in ("one", "two")]
        machines.slots("two").claim_except(()).release()
        stranger = await machines.evict_and_keep_out(one, two, ("two", 7400))
        machines.network.cut("one", "two")
        stranger.close()
        status = causalcast.Group.status
        monkeypatch.setattr(causalcast.Group, "status", lambda group: replace(status(group), silent=("two-1",)))
        await asyncio.sleep(3)
        assert not two.status().rejoins
        shutil.rmtree(machines.folder / "two")
        slots = machines.slots("two")
        await asyncio.sleep(workers.RETURN_S)
        assert slots.held() == {0: "two:7400"}

    play(story)
