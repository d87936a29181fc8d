"""What an absent member lacks, on sockets and on disk. All bounds are small."""

import asyncio
import errno
import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast import Group, JournalError, NoRoomError
from causalcast.audit import assert_causal
from causalcast.protocols.tcb.state import backlog
from causalcast.runtime.journal.page_file import PageFile
from tests.clock import until
from tests.runtime.cluster import Application, members, proxies, run
from tests.runtime.counters import counters
from tests.runtime.internals import OPEN_PAGE_FILE, host_of


@pytest.fixture(autouse=True)
def small_bounds(limits) -> None:
    limits(backlog, PAGE_WEIGHT=10 * backlog.DOT_WEIGHT, MARKS=12)
    limits(SUPPLY_WEIGHT=40 * backlog.DOT_WEIGHT, UNSTABLE_MESSAGES=50, SILENCE_S=3.0)


async def send(group: Group, count: int) -> None:
    for _ in range(count):
        await group.broadcast(b"x")


async def all_have(count: int, *groups: Group) -> None:
    await until(lambda: all(int(group.state.get("x", 0)) == count for group in groups))


def test_the_backlog_survives_kills_and_is_given_back(tmp_path: Path) -> None:
    async def main() -> None:
        async with counters(tmp_path) as crowd:
            a = await crowd.open("a")
            b, c = await crowd.open("b", a), await crowd.open("c", a)
            crowd.kill(c)
            for turn in (1, 2):
                await asyncio.gather(send(a, 400), send(b, 100))
                await all_have(500 * turn, a, b)
                crowd.kill(a)
                a = await crowd.open("a", b)
            assert host_of(a).process.tables()["graph"] < 100
            files = list(tmp_path.rglob("*-backlog"))
            assert len(files) == 2
            assert a.status().backlog_bytes == a.links()[-1].backlog_bytes > 10_000
            c = await crowd.open("c", a)
            await send(c, 1)
            await all_have(1_001, a, b, c)
            await until(lambda: not any(file.stat().st_size for file in files))
            await until(lambda: not any(any(each.status().tables.values()) for each in (a, b, c)))

    run(main())
    assert_causal(tmp_path / "trace")


def test_a_member_catches_up_from_one_that_joined_in_its_absence(tmp_path: Path) -> None:
    async def main() -> None:
        async with counters(tmp_path) as crowd:
            a = await crowd.open("a", journal=None)
            b, c = await crowd.open("b", a, journal=None), await crowd.open("c", a)
            address = c.address
            crowd.kill(c)
            await send(a, 500)
            d = await crowd.open("d", a)
            await a.close()
            await b.close()
            c = await crowd.open("c", d, listen=address)
            await send(d, 1)
            await all_have(501, c, d)
            assert c.members.names == ("c", "d")

    run(main())


def test_at_the_limit_a_majority_evicts(tmp_path: Path, limits) -> None:
    limits(VOTING_S=20)

    async def main() -> None:
        async with counters(tmp_path) as crowd:
            a = await crowd.open("a", backlog_limit=5_000)
            b = await crowd.open("b", a)
            crowd.kill(await crowd.open("c", a))
            await send(a, 1_000)
            await all_have(1_000, a, b)
            assert a.members.names == ("a", "b")

    run(main())


def test_without_a_majority_the_error_names_the_absent_member(limits) -> None:
    limits(VOTING_S=0.1)

    async def main() -> None:
        async with counters() as crowd:
            a = await crowd.open("a", backlog_limit=5_000)
            crowd.kill(await crowd.open("b", a))
            with pytest.raises(NoRoomError, match=r"b \(silent for \d+ s, since 2.* UTC\).* 5,000 bytes"):
                await send(a, 1_000)
            a.backlog_limit = 10**9
            await send(a, 10)
            with pytest.raises(ValueError, match="above 0"):
                a.backlog_limit = 0
            a.backlog_limit = 5_000
            assert not a.has_room
            host_of(a).membership.evict("b")
            await send(a, 1_000)

    run(main())


def test_a_busy_member_does_not_wait_for_one_that_hangs() -> None:
    async def main() -> None:
        async with proxies() as (made, through), members("ab", through, stack="tcb-dynamic") as (a, b):
            host = host_of(a)
            await until(lambda: host.mesh.is_connected("b"))
            connection = host.mesh.connection("b")
            assert connection is not None
            made["a", "b"].open.clear()
            link = host.mesh.links["b"]

            def fill_and_empty_the_queue() -> None:
                if not host.mesh.is_overdue(link):  # the rule of `may_read`
                    connection.pause_reading()
                    connection.resume_reading()

            for _ in range(2):
                sending = asyncio.create_task(send(a, 200))
                async with asyncio.timeout(20):
                    while not sending.done():
                        fill_and_empty_the_queue()
                        await asyncio.sleep(0.01)
                await sending
                fill_and_empty_the_queue()
                host.flow.tick()
                assert not host.flow.allowances()
            await asyncio.gather(a.close(0), b.close(0))

    run(main())


@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic"])
def test_a_member_whose_queue_keeps_filling_notices_one_that_hangs(stack: str, limits) -> None:
    limits(UNSTABLE_MESSAGES=1_000, QUEUED_EVENTS=4, ABSENT_S=0.2, HEARTBEAT_S=0.3, SILENCE_S=1.0)

    async def main() -> None:
        async with proxies() as (made, through), members("abc", through, stack=stack) as (a, b, c):
            await until(lambda: a.status().connected == 2)
            made["a", "c"].open.clear()
            made["b", "c"].open.clear()
            async with asyncio.timeout(20):
                while any(link.connected for link in a.links() if link.peer == "c"):
                    await send(b, 8)
                    await asyncio.sleep(0.05)
                    for _ in range(8):
                        await anext(a)
            await asyncio.gather(*(group.close(0) for group in (a, b, c)))

    run(main())


@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic"])
def test_an_overdue_member_that_speaks_again_is_not_read_into_a_full_queue(stack: str, limits) -> None:
    limits(QUEUED_EVENTS=4, ABSENT_S=0.3)

    async def main() -> None:
        async with proxies() as (made, through), members("abc", through, stack=stack) as (a, b, c):
            await until(lambda: a.status().connected == 2)
            made["a", "c"].open.clear()
            await asyncio.sleep(0.4)
            await send(b, 8)
            await until(lambda: len(host_of(a).inbox.queue) >= 8)
            made["a", "c"].open.set()
            for _ in range(30):
                await send(c, 1)
                await asyncio.sleep(0.01)
            assert len(host_of(a).inbox.queue) < 30
            await asyncio.gather(*(group.close(0) for group in (a, b, c)))

    run(main())


def test_a_full_disk_stops_the_sender_and_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(_: PageFile) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async def main() -> None:
        async with counters(tmp_path) as crowd:
            a = await crowd.open("a")
            crowd.kill(await crowd.open("b", a))
            with monkeypatch.context() as patch:
                patch.setattr(*OPEN_PAGE_FILE, full)
                sending = asyncio.create_task(send(a, 500))
                await until(lambda: "No space left" in a.status().obstacle)
            await sending
            await all_have(500, await crowd.open("b", a))

    run(main())


@pytest.mark.parametrize("stack", ["tcb", "cbcast", "unordered"])
def test_fixed_members_relay_what_reached_only_one(stack: str, limits) -> None:
    limits(SUSPECT_S=0.5)

    async def main() -> None:
        async with proxies() as (made, through), members("abc", through, stack=stack) as (a, b, c):
            made["b", "c"].open.clear()
            await c.broadcast(b"question")
            await anext(a)
            made["a", "c"].open.clear()
            await a.broadcast(b"answer")
            reader = Application(b)
            await reader.until_delivered(2)
            assert sorted(reader.payloads()) == [b"answer", b"question"]
            await asyncio.gather(*(group.close(0) for group in (a, b, c)))
            await reader.finished()

    run(main())


@settings(max_examples=40, deadline=None)
@given(steps=st.lists(st.tuples(st.integers(0, 4), st.binary(max_size=9), st.booleans())))
def test_the_pages_of_the_last_snapshot_stay_whole(
    steps: list[tuple[int, bytes, bool]], tmp_path_factory: pytest.TempPathFactory
) -> None:
    path = tmp_path_factory.mktemp("pages") / "file"
    pages, snapshot = PageFile(path, print), b""
    model: dict[int, bytes] = {}
    saved = dict(model)
    for number, data, saves in steps:
        for mapping in (pages, model):
            mapping.update({number: data}) if data else mapping.pop(number, None)
        if saves:
            snapshot, saved = pages.snapshot(), dict(model)
            pages.reuse(pages.released)
            pages.released.clear()
        pages.maintain()
        restarted = PageFile(path, print)
        restarted.restore(snapshot)
        assert (dict(pages), dict(restarted)) == (model, saved)


def test_a_damaged_or_missing_file_is_named(tmp_path: Path) -> None:
    path = tmp_path / "a.journal-backlog"
    errors: list[JournalError] = []
    pages = PageFile(path, errors.append)
    pages[1] = b"page"
    path.write_bytes(b"rage")
    with pytest.raises(JournalError, match="journal-backlog is damaged") as raised:
        pages[1]
    assert errors == [raised.value]
    path.unlink()
    with pytest.raises(JournalError, match="journal-backlog is missing"):
        PageFile(path, print).restore(pages.snapshot())
