"""The manual's services on a real NATS server: one mapping passes the healthy run and finds each of three bugs."""

import asyncio
import json
import runpy
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.ports import HOST, free_port
from harness.processes import SyncChild
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.outside import SAMPLES

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "examples" / "audit" / "nats"
MAPPING = EXAMPLE / "mapping.toml"
RECORDED = SAMPLES / "nats"


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    program = shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")
    assert program, "no nats-server: install it (Debian: apt-get install nats-server)"
    port = free_port()
    with SyncChild([program, "-a", HOST, "-p", str(port)], stderr=subprocess.PIPE, text=True) as server:
        try:
            assert any("Server is ready" in line for line in server.stderr)
            yield f"nats://{HOST}:{port}"
        finally:
            server.kill()


@pytest.mark.parametrize("bug", ["", "overtake", "late", "drop"])
def test_one_mapping_gives_the_right_verdict(url: str, tmp_path: Path, capsys: pytest.CaptureFixture, bug: str) -> None:
    asyncio.run(runpy.run_path(str(EXAMPLE / "services.py"))["run"](url, tmp_path, bug))
    handled = {name: (tmp_path / f"{name}.log").read_text().count('"handled"') for name in ("pay", "mail")}

    status = run_command(["audit", str(tmp_path), "--mapping", str(MAPPING), "--engine", "local", "--json"])

    answer = json.loads(capsys.readouterr().out)
    roots = [(found["kind"], found["process"]) for found in answer["findings"]]
    assert (status, answer["counts"], roots) == {
        "": (0, {}, []),
        "overtake": (1, {"causal-order": 50}, [("causal-order", "mail")]),
        "late": (1, {"undelivered": 100}, [("undelivered", "mail")] * 2),
        "drop": (1, {"undelivered": 50 - handled["pay"]}, [("undelivered", "pay")]),
    }[bug]
    assert answer["not_judged"].keys() == {"P4", "P5", "P6"}
    assert handled["pay"] == (6 if bug == "drop" else 50)  # one is in the handler, beside five that wait
    for found in answer["findings"]:
        assert found["message"] in Path(found["file"]).read_text().splitlines()[found["line"] - 1]


def test_the_same_mapping_reads_the_services_logs_in_one_file(url: str, tmp_path: Path) -> None:
    asyncio.run(runpy.run_path(str(EXAMPLE / "services.py"))["run"](url, tmp_path, "overtake"))
    merged = tmp_path / "merged.jsonl"
    merged.write_text("".join(log.read_text() for log in sorted(tmp_path.glob("*.log"))))

    assert run_audit(merged, mapping=MAPPING).counts == {"causal-order": 50}


@pytest.mark.outside
def test_the_same_mapping_reads_merged_logs_of_other_services() -> None:
    healthy, slow = (run_audit(RECORDED / f"{name}.jsonl", mapping=MAPPING) for name in ("ok", "overtake"))

    assert (healthy.verdict, healthy.loss_undecided, healthy.deliveries) == ("pass", False, 150)
    assert (slow.counts, [found.explains for found in slow.findings]) == ({"causal-order": 48}, [47])
