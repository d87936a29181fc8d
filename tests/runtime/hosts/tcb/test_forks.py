"""Journals that go back in time: members become equal or say that they cannot, and nothing is given up unseen."""

import asyncio
import random
import shutil

import pytest

import causalcast
from causalcast import EvictedError, JoinError, Lost, NotAMemberError
from causalcast.runtime.hosts.tcb.rejoin import Rejoin
from causalcast.runtime.journal.database import forget_address
from causalcast.runtime.transport.frames import LinkError
from harness.ports import free_address
from tests.clock import run, until
from tests.effort import examples
from tests.runtime.internals import (
    BE_ADMITTED,
    COPY_STATE,
    JOIN,
    JUDGE_SILENCE,
    MOVE_JOURNALS,
    connections_of,
    copy_state,
    host_of,
    move_journals,
)

SEEDS = examples(gate=2, full=40)


class Service:
    """A member whose state is the set of its messages, and that opens again after an eviction, as the store does."""

    def __init__(self, name, fleet):
        self.name, self.fleet, self.folder = name, fleet, fleet.folder / name
        self.folder.mkdir()
        self.address = free_address()
        self.group = self.task = None
        self.ready = False

    def start(self):
        self.task = asyncio.create_task(self._live())

    async def _live(self):
        fleet = self.fleet
        while True:
            self.group = group = causalcast.open(
                self.name.partition("'")[0],
                listen=self.address,
                join=fleet.seeds,
                journal=self.folder / "j",
                apply=lambda message: self.group.state.__setitem__(message.payload.decode(), b""),
                observe=lambda event: isinstance(event, Lost) and fleet.lost.append(event),
            )
            try:
                async with group:
                    self.ready = True
                    fleet.given_up.update(group.status().given_up)
                    async for _ in group:
                        pass
            except EvictedError:
                fleet.held.update(group.state)
            finally:
                self.ready = False

    async def stop(self):
        task, self.task = self.task, None
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    @property
    def serves(self):
        if self.task is not None and self.task.done():
            self.task.result()
        return self.ready and not self.group.evicted

    @property
    def keys(self):
        return set(self.group.state)

    def write(self, *keys):
        for key in keys:
            self.fleet.dots[key] = self.group.send(key.encode()).dot

    def backup(self):
        return {path.name: path.read_bytes() for path in self.folder.iterdir()}

    def restore(self, files):
        shutil.rmtree(self.folder)
        self.folder.mkdir()
        for name, data in files.items():
            (self.folder / name).write_bytes(data)

    def copy_from(self, files):
        """Become a clone that passes for a member which has moved, as one from a snapshot of a whole disk does."""
        self.restore(files)
        forget_address(self.folder / "j")


class Fleet:
    def __init__(self, folder, names):
        self.folder, self.lost, self.given_up, self.held, self.dots = folder, [], set(), set(), {}
        self.all = [Service(name, self) for name in names]
        self.seeds = [each.address for each in self.all]

    async def __aenter__(self):
        await self.start(*self.all)
        await self.equal()
        return self

    async def __aexit__(self, *_):
        await self.stop(*self.running)

    @property
    def running(self):
        return [each for each in self.all if each.task is not None]

    async def start(self, *services):
        for each in services:
            each.start()
        await until(lambda: all(each.serves for each in services))

    async def stop(self, *services):
        await asyncio.gather(*(each.stop() for each in services))

    def is_equal(self):
        """All serve, know just each other, have the same keys, and have nothing left to do or to tell."""
        if not all(each.serves for each in self.running):
            return False
        identities = tuple(sorted(each.group.identity for each in self.running))
        return all(
            (status := each.group.status()).members == identities
            and not (status.conflict or status.unstable or any(status.tables.values()))
            and not host_of(each.group).membership.lifecycle.rejoin_state.unconfirmed
            and not each.group.untaken  # losses reach `observe` a turn after they are decided
            and each.keys == self.running[0].keys
            for each in self.running
        )

    async def equal(self):
        await until(self.is_equal, 60)
        return self.running[0].keys

    def listed(self, *, certain):
        return {each.payload.decode() for each in self.lost if each.certain == certain}


def names(text):
    return set(text.split())


@pytest.mark.sampled(2)
@pytest.mark.parametrize("again", [0, 1, 2, 5], ids=lambda count: f"{count} for 2")
def test_a_restored_member_that_meets_an_absent_one_first_takes_it_along_when_it_gives_way(tmp_path, again):
    async def main():
        async with Fleet(tmp_path, "abc") as fleet:
            a, b, c = fleet.all
            await fleet.stop(b, c)
            backup = c.backup()
            await fleet.start(c)
            c.write("old1", "old2")
            await until(lambda: "old2" in a.keys)
            await fleet.stop(a, c)
            c.restore(backup)
            await fleet.start(b, c)
            new = {f"new{number}" for number in range(again)}
            c.write(*sorted(new))
            await until(lambda: new <= b.keys)
            await fleet.start(a)
            assert await fleet.equal() == names("old1 old2")
            assert (fleet.listed(certain=True), fleet.listed(certain=False)) == (new, set())
            assert (a.group.identity, b.group.identity == "b") == ("a", not again)
            assert (c.folder / "j.previous").exists()

    run(main())


def test_what_a_restored_member_writes_is_listed_although_it_is_restarted_before_it_meets_anybody(tmp_path):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await fleet.stop(a)
            backup = a.backup()
            await fleet.start(a)
            a.write("x")
            await fleet.equal()
            await fleet.stop(a, b)
            a.restore(backup)
            for key in ("y1", "y2", "y3"):
                await fleet.start(a)
                a.write(key)
                await fleet.stop(a)
            await fleet.start(a, b)
            assert await fleet.equal() == {"x"}
            assert [(each.payload, each.certain) for each in fleet.lost] == [(b"y%d" % n, True) for n in (1, 2, 3)]

    run(main())


def test_messages_that_the_group_has_got_are_not_called_lost(tmp_path):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await fleet.stop(b)
            a.write("1", "2", "3")
            await fleet.stop(a)
            backup = a.backup()
            await fleet.start(a, b)
            a.write("later")
            await fleet.equal()
            await fleet.stop(a)
            a.restore(backup)
            await fleet.start(a)
            assert await fleet.equal() == names("1 2 3 later")
            assert (fleet.listed(certain=True), fleet.listed(certain=False)) == (set(), names("1 2 3"))

    run(main())


def test_a_whole_group_that_is_restored_from_different_moments_ends_with_the_latest(tmp_path):
    async def main():
        async with Fleet(tmp_path, "abc") as fleet:
            backups = {}
            for service in fleet.all:
                for writer in fleet.all:
                    writer.write(f"{writer.name}-{service.name}")
                written = await fleet.equal()
                await fleet.stop(service)
                backups[service] = service.backup()
                await fleet.start(service)
            await fleet.stop(*fleet.all)
            for service, backup in backups.items():
                service.restore(backup)
            for service in fleet.all:
                await fleet.start(service)
                await asyncio.sleep(2)
            assert await fleet.equal() == written

    run(main())


def test_a_clone_that_has_written_to_a_third_member_gives_way_to_the_original(tmp_path):
    async def main():
        async with Fleet(tmp_path, "abc") as fleet:
            a, b, c = fleet.all
            await fleet.stop(b, c)
            clone = Service("c'", fleet)
            clone.copy_from(c.backup())
            await fleet.start(c)
            c.write("original")
            await until(lambda: "original" in a.keys)
            await fleet.stop(a, c)
            await fleet.start(b, clone)
            clone.write("clone1", "clone2", "clone3")
            await until(lambda: "clone3" in b.keys)
            b.write("after the clone")
            await fleet.stop(clone)
            await fleet.start(a, c)
            assert await fleet.equal() == {"original"}
            assert fleet.listed(certain=True) == {"clone1", "clone2", "clone3", "after the clone"}
            assert (a.group.identity, c.group.identity) == ("a", "c")

    run(main())


@pytest.mark.parametrize("original", [0, 1], ids=["of the smaller name", "of the larger name"])
def test_a_link_comes_back_after_a_clone_has_dialled_in_the_place_of_one_end(tmp_path, original):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            cloned = fleet.all[original]
            clone = Service(f"{cloned.name}'", fleet)
            await host_of(cloned.group).storage.recorder.durable()
            clone.copy_from(cloned.backup())
            cloned.write("before")
            await fleet.equal()
            clone.start()
            await asyncio.sleep(1)
            await clone.stop()
            for connection in connections_of(host_of(cloned.group).mesh).values():
                connection.drop(LinkError("reset"))
            cloned.write("after")
            assert await fleet.equal() == {"before", "after"}
            assert [each.group.identity for each in fleet.all] == ["a", "b"]

    run(main())


async def evict_each_other(fleet, one, other):
    await fleet.stop(*fleet.all)
    for half, absent in ((one, other), (other, one)):
        await fleet.start(*half)
        for each in absent:
            half[0].group.evict(each.name)
        half[0].write(f"only {half[0].name}")
        await fleet.equal()
        await fleet.stop(*half)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("size", [1, 2])
def test_halves_that_evicted_each_other_serve_and_say_so_until_one_command_settles_it(tmp_path, caplog, size):
    async def main():
        async with Fleet(tmp_path, "abcd"[: 2 * size]) as fleet:
            one, other = fleet.all[:size], fleet.all[size:]
            await evict_each_other(fleet, one, other)
            await fleet.start(*fleet.all)
            await until(lambda: all("resync" in each.group.status().conflict for each in fleet.all), 10)
            assert any(each.levelname == "ERROR" and "split brain" in each.message for each in caplog.records)
            one[0].write("meanwhile")
            with pytest.raises(NotAMemberError, match="'nobody'"):
                await other[0].group.resync("nobody")
            await other[0].group.resync("a")
            assert await fleet.equal() == {"only a", "meanwhile"}
            assert fleet.given_up == {causalcast.Gap(other[0].name, 1, 1)}

    run(main())


def test_a_resync_without_a_fork_loses_nothing_and_ends_no_other_member(tmp_path):
    async def main():
        async with Fleet(tmp_path, "abc") as fleet:
            a, b, c = fleet.all
            c.group.state["a bug"] = b""
            c.write("last")
            await c.group.resync("a")
            assert await fleet.equal() == {"last"}
            assert (a.group.identity, b.group.identity, fleet.lost, fleet.given_up) == ("a", "b", [], set())

    run(main())


async def evict_while_away(fleet, service):
    fleet.all[0].write("precious")
    await fleet.equal()
    await fleet.stop(service)
    fleet.all[0].group.evict(service.name)
    await fleet.equal()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("names", ["ab", "abc"])
@pytest.mark.parametrize("let_go", [0.01, 3600])
def test_the_restored_disk_of_a_member_that_has_left_joins_afresh_and_evicts_nobody(tmp_path, limits, names, let_go):
    limits(DROP_LINK_S=let_go)

    async def main():
        async with Fleet(tmp_path, names) as fleet:
            a, b, *_ = fleet.all
            await fleet.stop(b)
            files = b.backup()
            await fleet.start(b)
            await until(lambda: b.serves)
            await b.group.leave()
            await fleet.stop(b)
            a.write("precious")
            await asyncio.sleep(1)
            b.restore(files)
            await fleet.start(b)
            await until(lambda: b.serves and b.group.identity != "b")
            assert {*names} - {"b"} < {*b.group.members}
            assert await fleet.equal() == a.keys == {"precious"}

    run(main())


def test_a_copy_of_an_evicted_member_that_has_said_goodbye_learns_of_the_eviction(tmp_path, limits):
    limits(DROP_LINK_S=3600)

    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await evict_while_away(fleet, b)
            files = b.backup()
            await fleet.start(b)
            await until(lambda: b.serves and b.group.identity != "b")
            await fleet.stop(b)
            b.restore(files)
            await fleet.start(b)
            await until(lambda: b.serves and b.group.identity != "b")
            assert "a" in b.group.members
            assert await fleet.equal() == a.keys == {"precious"}

    run(main())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("stops", [None, min, max])
def test_of_a_clone_and_its_original_that_join_at_once_one_remains(tmp_path, monkeypatch, stops):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await evict_while_away(fleet, b)
            clone = Service("b'", fleet)
            clone.copy_from(b.backup())
            claimed = asyncio.Barrier(2)

            async def together(*arguments):
                await claimed.wait()
                await copy_state(*arguments)

            with monkeypatch.context() as patch:
                patch.setattr(*COPY_STATE, together)
                patch.setattr(*JUDGE_SILENCE, lambda *_: None)
                await fleet.start(b, clone)
                stays, goes = sorted((b, clone), key=lambda each: each.group.identity, reverse=stops is min)
                if stops is not None:
                    await goes.stop()
            if stops is None:
                with pytest.raises(JoinError, match="another member's"):
                    await asyncio.wait_for(goes.task, 30)
            fleet.all = [a, stays]
            assert await fleet.equal() == {"precious"}

    run(main())


@pytest.mark.parametrize("step", [JOIN, COPY_STATE, BE_ADMITTED], ids=["join", "copy", "admission"])
def test_a_former_member_whose_donor_loses_its_disk_goes_on_with_its_old_state(tmp_path, monkeypatch, step):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await evict_while_away(fleet, b)
            original = getattr(*step)

            async def after_the_loss(*arguments):
                monkeypatch.setattr(*step, original)
                await fleet.stop(a)
                a.restore({})
                a.start()
                await original(*arguments)

            monkeypatch.setattr(*step, after_the_loss)
            await fleet.start(b)
            assert await fleet.equal() == {"precious"}
            assert (b.group.identity, a.group.identity == "a") == ("b", False)
            b.write("new")
            await fleet.stop(b)
            await fleet.start(b)
            assert await fleet.equal() == {"precious", "new"}

    run(main())


@pytest.mark.parametrize("choice", ["resync", "found"])
def test_a_former_member_gives_its_state_up_for_an_empty_group_only_when_told(tmp_path, monkeypatch, choice):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            a, b = fleet.all
            await evict_while_away(fleet, b)
            with monkeypatch.context() as patch:
                patch.setattr(Rejoin, "prepare", lambda _: asyncio.Event().wait())
                b.start()
                await asyncio.sleep(3)
                await fleet.stop(b)
            await fleet.stop(a)
            a.restore({})
            a.start()
            await until(lambda: a.group.status().waiting.startswith("no group"))
            a.group.found()
            await until(lambda: a.serves)
            b.start()
            await asyncio.sleep(30)
            assert not b.serves
            assert "a lacks data" in b.group.status().conflict
            if choice == "resync":
                await b.group.resync("a")
                assert await fleet.equal() == set()
                assert fleet.given_up == {causalcast.Gap("a", 1, 1)}
            else:
                b.group.found()
                await until(lambda: b.serves and a.group.status().conflict)
                await a.group.resync("b")
                assert await fleet.equal() == {"precious"}

    run(main())


@pytest.mark.parametrize("renames", range(1, 5))
def test_a_member_that_is_stopped_between_any_two_renames_has_a_whole_state(tmp_path, monkeypatch, renames):
    async def main():
        async with Fleet(tmp_path, "ab") as fleet:
            _, b = fleet.all
            await evict_while_away(fleet, b)
            count = iter(range(1, 99))

            def one_by_one(replacement, *moves):
                for each in moves:
                    move_journals(replacement, each)
                    if next(count) == renames:
                        raise JoinError("killed")

            monkeypatch.setattr(*MOVE_JOURNALS, one_by_one)
            b.start()
            with pytest.raises(JoinError, match="killed"):
                await b.task
            await fleet.start(b)
            assert await fleet.equal() == {"precious"}
            assert {"j", "j.previous"} <= set(b.backup()) - {"j.old"} == set(b.backup())

    run(main())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(SEEDS))
def test_after_random_restores_and_evictions_all_are_equal_and_each_message_is_there_or_listed(tmp_path, seed):
    draw = random.Random(seed)

    async def main():
        async with Fleet(tmp_path, "abcd"[: draw.randint(2, 4)]) as fleet:
            backups = {}
            for step in range(40):
                service, what = draw.choice(fleet.all), draw.random()
                if service.task is None:
                    if what < 0.35 and service in backups:
                        service.restore(backups[service])
                    elif what < 0.7:
                        backups[service] = service.backup()
                    service.start()
                elif what < 0.35:
                    await fleet.stop(service)
                elif (
                    service.serves and what < 0.39 and (others := service.group.members.others(service.group.identity))
                ):
                    service.group.evict(draw.choice(others))
                elif service.serves:
                    service.write(f"{service.name}{step}")
                await asyncio.sleep(draw.choice((0, 0.01, 0.3, 1.5)))
            for service in fleet.all:
                if service.task is None:
                    service.start()
            async with asyncio.timeout(120):
                while not fleet.is_equal():
                    await asyncio.sleep(3)
                    await play_the_operator(fleet)
            final = fleet.running[0].keys
            fleet.given_up.update(gap for each in fleet.all for gap in each.group.status().given_up)
            for key in fleet.held - final - fleet.listed(certain=True) - fleet.listed(certain=False):
                origin, counter = fleet.dots[key]
                assert any(gap.origin == origin and gap.first <= counter <= gap.last for gap in fleet.given_up), key

    run(main())


async def play_the_operator(fleet):
    """Keep the data of the first member that serves."""
    keeper = next((each for each in fleet.all if each.serves), None)
    for service in fleet.all:
        if keeper not in (None, service) and keeper.name in service.group.status().conflict.split():
            await service.group.resync(keeper.name)
            return
