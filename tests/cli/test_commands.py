"""`causalcast simulate`, `stacks` and `audit`: results on stdout, exit statuses as documented."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from causalcast.protocols import PROPERTIES, STACKS
from causalcast.support.extras import install_command
from harness.processes import SyncChild
from tests.cli.command import COMMAND, assert_one_line, main_in_process, run
from tests.cli.in_process import invoke
from tests.waiting import PATIENCE_S


@pytest.mark.parametrize("command", [[], ["node"], ["simulate"], ["audit"], ["stacks"]])
def test_help_teaches_with_examples(command: list[str]) -> None:
    done = invoke(*command, "--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "Usage: causalcast" in done.stdout
    if command and command != ["stacks"]:
        assert "Examples" in done.stdout


def test_no_arguments_show_the_help() -> None:
    assert run().stdout == run("--help").stdout


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["frobnicate"], ["No such command 'frobnicate'"]),
        (["simulate", "--nodes", "0"], ["'--nodes'"]),
        (["simulate", "--nodes", "many"], ["'--nodes'", "integer"]),
        (["simulate", "--stack", "tbc"], ["no stack is called 'tbc'"]),
        (["simulate", "--trace", "/proc/nowhere"], ["/proc/nowhere"]),
        (["simulate", "--colour"], ["No such option", "--colour"]),
        (["audit"], ["Missing argument 'TRACE...'"]),
        (["audit", "/nowhere/at/all"], ["/nowhere/at/all"]),
        (["audit", ".", "--master", "bogus://x"], ["--master: 'bogus://x'", "spark://HOST:PORT"]),
        (["audit", __file__, "--out", "/proc/nowhere"], ["/proc/nowhere: No such file or directory"]),
    ],
)
def test_what_cannot_work_is_one_line_and_status_2(arguments: list[str], words: list[str]) -> None:
    assert_one_line(invoke(*arguments), 2, *words)


def test_stacks_as_a_table_names_every_stack_and_property() -> None:
    done = invoke("stacks")
    assert (done.returncode, done.stderr) == (0, "")
    for name in (*STACKS, *PROPERTIES):
        assert name in done.stdout


def test_stacks_begins_with_the_five_systems_and_their_works() -> None:
    first = invoke("stacks").stdout.partition("All stacks")[0]
    assert re.findall(r"\d{4}\): --stack (\S+)", first) == ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"]


@pytest.mark.parametrize("stack", ["pc", "cptcast", "tcb-dynamic", "vcube-ps", "locamu"])
def test_a_workload_after_the_joins_reaches_everybody(stack: str) -> None:
    arguments = ("simulate", "--stack", stack, "--nodes", "12", "--messages", "2", "--until", "20")
    late = json.loads(invoke(*arguments, "--after-joins", "--json").stdout)
    assert (late["deliveries"], late["reach_percent"], late["broadcasts_before_last_join"]) == (24 * 11, 100, 0)
    assert late["copies_per_delivery"] >= 1
    assert 5 <= late["median_latency_ms"] <= late["p99_latency_ms"]
    early = invoke(*arguments).stdout
    assert ("broadcasts preceded the last join" in early) == (stack in {"pc", "cptcast"})
    assert ("reach         100 %" in early) == (stack not in {"pc", "cptcast"})


def test_stacks_as_json() -> None:
    listing = json.loads(invoke("stacks", "--json").stdout)
    assert [entry["name"] for entry in listing["stacks"]] == list(STACKS)
    assert listing["stacks"][0]["promises"] == ["P1", "P2", "P3", "P4", "P5", "P6"]
    assert listing["properties"] == PROPERTIES


def test_the_same_seed_gives_the_same_trace_and_another_one_another(tmp_path: Path) -> None:
    traces = []
    for folder, seed in (("a", "3"), ("b", "3"), ("c", "4")):
        done = run("simulate", "--nodes", "4", "--messages", "20", "--seed", seed, "--trace", str(tmp_path / folder))
        assert done.returncode == 0
        assert "broadcasts    80" in done.stdout
        assert "deliveries    240" in done.stdout
        traces.append((tmp_path / folder / "trace.jsonl").read_bytes())
    assert traces[0] == traces[1] != traces[2]


@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
def test_a_full_disk_is_one_line(tmp_path: Path) -> None:
    (tmp_path / "trace.jsonl").symlink_to("/dev/full")
    done = run("simulate", "--nodes", "4", "--messages", "2000", "--trace", str(tmp_path))
    assert_one_line(done, 2, "cannot write the trace", "No space left on device")


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize(("command", "status"), [("stacks", 0), ("explore --stack unordered --properties P3", 1)])
def test_a_reader_that_goes_away_changes_no_exit_status(monkeypatch, command, status, unbuffered) -> None:
    monkeypatch.setenv("PYTHONUNBUFFERED", unbuffered)
    with SyncChild([COMMAND, *command.split()], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        assert process.wait(PATIENCE_S) == status
        assert process.stderr.read() == b""


def test_without_pyspark_the_audit_says_what_to_install_with_status_3(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setattr("causalcast.cli.auditing.audit.NEEDED", ("no_such_spark", "json"))
    assert main_in_process(monkeypatch, "audit", str(tmp_path)) == 3
    output = capsys.readouterr()
    assert output.out == ""
    remedy = f"of the extra audit-local: run {install_command('audit-local')}"
    assert output.err == f"causalcast: the audit needs no_such_spark, {remedy}\n"


def test_a_defect_is_one_line_with_a_status_that_is_no_verdict(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(*_: object, **__: object) -> None:
        raise ZeroDivisionError("of nothing")

    monkeypatch.setattr("causalcast.simulation.Simulator.run", broken)
    assert main_in_process(monkeypatch, "simulate") == 70
    assert "internal error: ZeroDivisionError: of nothing" in capsys.readouterr().err


def test_a_defect_that_cannot_be_told_is_no_verdict(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Exit status 1 would be one; errors of Spark have no text once it has ended."""

    class MuteError(Exception):
        def __str__(self) -> str:
            raise AssertionError

    def broken(*_: object, **__: object) -> None:
        raise MuteError

    monkeypatch.setattr("causalcast.simulation.Simulator.run", broken)
    assert main_in_process(monkeypatch, "simulate") == 70
    assert "internal error: MuteError (this is a defect" in capsys.readouterr().err


def test_a_sound_trace_passes_with_status_0_and_one_json_object(tmp_path: Path) -> None:
    run("simulate", "--nodes", "4", "--messages", "20", "--trace", str(tmp_path))
    done = run("audit", "--json", "--engine", "local", str(tmp_path), timeout=240)
    assert done.returncode == 0
    verdict = json.loads(done.stdout)
    assert done.stdout.count("\n") == 1
    assert (verdict["verdict"], verdict["processes"], verdict["messages"]) == ("pass", 4, 80)
    assert (verdict["findings"], verdict["counts"], verdict["quarantined"]) == ([], {}, 0)
    assert "Reading the traces" in done.stderr


@pytest.mark.parametrize("command", ["node", "store"])
def test_a_server_loads_nothing_of_the_other_commands(command: str) -> None:
    script = f"import sys; from causalcast.cli.app import _run; _run([{command!r}, '--wrong']); print(*sys.modules)"
    loaded = set(
        subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    )
    assert any(name.startswith("causalcast.cli.") and name.endswith(f".{command}") for name in loaded)
    assert not loaded & {
        "rich",
        "causalcast.simulation",
        "causalcast.lab",
        "causalcast.audit",
        "causalcast.cli.research.lab",
    }


@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", ["open", "protocols.stack", "runtime.limits", "trace.JsonLinesWriter"])
def test_what_the_package_loads_late_is_there(name: str) -> None:
    script = (
        "import causalcast; assert 'Group' in dir(causalcast) and not hasattr(causalcast, 'nothing');"
        f"causalcast.{name}; from causalcast import *"
    )
    subprocess.run([sys.executable, "-c", script], check=True)
