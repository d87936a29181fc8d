"""A stack in a file of one's own, through the commands."""

import json
from pathlib import Path

import pytest

from causalcast.cli.app import _run
from causalcast.cli.common import progress
from causalcast.simulation.simulator import simulator
from tests.cli.command import assert_one_line, run
from tests.simulation import own_stacks

FILE = own_stacks.__file__


@pytest.mark.parametrize(
    ("name", "code", "words"),
    [
        ("RUMOURS(how=set)", 2, ["does not repeat from its seed", "sends Data", "sorted("]),
        ("MISTYPED", 2, ["cannot run over sockets", "Expected `bytes`"]),
        ("RUMOURS(how=failing)", 1, ["ZeroDivisionError: two (own_stacks.py", "virtual time, seed 3"]),
    ],
)
def test_a_mistake_of_the_protocol_is_one_line(name: str, code: int, words: list[str]) -> None:
    assert_one_line(run("simulate", "--stack", f"{FILE}:{name}", "--messages", "2", "--seed", "3"), code, *words)


def test_the_explorer_says_when_it_followed_one_draw() -> None:
    done = run("explore", "--stack", f"{FILE}:RUMOURS(how=coin)", "--broadcasts", "1", "--json")
    assert json.loads(done.stdout)["verdict"] == "restricted to one draw"


def test_a_kept_overlay_and_progress_in_a_log(tmp_path: Path, limits, capsys: pytest.CaptureFixture[str]) -> None:
    limits(progress, LINE_SECONDS=0)
    limits(simulator, PROGRESS_EVENTS=100)
    flood, kept = ["simulate", "--stack", "flood", "--nodes", "10", "--json"], str(tmp_path / "new" / "overlay")
    assert _run([*flood, "--messages", "0", "--save-overlay", kept]) == 0
    capsys.readouterr()
    assert _run([*flood, "--messages", "3", "--overlay", kept, "--until", "5"]) == 0
    out, err = capsys.readouterr()
    assert {"ended": "until", "joins": 0, "deliveries": 270}.items() <= json.loads(out).items()
    for words in ("of 5 virtual s", "deliveries of 270, about", "left"):
        assert words in err.splitlines()[0]
