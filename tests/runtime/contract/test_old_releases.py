"""A member refuses the peers of a release that is too old. `tests/compat` runs a real one."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

import causalcast
from causalcast import member_name
from causalcast.runtime.transport import channel, versions
from tests.runtime.contract.buses import bus_of, end_all, warnings, ways_in
from tests.runtime.contract.scene import NAMES, got, promise, until


def run_release(patch, version, names):
    """Let the members `names` state this wire version, and accept every other."""
    hello_frame = channel.hello_frame
    check = versions.VersionCheck.__call__
    old = []

    def lowered(hello):
        return hello_frame(replace(hello, version=version) if member_name(hello.sender) in names else hello)

    def remembered(self, me, *arguments):
        make(self, me, *arguments)
        if member_name(me.name) in names:
            old.append(self)

    def lenient(self, hello):
        check(self, replace(hello, version=1000) if self in old else hello)

    make = versions.VersionCheck.__init__
    patch.setattr(channel, "hello_frame", lowered)
    patch.setattr(versions.VersionCheck, "__init__", remembered)
    patch.setattr(versions.VersionCheck, "__call__", lenient)


async def try_to_start(scene, name):
    with contextlib.suppress(causalcast.JoinError):
        await scene.start(name)


@promise()
async def test_a_start_beside_an_old_release_fails_and_names_the_peer_and_the_step(scene):
    with pytest.MonkeyPatch.context() as patch:
        run_release(patch, 10, NAMES[:2])
        for name in NAMES[:2]:
            await scene.start(name)
        await asyncio.sleep(30)
        with pytest.raises(causalcast.JoinError, match=r"'r(\.a)?' runs causalcast 0\.10\.0 or earlier: upgrade all"):
            await scene.start("r.b")


@promise()
async def test_a_bus_does_not_become_a_second_group_beside_an_old_release(scene):
    for way in ways_in(scene):
        for new, has_run in (("a", False), ("a", True), ("c", False), ("c", True)):
            with pytest.MonkeyPatch.context() as patch:
                old = {"a", "b", "c"} if has_run else {"a", "b", "c"} - {new}
                run_release(patch, 10, old)
                await asyncio.gather(*(bus_of(scene, name, "abc", way).__aenter__() for name in sorted(old)))
                await asyncio.sleep(10)
                if has_run:
                    await scene.groups[new].close()
                    old.remove(new)
                with pytest.raises(causalcast.JoinError, match=r"0\.10\.0 or earlier"):
                    await bus_of(scene, new, "abc", way).__aenter__()
                await end_all(scene)


@promise()
async def test_a_running_member_logs_the_refusal_of_an_old_release_and_goes_on(scene):
    with pytest.MonkeyPatch.context() as patch:
        run_release(patch, 10, {"r.b"})
        first, second = [await scene.start(name) for name in NAMES[:2]]
        scene.spawn(try_to_start(scene, "r.b"))
        await until(lambda: any("0.10.0 or earlier" in line for line in warnings(scene)))
        _, events = scene.read(first, second)
        await scene.send(first, [1], "")
        await until(lambda: got(events) == [1])


@promise()
async def test_a_bus_refuses_members_of_the_last_release(scene):
    for way in ways_in(scene):
        with pytest.MonkeyPatch.context() as patch:
            run_release(patch, 11, {"a", "b"})
            await asyncio.gather(*(bus_of(scene, name, "abc", way).__aenter__() for name in "ab"))
            with pytest.raises(causalcast.JoinError, match=r"runs causalcast 0\.11\.0, .* stop all buses"):
                await bus_of(scene, "c", "abc", way).__aenter__()
            await end_all(scene)


@promise()
async def test_a_group_accepts_members_of_the_last_release(scene):
    with pytest.MonkeyPatch.context() as patch:
        run_release(patch, 11, NAMES[:2])
        first, _, last = await scene.start_all()
        _, events = scene.read(first, last)
        await scene.send(first, [1])
        await until(lambda: got(events) == [1])
