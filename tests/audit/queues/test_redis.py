"""The manual's consumer group on a real Redis: one mapping passes the healthy runs and names each fault."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from causalcast.audit import InputUnusable
from harness.store_sites import redis_server
from tests.audit.local import run_audit
from tests.outside import SAMPLES

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "examples" / "audit" / "redis"
RECORDED = SAMPLES / "queues"


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with redis_server() as port:
        yield f"redis://127.0.0.1:{port}"


@pytest.mark.parametrize(
    ("fault", "expected", "redelivered"),
    [
        ("", [], 0),
        ("trim", [("lost", f"order-{number}") for number in range(15)], 0),
        ("claim", [("duplicate", "order-30"), ("overlap", "order-30")], 1),
        ("crash", [("lost", "order-30")], 0),
        ("crash-and-claim", [], 1),
    ],
)
def test_each_fault_is_named_and_nothing_else(url: str, tmp_path: Path, fault: str, expected, redelivered) -> None:
    subprocess.run([sys.executable, EXAMPLE / "billing.py", url, tmp_path, fault], check=True)

    result = run_audit(tmp_path, mapping=EXAMPLE / "mapping.toml")

    assert sorted((each.kind, each.message) for each in result.findings) == sorted(expected)
    assert [(group.group, group.published, group.redelivered) for group in result.queue.groups] == [
        ("billing", 60, redelivered)
    ]
    assert (result.queue.undecided, result.not_judged) == ((), {})
    for line in (line for finding in result.findings for line in finding.evidence):
        assert line.text == Path(line.file).read_text().splitlines()[line.line - 1]
        assert f'"{line.message}"' in line.text


def test_the_offered_mapping_judges_the_example(url: str, tmp_path: Path) -> None:
    logs = tmp_path / "logs"
    logs.mkdir()
    subprocess.run([sys.executable, EXAMPLE / "billing.py", url, logs, "trim"], check=True)
    with pytest.raises(InputUnusable) as refusal:
        run_audit(logs)
    (offered := tmp_path / "offered.toml").write_text(refusal.value.offer.replace("# grace = 60", "grace = 0"))

    assert run_audit(logs, mapping=offered).counts == {"lost": 15}


@pytest.mark.outside
def test_the_offered_mapping_judges_recorded_runs_whose_clocks_disagree(tmp_path: Path) -> None:
    with pytest.raises(InputUnusable) as refusal:
        run_audit(RECORDED / "redis-ok")
    (offered := tmp_path / "offered.toml").write_text(refusal.value.offer)

    healthy, trim, crash = (run_audit(RECORDED / f"redis-{run}", mapping=offered) for run in ("ok", "trim", "crash"))

    assert (healthy.counts, crash.counts, trim.counts, len(trim.lost)) == ({}, {}, {"lost": 55}, 55)
    assert crash.queue.groups[0].redelivered == 1
