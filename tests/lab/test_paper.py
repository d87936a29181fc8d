"""The second half of the tutorial and the examples of the laboratory's page, carried out in an empty directory."""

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
    text = (ROOT / "docs/research/tutorial.md").read_text(encoding="utf-8").split("## From a protocol to a figure")[1]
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


@pytest.mark.usefixtures("spark", "empty_folder")
@pytest.mark.parametrize("workload", [None, '"messages.csv"', '"mine:Chat"'])
def test_the_experiment_of_the_laboratorys_page_runs_with_each_workload(workload: str | None) -> None:
    page = (ROOT / "docs/research/lab.md").read_text(encoding="utf-8")
    experiment, table, code = (re.search(rf"(?s)```{kind}\n(.*?)```", page)[1] for kind in ("toml", "text", "python"))
    if workload:
        experiment = re.sub(r"(?m)^workload = .*", f"workload = {workload}", experiment)
    for name, text in {"sizes.toml": experiment, "messages.csv": table, "mine.py": code}.items():
        Path(name).write_text(text, encoding="utf-8")
    done = invoke("lab", "run", "sizes.toml", "--seeds", "1")
    assert done.returncode == 0, done
    assert invoke("lab", "export", "sizes.toml", "--out", "paper").returncode == 0
    runs = load("paper").runs.query("metric == 'latency_ns' and statistic == 'mean'")
    assert list(runs["verdict"]) == ["pass"] * 6
    assert runs["value"].min() >= 10_000_000
