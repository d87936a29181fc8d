"""A publisher on an old copy of its journal gets an error, also if the member that got its messages is gone."""

import asyncio
import contextlib
import shutil

import pytest

from causalcast import EvictedError
from tests.runtime.cubes import play_in


@pytest.mark.sampled(6)
@pytest.mark.parametrize("is_subscriber", [True, False])
@pytest.mark.parametrize(
    ("lost", "burst", "pause"),
    [(1, 1, 0), (1, 1, 700), (1, 5, 0), (1, 5, 700), (3, 1, 0), (3, 1, 700), (3, 5, 700), (0, 5, 0), (0, 5, 700)],
)
def test_numbers_that_were_used_end_in_an_error_and_a_new_identity(tmp_path, is_subscriber, lost, burst, pause):
    async def scene(cube):
        async def start_a():
            cube["a"] = await cube.open("a", "a", journal=disk / "journal").__aenter__()
            if is_subscriber:
                await cube["a"].topic("t").subscribe()

        disk = cube.disks["a"]
        await cube["b"].topic("t").unsubscribe()  # so that c alone gets the messages of a, and forwards them to d
        if not is_subscriber:
            await cube["a"].topic("t").unsubscribe()
        await asyncio.sleep(3)
        await cube.pop("a").close()
        shutil.copytree(disk, tmp_path / "backup")
        # No frame from a, or to it, may tell b and d that it has run again.
        cube.network.is_severed = lambda one, other: "a" in (one, other) and "c" not in (one, other)
        await start_a()
        await cube.publish("a", range(lost))
        await asyncio.sleep(20)
        await cube.pop("a").close(0)
        await cube.pop("c").leave()
        await asyncio.sleep(pause)  # after a long one, only the counters of the lost messages are left
        cube.network.is_severed = lambda *_: False
        shutil.rmtree(disk)
        (tmp_path / "backup").rename(disk)
        with contextlib.suppress(EvictedError):
            await start_a()
            for _ in range(burst):
                await cube["a"].topic("t").publish(b"new")
        await asyncio.sleep(30)
        assert cube["a"].evicted == bool(lost)
        if lost:
            await cube.pop("a").close(0)
            await start_a()
            assert cube["a"].identity != "a"
            await cube["a"].topic("t").publish(b"new")
            await asyncio.sleep(10)
        assert b"new" in [event.message.payload for event in cube.events["d"] if hasattr(event, "message")]

    play_in(tmp_path, scene, "abcd")
