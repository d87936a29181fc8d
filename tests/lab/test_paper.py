"""The pages on one's own protocol, carried out in an empty folder."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
from pathlib import Path

import pytest

import causalcast
from causalcast.lab.export import load
from harness.ports import free_ports
from tests.cli.in_process import invoke
from tests.simulation.own_stacks import HERE, SEQUENCER

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.usefixtures("spark", "empty_folder")
def test_from_an_empty_folder_to_a_figure(tmp_path: Path) -> None:
    text = "".join(
        (ROOT / "docs" / page).read_text(encoding="utf-8") for page in ("research/paper.md", "research/layers.md")
    )
    for file in set(re.findall(r"examples/paper/\w+\.\w+", text)):
        shutil.copy(ROOT / file, tmp_path)
    for command, printed in re.findall(r"^\$ causalcast (.*)\n((?:[^$`].*\n)*)", text, re.MULTILINE):
        done = invoke(*shlex.split(command, comments=True))
        assert done.returncode == ("exits with 1" in command), done
        assert set(printed.splitlines()) <= set(done.stdout.splitlines()), done.stdout
    figure = Path("paper/figure-reach.pdf").read_bytes()
    assert figure.startswith(b"%PDF")
    assert b"/Type3" not in figure
    reach = load("paper").summary.query("metric == 'reach_percent' and statistic == 'mean'")
    assert list(reach["mean"]) == pytest.approx([79.7, 94.0, 98.0], abs=1.5)
    assert Path("paper/source/gossip.py").read_bytes() == Path("gossip.py").read_bytes()


def test_a_stack_that_sends_and_delivers_to_itself_runs_over_sockets() -> None:
    one, other = (f"127.0.0.1:{port}" for port in free_ports(2))

    async def speak(group: causalcast.Group) -> list[bytes]:
        await group.broadcast(group.name.encode())
        taken = []
        async for event in group:
            if isinstance(event, causalcast.Delivered):
                taken.append(event.message.payload)
                if len(taken) == 2:
                    break
        return taken

    async def both() -> list[list[bytes]]:
        async with (
            causalcast.open("a", listen=one, peers={"b": other}, stack=SEQUENCER) as a,
            causalcast.open("b", listen=other, peers={"a": one}, stack=f"{HERE}:SEQUENCER") as b,
        ):
            return list(await asyncio.gather(speak(a), speak(b)))

    first, second = asyncio.run(asyncio.wait_for(both(), 60))
    assert first == second
    assert sorted(first) == [b"a", b"b"]
