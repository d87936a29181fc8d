"""A journal gives back the space of what was deleted."""

import asyncio
import os
import random
from pathlib import Path

import pytest

import causalcast
from causalcast.runtime.hosts.state import PackedChanges
from causalcast.runtime.limits import HEARTBEAT_S
from tests import clock
from tests.runtime.internals import unsaved_changes


@pytest.mark.parametrize("when", ["closed", "open", "at rest"])
def test_the_file_shrinks_and_keeps_the_rest(tmp_path: Path, when: str, limits) -> None:
    path, kept = tmp_path / "journal", {f"kept {number}": os.urandom(100) for number in range(100)}
    if when == "open":
        limits(SPARE_BYTES=2**20, JOURNAL_INPUTS=10)
    if when == "at rest":
        limits(BUSY_BYTES=1000)

    def member() -> causalcast.Group:
        return causalcast.open("a", listen="127.0.0.1:0", journal=path, apply=lambda _: None)

    async def main() -> None:
        async with member() as group:
            group.state.update(kept | {f"gone {number}": os.urandom(10_000) for number in range(300)})
        assert path.stat().st_size > 3_000_000
        async with member() as group:
            for number in range(300):
                del group.state[f"gone {number}"]
            if when == "open":
                await clock.until(lambda: group.send(bytes(1000)) and path.stat().st_size < 500_000)
            if when == "at rest":
                await group.commit()
                await group.broadcast(os.urandom(2000))
                await clock.until(lambda: path.stat().st_size < 500_000)
        assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 500_000
        async with member() as group:
            assert dict(group.state) == kept

    clock.run(main())


@pytest.mark.parametrize(("rows", "saved"), [(49, False), (50, True)])
def test_an_idle_member_keeps_few_changed_rows_in_memory(tmp_path: Path, limits, rows: int, saved: bool) -> None:
    limits(IDLE_UNSAVED_ROWS=50)

    async def main() -> None:
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j", apply=lambda _: None) as group:
            group.state.update({str(number): bytes(200) for number in range(rows)})
            await group.commit()
            await asyncio.sleep(5 * HEARTBEAT_S)
            assert (not unsaved_changes(group)) == saved

    clock.run(main())


@pytest.mark.parametrize("size", [10, 2000])
def test_changes_that_wait_packed_reach_the_snapshot_in_their_order(tmp_path: Path, limits, size: int) -> None:
    limits(UNSAVED_ROWS=5, PACKED_VALUE_BYTES=1000, _PIECE_ROWS=2)
    chance, expected = random.Random(size), {}

    def member() -> causalcast.Group:
        return causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j", apply=lambda _: None)

    async def main() -> None:
        async with member() as group:
            for _ in range(100):
                key = f"é{chance.randrange(20)}"
                if key in expected and chance.random() < 0.5:
                    del group.state[key], expected[key]
                else:
                    group.state[key] = expected[key] = chance.randbytes(size)
                await group.commit()
            assert any(isinstance(each, PackedChanges) for each in unsaved_changes(group)) == (size == 10)
        async with member() as group:
            assert dict(group.state) == expected

    clock.run(main())
