"""Release 0.6.0 of `vcube-ps` repaired by other rules. Its journals of that must still replay."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from harness.processes import ROOT
from tests.conftest import environment_or_skip
from tests.runtime.contract.scene import got, until
from tests.runtime.cubes import play_in

OLD_GROUP = """
import asyncio, json, pathlib, sys
sys.path += [sys.argv[2], sys.argv[2] + "/tools"]
from tests.runtime.cubes import play_in

async def scene(cube):
    cube.readers["d"].cancel()
    await cube.start("y")
    cube.network.divide({"d": 1})
    await asyncio.sleep(8)
    await cube.publish("a", range(3))
    await cube.kill("c", wipe=True)
    await cube.start("c")
    await asyncio.sleep(float(sys.argv[3]))
    await cube.publish("c", [3])
    for name in list(cube):
        await cube[name].commit()
        await cube.kill(name, wipe=False)
    print(json.dumps(cube.disks, default=str))

play_in(pathlib.Path(sys.argv[1]), scene, "abcd", spare="yz")
"""


OLD_GROUP_THAT_HAS_GROWN = """
import asyncio, json, pathlib, sys
sys.path += [sys.argv[2], sys.argv[2] + "/tools"]
from tests.runtime.cubes import play_in

async def scene(cube):
    await cube.kill("b", wipe=True)
    await cube.start("bxy")
    await asyncio.sleep(1)
    for name in list(cube):
        await cube[name].commit()
        await cube.kill(name, wipe=False)
    print(json.dumps(cube.disks, default=str))

play_in(pathlib.Path(sys.argv[1]), scene, "ab", spare="xyz")
"""


def disks_of(program, folder, *arguments):
    """Run `program` on release 0.6.0, and return the disks of its members by name."""
    folder.mkdir()
    line = [sys.executable, "-c", program, folder, ROOT, *arguments]
    printed = subprocess.run(line, env=environment_or_skip("0.6.0"), check=True, stdout=subprocess.PIPE).stdout
    return {name: Path(disk) for name, disk in json.loads(printed).items()}


@pytest.mark.parametrize(("new", "old", "evicted"), [("xyz", "a", ["a"]), ("", "yxba", [])])
def test_the_journals_of_a_group_whose_spare_names_have_started_with_suffixes(tmp_path, new, old, evicted):
    disks = disks_of(OLD_GROUP_THAT_HAS_GROWN, tmp_path / "old")

    async def scene(cube):
        cube.disks |= {name: disks[name] for name in old}
        await cube.start(old)
        await asyncio.sleep(30)
        assert [name for name, group in cube.items() if group.evicted] == evicted

    play_in(tmp_path, scene, new, spare="ab" if new else "abxyz")


@pytest.mark.parametrize("repair_s", [0, 20])
def test_the_journals_of_a_group_that_was_killed_during_or_after_a_repair(tmp_path, repair_s):
    disks = disks_of(OLD_GROUP, tmp_path / "old", str(repair_s))

    async def scene(cube):
        cube.disks = disks
        await cube.start("abcdy")
        await until(lambda: sorted(got(cube.events["d"])) == [0, 1, 2, 3])
        await asyncio.sleep(20)
        assert not any(group.status().resend_bytes for group in cube.values())
        await cube.start("z")
        await cube.publish("z", [4])
        await until(lambda: all(got(cube.events[name]) == [4] for name in "abcy"))
        await cube.agree_on_members()

    play_in(tmp_path, scene, "", spare="abcdyz")
