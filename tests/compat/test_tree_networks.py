"""A tree of release 0.6.0 whose sensor cannot reach the hub is killed. It goes on, and drops what it has kept."""

import asyncio
import subprocess
import sys

import pytest

from harness.processes import ROOT
from tests.conftest import environment_or_skip
from tests.runtime.plant import play

NAMES = ("r", "r.h", "r.h.g", "r.h.g.s", "r.h.g.t")
OLD_TREE = f"""
import asyncio, pathlib, shutil, sys
sys.path.append(sys.argv[2])
from plant import play

async def scene(plant):
    plant.cut("r.h", "r.h.g.s")
    await plant.start(*{NAMES})
    await plant.lose("r.h.g.t")
    await plant.start("r.h.g.t")
    for _ in range(5):
        await plant.all_publish()
        await asyncio.sleep(1.5)
    assert plant.nodes["r.h"].status().tables["kept"] == 25
    for name, node in plant.nodes.items():
        await node.commit()
    for name, disk in plant.disks.items():
        shutil.copytree(disk, plant.folder.parent / name)

play(scene, sys.argv[3], pathlib.Path(sys.argv[1]))
"""


@pytest.mark.parametrize("stack", ["locamu", "locamu(routed=true)"])
def test_the_journals_replay_and_the_gateway_can_be_replaced(stack, tmp_path):
    (tmp_path / "old").mkdir()
    line = [sys.executable, "-c", OLD_TREE, tmp_path / "old", ROOT / "tests" / "runtime", stack]
    subprocess.run(line, env=environment_or_skip("0.6.0"), check=True)

    async def scene(plant):
        plant.cut("r.h", "r.h.g.s")
        plant.disks = {name: tmp_path / name for name in NAMES}
        await plant.start(*NAMES)
        await asyncio.sleep(20)
        assert not any(plant.got.values())
        await plant.assert_whole()
        await plant.lose("r.h.g")
        await plant.start("r.h.g")
        await plant.assert_whole()

    play(scene, stack, tmp_path, seed=2)
