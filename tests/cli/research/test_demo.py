"""`causalcast demo`, made short: real processes on six stacks, judged and measured on Spark."""

from __future__ import annotations

import asyncio
import importlib.util
import io
import shlex
import socket
import subprocess
import sys

import pytest
from rich.console import Console

from causalcast.demo import run, stage
from causalcast.demo.member import Close, DemoMember, Enter, PickPort
from causalcast.demo.network import HOST
from causalcast.demo.workload import TalkPlan
from causalcast.extras import install_command
from tests.audit.conftest import spark
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.effort import examples

__all__ = ["spark"]


def demonstrated(folder):
    screen = io.StringIO()
    is_as_expected = run.demonstrate(folder, TalkPlan(ticks=3, rounds=4), Console(file=screen, width=140))
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in screen.getvalue().splitlines()]
    return is_as_expected, {row[0]: row[1:] for row in rows if row}


@pytest.mark.usefixtures("spark")
def test_the_systems_pass_and_the_control_fails(tmp_path, monkeypatch):
    systems = examples(gate=(stage.SYSTEMS[0], stage.SYSTEMS[3], stage.CONTROL), full=stage.SYSTEMS)
    monkeypatch.setattr(run, "SYSTEMS", systems)
    is_as_expected, rows = demonstrated(tmp_path)
    assert is_as_expected
    for system in systems:
        verdict, early, _, copies, metadata = rows[system.title]
        assert (verdict, int(early) > 0) == (("fail", True) if system == stage.CONTROL else ("pass", False))
        assert float(copies) >= 1
        assert int(metadata) > 13
    assert rows["judged wrongly"][0] == "0"
    assert (tmp_path / "demo.html").read_text().count("<img") == 3


@pytest.mark.thorough
@pytest.mark.usefixtures("spark")
def test_a_system_that_breaks_the_order_fails_the_demonstration(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "SYSTEMS", (stage.System("impostor", "unordered"),))
    assert not demonstrated(tmp_path)[0]


def test_nobody_else_gets_a_members_port_before_it_enters(tmp_path):
    async def main():
        member = DemoMember("ross")
        port = await member.obey(PickPort())
        with pytest.raises(OSError, match="in use"):
            socket.create_server((HOST, port))
        await member.obey(Enter("tcb-dynamic", str(tmp_path / "traces"), str(tmp_path / "links")))
        socket.create_connection((HOST, port)).close()
        await member.obey(Close())

    asyncio.run(main())


def test_without_spark_it_prints_the_command_that_installs_it(monkeypatch):
    find = importlib.util.find_spec
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None if name == "pyspark" else find(name))
    assert_one_line(invoke("demo"), 3, "needs pyspark", install_command("audit"))


@pytest.mark.parametrize(("extra", "library"), [("audit", "pyspark"), ("lab", "duckdb"), ("store", "lupa")])
def test_an_install_command_names_the_libraries_and_not_the_package_which_is_on_no_index(extra, library):
    words = shlex.split(install_command(extra))
    assert words[:4] == [sys.executable, "-m", "pip", "install"]
    assert any(word.startswith(library) for word in words[4:])
    assert not any("causalcast" in word for word in words[4:])
    if extra == "audit":
        subprocess.run([*words, "--no-index", "--dry-run", "--quiet"], check=True)
