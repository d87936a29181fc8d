"""Release 0.5.0 acted otherwise when members were replaced during an outage. Its journals of that must still replay."""

import asyncio
import subprocess
import sys

import pytest

from causalcast import Delivered, JournalError
from causalcast.protocols.releases import CURRENT
from harness.processes import ROOT
from tests.conftest import environment_or_skip
from tests.runtime.topics import play

OLD_GROUP = """
import asyncio, pathlib, shutil, sys
sys.path.append(sys.argv[2])
from topics import drain, play

async def scene(members):
    is_tree = "locamu" in members.stack
    root, *others = await members.start_all("t")
    readers = [asyncio.create_task(drain(group)) for group in others]
    await asyncio.sleep(5)
    members.network.divide({"n0": 1})
    for name in ("r.b",) if is_tree else ("r.a", "r.b"):
        for each in ("r.a", "r.b"):
            await members.groups[each].broadcast(each.encode(), "t")
            await asyncio.sleep(3)
        await members.groups.pop(name).close(0)
        shutil.rmtree(members.disks[name])
        if is_tree:
            members.network.divide({"n1": 1})
        readers.append(asyncio.create_task(drain(await members.start(name))))
    members.network.divide({})
    await asyncio.sleep(30)
    await members.groups["r.b"].broadcast(b"last", "t")
    await asyncio.sleep(5)
    shutil.copytree(members.disks["r"], members.folder / "killed")
    async for event in root:
        if hasattr(event, "message"):
            print(event.message.payload.decode())
            if event.message.payload == b"last":
                break

play(scene, sys.argv[3], pathlib.Path(sys.argv[1]))
"""


@pytest.mark.parametrize("stack", ["tcb-dynamic", "locamu(routed=true)"])
def test_the_journal_of_the_absent_member_replays_with_the_deliveries_that_it_had(stack, tmp_path, monkeypatch):
    line = [sys.executable, "-c", OLD_GROUP, tmp_path, ROOT / "tests" / "runtime", stack]
    had = subprocess.run(line, env=environment_or_skip("0.5.0"), check=True, stdout=subprocess.PIPE).stdout.split()
    assert len(had) >= 3

    async def scene(members):
        members.disks["r"] = tmp_path / "killed"
        root = await members.start("r")
        got = []
        async with asyncio.timeout(60):
            while got[-1:] != [b"last"]:
                if isinstance(event := await anext(root), Delivered):
                    got.append(event.message.payload)
        assert got == had

    if "locamu" in stack:
        with monkeypatch.context() as todays_rules:
            todays_rules.setattr("causalcast.runtime.journal.replay.JournalReplay.release", CURRENT)
            with pytest.raises(JournalError):
                play(scene, stack, tmp_path)
    play(scene, stack, tmp_path)
