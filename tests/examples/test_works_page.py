"""The programs on the pages of the five systems and in the guides run as they stand, but for their ports."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

import causalcast
from harness.ports import free_ports
from harness.processes import running
from tests.waiting import PATIENCE_S

DOCS = Path(__file__).resolve().parents[2] / "docs"


@pytest.mark.parametrize(
    ("page", "stack"),
    [
        ("protocols/tcb.md", "tcb-dynamic"),
        ("protocols/overlays.md", "pc"),
        ("protocols/overlays.md", "cptcast"),
        ("protocols/vcube-ps.md", "vcube-ps"),
        ("protocols/locamu.md", "locamu"),
    ],
)
def test_the_program_of_a_system_delivers_on_sockets(page, stack, capsys):
    text = (DOCS / page).read_text(encoding="utf-8")
    program = re.search(r"```python\n(.*?)```", text, re.DOTALL)[1].replace('"cptcast"', f'"{stack}"')
    ports = dict(zip(("7401", "7402"), free_ports(2), strict=True))
    exec(re.sub("740[12]", lambda found: str(ports[found[0]]), program), {})
    assert capsys.readouterr().out == ("b'hello'\nTrue False\nTrue\n" if stack == "tcb-dynamic" else "b'hello'\n")


def test_the_threaded_program_of_the_guide_receives_its_own_message(capsys):
    text = (DOCS / "guide/bus.md").read_text(encoding="utf-8")
    (program,) = (each for each in re.findall(r"```python\n(.*?)```", text, re.DOTALL) if "SyncBus" in each)
    exec(program.replace("7400", "0"), {"causalcast": causalcast})
    assert capsys.readouterr().out == "b'hello'\n"


def test_the_program_with_a_state_counts_its_own_message(capsys):
    text = (DOCS / "protocols/overlays.md").read_text(encoding="utf-8")
    program = re.findall(r"```python\n(.*?)```", text, re.DOTALL)[1]
    exec(program.replace("7401", "0"), {})
    assert "b'1'" in capsys.readouterr().out.splitlines()


def test_the_service_of_the_guide_leaves_its_group_on_sigterm():
    text = (DOCS / "guide/groups.md").read_text(encoding="utf-8")
    program = re.findall(r"```python\n(.*?)```", text, re.DOTALL)[-1]

    async def change(group, field):
        async for event in group:
            if isinstance(event, causalcast.MembershipChanged) and "b" in getattr(event, field):
                return

    async def main():
        async with asyncio.timeout(PATIENCE_S), causalcast.open("a", listen="127.0.0.1:0") as group:
            line = [sys.executable, "-c", program, "b", "127.0.0.1:0", group.address]
            with running(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as service:
                await change(group, "joined")
                await group.broadcast(b"hello")
                assert await asyncio.to_thread(service.stdout.readline) == "b'hello'\n"
                service.terminate()
                await change(group, "left")
                assert await asyncio.to_thread(service.wait) == 0
                assert service.stderr.read() == ""

    asyncio.run(main())
