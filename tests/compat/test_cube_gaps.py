"""Release 0.4.0 skipped publications of `vcube-ps` without a gap. A journal in which it did so must still replay."""

import asyncio
import subprocess
import sys

from causalcast import Delivered
from harness.processes import ROOT
from tests.conftest import environment_or_skip
from tests.runtime.topics import play

OLD_GROUP = """
import asyncio, pathlib, sys
sys.path.append(sys.argv[2])
from topics import play

async def scene(members):
    writer, other, reader = await members.start_all()
    await writer.topic("t").subscribe()
    members.network.divide({"n2": 1})
    await reader.topic("t").subscribe()
    for pause in (400, 1, 1):
        await writer.topic("t").publish(b"")
        await asyncio.sleep(pause)
    members.network.divide({})
    await asyncio.sleep(60)
    async for event in reader:
        if hasattr(event, "message"):
            print(event.message.tag.counter)
            break
    for name in members.names:
        await members.kill(name)

play(scene, "vcube-ps", pathlib.Path(sys.argv[1]))
"""


def test_the_journals_of_a_killed_group_that_has_skipped_a_publication(tmp_path):
    release = environment_or_skip("0.4.0")
    line = [sys.executable, "-c", OLD_GROUP, tmp_path, ROOT / "tests" / "runtime"]
    assert subprocess.run(line, env=release, check=True, stdout=subprocess.PIPE, text=True).stdout == "2\n"

    async def scene(members):
        members.disks = {name: tmp_path / f"{name}+" for name in members.names}
        writer, _, reader = await members.start_all()
        await writer.topic("t").publish(b"")
        await asyncio.sleep(10)
        events = [await anext(reader) for _ in range(reader.untaken)]
        assert [event.message.tag.counter for event in events if isinstance(event, Delivered)] == [3, 4]

    play(scene, "vcube-ps", tmp_path)
