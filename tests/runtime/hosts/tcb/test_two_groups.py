"""Restarts without journals end in one group of TCB, and a group that has something to lose never gives way."""

import asyncio
import contextlib
import itertools
import shutil

import pytest

import causalcast
from causalcast.protocols.deployments import FOREIGN_GRACE_S
from causalcast.runtime.limits import DISPUTE_S, GRACE_S, SILENCE_S
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until

SEEDS = ["s1", "s2", "s3"]
STATE = {"give_state": bytes, "take_state": len}


class Supervisor:
    """Runs members, and starts each again a second after it was evicted."""

    def __init__(self, network, folder):
        self.network = network
        self.folder = folder
        self.groups = {}
        self.options = {}
        self.evicted = []
        self.renamed = set()
        """The members that take a new name at each start."""
        self._tasks = {}

    async def start(self, *names, join=SEEDS, journal=False, **options):
        for name in names:
            self.options[name] = {"join": [f"{each}:7400" for each in join], **options}
            if journal:
                (self.folder / name).mkdir(exist_ok=True)
                self.options[name]["journal"] = self.folder / name / "journal"
            self._tasks[name] = asyncio.create_task(self._serve(name))
        await until(lambda: all(name in self.groups for name in names))

    async def _serve(self, name):
        for start in itertools.count():
            own_name = f"{name}-{start}" if name in self.renamed else name
            group = causalcast.open(own_name, listen=f"{name}:7400", **self.options[name])
            with contextlib.suppress(causalcast.EvictedError):
                self.groups[name] = await group.__aenter__()
                async for _ in group:
                    pass
                return
            self.evicted.append(name)
            await self.groups.pop(name).close()
            await asyncio.sleep(1)

    async def stop(self, *names, timeout=None):
        for name in names:
            self._tasks.pop(name).cancel()
        await asyncio.gather(*(self.groups.pop(name).close(timeout) for name in names if name in self.groups))

    async def kill(self, *names):
        """End members without a word. Their journals stay as they are now."""
        self.network.divide({name: side for side, name in enumerate(names, 1)})
        disks = [self.folder / name for name in names if (self.folder / name).exists()]
        copies = [shutil.copytree(disk, f"{disk}+") for disk in disks]
        await self.stop(*names, timeout=0)
        for disk, copy in zip(disks, copies, strict=True):
            shutil.rmtree(disk)
            shutil.move(copy, disk)
        self.network.divide({})

    def is_one_group(self):
        identities = {group.identity for group in self.groups.values()}
        statuses = [group.status() for group in self.groups.values()]
        is_healthy = all(set(each.members) == identities and not (each.conflict or each.waiting) for each in statuses)
        return is_healthy and self.groups.keys() == self._tasks.keys()

    async def split_by_restarting_the_seeds(self, workers, **options):
        """Restart the seeds while the `workers` are cut off, so that they found a second group."""
        await asyncio.sleep(1)
        await self.stop(*SEEDS)
        self.network.divide(dict.fromkeys(workers, 1))
        await self.start(*SEEDS, **options)
        assert self.groups["s1"].id != self.groups[workers[0]].id
        self.network.divide({})


def play(story, folder, seed=1):
    async def main():
        supervisor = Supervisor(cluster.network, folder)
        try:
            await story(supervisor)
        finally:
            await supervisor.stop(*supervisor.options.keys() & supervisor.groups.keys(), timeout=0)

    with Cluster(seed) as cluster:
        cluster.run(main(), 2000)


@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("down_s", [0.3, 2 * GRACE_S])
def test_seeds_that_restart_together_find_the_member_that_is_not_on_their_list(how, down_s, tmp_path):
    async def story(members):
        await members.start(*SEEDS, "w1")
        group_id = members.groups["w1"].id
        await asyncio.sleep(5)
        await getattr(members, how)(*SEEDS)
        await asyncio.sleep(down_s)
        await members.start(*SEEDS)
        await until(members.is_one_group)
        assert (members.groups["s1"].id, members.evicted) == (group_id, [])

    play(story, tmp_path)


@pytest.mark.parametrize(
    ("workers", "special", "evicted"),
    [
        (["w1", "w2"], {}, ["w1", "w2"]),
        (["w1", "w2", "w3", "w4"], {}, SEEDS),
        (["w1", "w2"], {"journal": True}, SEEDS),
    ],
    ids=["fewer workers", "more workers", "a worker with a journal"],
)
def test_of_two_groups_the_one_that_has_less_to_lose_gives_way(workers, special, evicted, tmp_path):
    async def story(members):
        await members.start(*SEEDS, *workers[:-1])
        await members.start(workers[-1], **special)
        await members.split_by_restarting_the_seeds(workers)
        await until(members.is_one_group)
        assert sorted(members.evicted) == evicted

    play(story, tmp_path)


def test_a_member_that_is_no_seed_gives_way_together_with_its_seeds(tmp_path):
    async def story(members):
        await members.start(*SEEDS)
        await members.start("w1", journal=True)
        await members.split_by_restarting_the_seeds(["w1"])
        members.network.divide({"w1": 1})
        await members.start("late")
        members.network.divide({})
        await until(members.is_one_group)
        assert sorted(members.evicted) == ["late", *SEEDS]

    play(story, tmp_path)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("down_s", [0, 2, 700])
@pytest.mark.parametrize("own_list", [[], ["s1"]], ids=["no list", "itself"])
def test_the_only_seed_finds_its_group_again_and_ends_nobody(own_list, down_s, how, tmp_path):
    async def story(members):
        await members.start("s1", join=own_list)
        await members.start("w1", "w2", join=["s1"])
        group_id = members.groups["w1"].id
        await asyncio.sleep(5)
        await getattr(members, how)("s1")
        await asyncio.sleep(down_s)
        await members.start("s1", join=own_list)
        await until(members.is_one_group)
        assert members.groups["s1"].id == group_id
        assert set(members.evicted) <= ({"s1"} if down_s == 0 else set())

    play(story, tmp_path)


async def found_alone(members, own_list, worker, founder):
    """Let s1 lose its disk and restart, while the only other member is cut off."""
    await members.start("s1", join=own_list, **worker)
    await members.start("w1", join=["s1"], **worker)
    await asyncio.sleep(1)
    await members.stop("s1")
    shutil.rmtree(members.folder / "s1", ignore_errors=True)
    members.network.divide({"w1": 1})
    await members.start("s1", join=own_list, **founder)
    assert members.groups["s1"].id != members.groups["w1"].id


APPLY = {"apply": lambda _: None}
JOURNAL = {"journal": True}
KEPT = {
    "nothing": ({}, {}),
    "a new journal": ({}, JOURNAL),
    "journals": (JOURNAL, JOURNAL),
    "states": (STATE, STATE),
    "journals with states": (JOURNAL | APPLY, JOURNAL | APPLY),
}


@pytest.mark.parametrize("own_list", [[], ["s1"]], ids=["no list", "itself"])
@pytest.mark.parametrize("kept", KEPT)
def test_a_founder_that_was_always_alone_gives_way_to_its_old_group(kept, own_list, tmp_path):
    async def story(members):
        await found_alone(members, own_list, *KEPT[kept])
        if kept == "nothing":
            await members.groups["s1"].broadcast(b"nobody has this")
        members.network.divide({})
        await until(members.is_one_group)
        assert members.evicted == ["s1"]

    play(story, tmp_path)


@pytest.mark.parametrize("kept", [*KEPT][1:])
def test_a_lone_founder_that_has_stored_a_write_waits_for_an_operator_and_ends_nobody(kept, tmp_path):
    async def story(members):
        await found_alone(members, ["s1"], *KEPT[kept])
        await members.groups["s1"].broadcast(b"nobody else has this")
        members.network.divide({})
        await asyncio.sleep(3 * FOREIGN_GRACE_S)
        assert members.evicted == []
        assert all("another group of the same name" in each.status().conflict for each in members.groups.values())

    play(story, tmp_path)


def test_a_lone_founder_whose_state_has_rows_without_a_message_waits_for_an_operator(tmp_path):
    async def story(members):
        await found_alone(members, ["s1"], APPLY, APPLY)
        members.groups["s1"].state["imported"] = b"row"
        members.network.divide({})
        await asyncio.sleep(3 * FOREIGN_GRACE_S)
        assert members.evicted == []

    play(story, tmp_path)


@pytest.mark.parametrize(("workers", "evicted"), [(["w1"], ["w1"]), (["w1", "w2", "w3", "w4"], SEEDS)])
def test_groups_whose_lists_are_spelled_differently_settle_after_a_minute(workers, evicted, tmp_path):
    async def story(members):
        members.network.names |= {f"{seed}.lan": [seed] for seed in SEEDS}
        await members.start(*SEEDS, *workers)
        await members.split_by_restarting_the_seeds(workers, join=[f"{seed}.lan" for seed in SEEDS])
        await asyncio.sleep(FOREIGN_GRACE_S - 5)
        assert members.evicted == []
        await until(members.is_one_group)
        assert sorted(members.evicted) == evicted

    play(story, tmp_path)


@pytest.mark.parametrize("kept", [STATE, {"journal": True}], ids=["states", "journals"])
def test_two_groups_that_both_have_something_to_lose_wait_for_an_operator(kept, tmp_path):
    async def story(members):
        await members.start(*SEEDS, **(STATE if kept is STATE else {}))
        await members.start("w1", **kept)
        await members.split_by_restarting_the_seeds(["w1"], **kept)
        await asyncio.sleep(GRACE_S)
        assert members.evicted == []
        assert all("another group of the same name" in each.status().conflict for each in members.groups.values())

    play(story, tmp_path)


def test_a_conflict_ends_when_the_other_group_has_stopped_for_good(tmp_path):
    async def story(members):
        await members.start(*SEEDS)
        await members.start("w1", journal=True)
        await members.split_by_restarting_the_seeds(["w1"], journal=True)
        await until(lambda: members.groups["w1"].status().conflict)
        await members.kill(*SEEDS)
        await asyncio.sleep(DISPUTE_S - 10)
        assert members.groups["w1"].status().conflict
        await until(lambda: not members.groups["w1"].status().conflict, 20)

    play(story, tmp_path)


@pytest.mark.parametrize("their_list", [["t1", "t2"], []], ids=["another list", "no list"])
def test_a_stranger_at_a_seeds_address_neither_evicts_a_group_nor_joins_it(their_list, tmp_path):
    async def story(members):
        await members.start(*SEEDS, "w1")
        await members.stop(*SEEDS)
        if their_list:
            await members.start(*their_list, join=their_list)
        join = [f"{each}:7400" for each in their_list]
        async with causalcast.open("t3", listen="s1:7400", join=join, journal=tmp_path / "t3") as stranger:
            await asyncio.sleep(FOREIGN_GRACE_S - 5)
            assert members.evicted == []
            assert stranger.id != members.groups["w1"].id

    play(story, tmp_path)


def test_a_seed_that_is_called_by_a_stranger_founds_its_own_group(tmp_path):
    async def story(members):
        await members.start("old", join=[])
        await members.start("w1", join=["old", "s1"])
        await members.stop("old")
        members.network.names["seed.test"] = ["s1"]
        async with causalcast.open("t1", listen="s1:7400", join=["seed.test:7400"]) as founder:
            assert founder.id != members.groups["w1"].id

    play(story, tmp_path)


def test_members_whose_contact_has_died_unseen_say_so_and_then_join_again(tmp_path):
    """c joins through b, which dies before a is back. Then b's successor joins through a, and d's through c."""

    async def story(members):
        await members.start("a", join=[], journal=True)
        await members.start(*"bcd", join=["a"])
        await asyncio.sleep(3)
        await members.kill(*"acd")
        await members.start("c", join=["b", "a"])
        await members.kill("b")
        members.network.divide({"c": 1})
        await members.start("a", join=[], journal=True)
        await members.start("b", join=["a"])
        members.network.divide({"c": 1, "d": 1})
        await members.start("d", join=["c", "a"])
        members.network.divide({})
        await until(lambda: "to learn of its join" in members.groups["c"].status().waiting)
        await until(members.is_one_group, 6 * SILENCE_S)
        assert sorted(members.evicted) == ["c", "d"]

    play(story, tmp_path)


async def has_just_been_founded(members):
    await members.start(*SEEDS, "w1")


async def has_restarted_while_its_old_members_called(members):
    await members.start(*SEEDS, "w1")
    await members.split_by_restarting_the_seeds(["w1"])
    await until(members.is_one_group)


async def has_beaten_seeds_with_another_spelling(members):
    members.network.names |= {f"{seed}.lan": [seed] for seed in SEEDS}
    await members.start(*SEEDS)
    await members.start("w1", journal=True)
    await members.split_by_restarting_the_seeds(["w1"], join=[f"{seed}.lan" for seed in SEEDS])
    await until(lambda: set(SEEDS) <= set(members.evicted), 3 * FOREIGN_GRACE_S)


@pytest.mark.parametrize("is_called_at_its_start", [True, False], ids=["a start", "a running group"])
@pytest.mark.parametrize(
    "before",
    [has_just_been_founded, has_restarted_while_its_old_members_called, has_beaten_seeds_with_another_spelling],
)
def test_a_stranger_waits_its_minute_whatever_the_group_has_just_been_through(before, is_called_at_its_start, tmp_path):
    async def story(members):
        network = members.network
        await before(members)
        await members.stop(*SEEDS, timeout=0)
        network.names["seed.test"] = ["s1"]
        network.divide({} if is_called_at_its_start else {"s1": 1})
        async with causalcast.open("s1", listen="s1:7400", join=["seed.test:7400"]) as stranger:
            network.divide({})
            await asyncio.sleep(FOREIGN_GRACE_S - 5)
            await stranger.broadcast(b"still a member")
            assert stranger.id != members.groups["w1"].id

    play(story, tmp_path)


@pytest.mark.parametrize("renamed", [set(), {"s1"}], ids=["the same name", "a new name at each start"])
def test_a_founder_without_a_list_that_has_given_way_after_its_minute_is_called_back(renamed, tmp_path):
    async def story(members):
        members.renamed = renamed
        await members.start("old", join=[])
        await members.start("w1", "w2", join=["old", "s1"])
        await members.stop("old")
        await members.start("s1", join=[])
        await until(members.is_one_group, 2 * FOREIGN_GRACE_S)
        assert members.evicted == ["s1"]

    play(story, tmp_path)


def test_a_stranger_without_a_list_is_not_taken_for_a_known_founder_that_has_given_way(tmp_path):
    async def story(members):
        await members.start("s1", join=[])
        await members.start("w1", "w2", join=["s1"])
        await asyncio.sleep(1)
        await members.stop("s1")
        members.network.divide({"s1": 1})
        await members.start("s1", join=[])
        members.network.divide({})
        await until(lambda: members.evicted)
        await members.stop("s1")
        async with causalcast.open("stranger", listen="s1:7400") as stranger:
            await asyncio.sleep(FOREIGN_GRACE_S - 5)
            await stranger.broadcast(b"still a member")
            assert stranger.id != members.groups["w1"].id

    play(story, tmp_path)


def test_a_seed_whose_machine_has_stopped_gives_way_although_its_old_connections_still_stand(tmp_path):
    async def story(members):
        await members.start("s1", "w1", "w2", join=["s1"])
        members.network.divide({"s1": 1})
        await members.stop("s1", timeout=0)
        await members.start("s1", join=["s1"])
        assert members.groups["s1"].id != members.groups["w1"].id
        members.network.divide({})
        await until(members.is_one_group, 3 * SILENCE_S)
        assert members.evicted == ["s1"]

    play(story, tmp_path)
