"""`causalcast demo`, made short: real processes on six stacks, judged and measured on Spark."""

import importlib.util
import io
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console

from causalcast.demo import large_group, run, stage
from causalcast.demo.workload import TalkPlan
from causalcast.lab.measure_page import SHOWN
from causalcast.support.extras import install_command
from tests.audit.conftest import spark
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.effort import examples

__all__ = ["spark"]


@pytest.fixture(autouse=True)
def _fewer_members(tmp_path, monkeypatch):
    text = Path(large_group.EXPERIMENT).read_text(encoding="utf-8")
    (tmp_path / "few.toml").write_text(text.replace("nodes = 100", "nodes = 16"), encoding="utf-8")
    monkeypatch.setattr(large_group, "EXPERIMENT", str(tmp_path / "few.toml"))


def demonstrated(folder):
    screen = io.StringIO()
    is_as_expected = run.demonstrate(folder, TalkPlan(ticks=3, rounds=4), Console(file=screen, width=140))
    tables = []
    for text in screen.getvalue().split("simulating a large group"):  # the first table must not wait for that
        rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in text.splitlines()]
        tables.append({row[0]: row[1:] for row in rows if row})
    return is_as_expected, *tables


@pytest.mark.usefixtures("spark")
def test_the_systems_pass_and_the_control_fails(tmp_path, monkeypatch):
    systems = examples(gate=(stage.SYSTEMS[0], stage.SYSTEMS[3], stage.CONTROL), full=stage.SYSTEMS)
    monkeypatch.setattr(run, "SYSTEMS", systems)
    is_as_expected, rows, later_rows = demonstrated(tmp_path)
    assert is_as_expected
    page = (tmp_path / "demo.html").read_text()
    assert re.search(r"</h1>\s*<p>As it should be", page)
    assert page.index("read it without order") < page.index(run.TITLE) < page.index("not this group")
    assert re.findall(r'<strong class="missed">(.*?)<', page) == ["fail"]
    for system in systems:
        verdict, early, *figures = rows[system.title]
        assert (verdict, int(early) > 0) == (("fail", True) if system == stage.CONTROL else ("pass", False))
        assert float(figures[1]) >= 0
        assert float(figures[2]) > 13
        # Below the summary, the page has a table for each chart, with these columns.
        latency, redundancy, metadata = (
            dict(zip(("values", *SHOWN), re.findall(r"<td>(.*?)</td>", row), strict=True))
            for row in re.findall(rf'<th scope="row">{re.escape(system.title)}</th>(.*)', page)
        )
        assert [figures[0].rstrip("*"), *figures[1:]] == [latency["median"], redundancy["mean"], metadata["mean"]]
    assert later_rows["judged wrongly"][0] == "0"
    tcb, vcube = (
        list(map(float, (cell.replace(",", "") for cell in later_rows[name]))) for name in ("TCB", "VCube-PS")
    )
    assert tcb[0] == vcube[0] == 100
    assert tcb[1] < vcube[1], "one hop is quicker"
    assert tcb[-1] > vcube[-1], "a tree spreads the load"
    assert "".join(f"<td>{cell}</td>" for cell in ("TCB", *later_rows["TCB"])) in page
    assert page.count("<img") == 3


@pytest.mark.thorough
@pytest.mark.usefixtures("spark")
def test_a_system_that_breaks_the_order_fails_the_demonstration(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "SYSTEMS", (stage.System("impostor", "unordered"),))
    assert not demonstrated(tmp_path)[0]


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
