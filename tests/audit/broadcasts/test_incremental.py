"""A later run on a trace that grew does what is new, and says what a run from the start says; killed or not."""

import json
import multiprocessing
import os
import random
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from causalcast.audit.broadcasts import intake, state
from causalcast.audit.broadcasts.logs import bundle_file
from causalcast.audit.errors import InputUnusable, NothingJudged
from tests.audit import steady
from tests.audit.churn import Churn
from tests.audit.executions import mutate
from tests.audit.local import run_audit
from tests.audit.logs import PAIR, lines, log
from tests.effort import examples

Row = dict[str, Any]
THIRD = log("c", "deliver b:1", "deliver a:1", "deliver a:2")


def audited(trace: Path, out: Path | None = None, **more: Any) -> Any:
    try:
        return run_audit([trace], out=out, **more)
    except NothingJudged as error:
        return str(error)


def random_trace(seed: int) -> tuple[random.Random, list[Row], tuple[str, ...]]:
    rng = random.Random(seed)
    rows: list[Row] = []
    while not rows:
        rows = Churn(rng).run(rng.randint(15, 70))
    crashed: tuple[str, ...] = ()
    if rng.random() < 0.6:
        rows, crashed = mutate(rng, rows)
    for row in rows:
        if rng.random() < 0.9:
            row["time_ns"] = row["seq"] * 1_000 + len(row["process"])
    return rng, rows, crashed


def growing(rng: random.Random, rows: list[Row], trace: Path) -> Iterator[None]:
    """Write a trace in a few steps: files of one or of many processes, appended to; new files; a file rewritten."""
    files = rng.randint(1, 3)
    texts = ["".join(line + "\n" for line in lines(rows[part::files])) for part in range(files)]
    if rng.random() < 0.5:
        texts = []
        for process in sorted({row["process"] for row in rows}):
            texts.append("".join(line + "\n" for line in lines([row for row in rows if row["process"] == process])))
    cuts = sorted(rng.random() for _ in range(rng.randint(1, 3)))
    for cut in [*cuts, 1.0]:
        for number, text in enumerate(texts):
            end = text.rfind("\n", 0, round(len(text) * cut * rng.choice((1, 1, 0.5)))) + 1 if cut < 1 else len(text)
            path = trace / f"{number}.jsonl"
            if path.exists() and len(path.read_text()) > end:
                continue
            if end:
                path.write_text(text[:end])
        if any(path.stat().st_size for path in trace.iterdir()):
            yield


def test_a_later_run_says_what_a_run_from_the_start_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in range(examples(gate=4, full=20)):
        rng, rows, crashed = random_trace(seed)
        trace, out = tmp_path / f"{seed}", tmp_path / f"{seed}.out"
        trace.mkdir()
        for _ in growing(rng, rows, trace):
            found = audited(trace, out, crashed=crashed)
            assert found == audited(trace, crashed=crashed), seed
        assert audited(trace, out, crashed=crashed) == found, seed


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", [steady.Steady, steady.Turning, steady.Subscribing, steady.Returning, steady.Coming])
def test_it_does_on_long_runs_with_churn_traffic_faults_and_bad_lines(tmp_path: Path, kind: Any) -> None:
    rng = random.Random(kind.__name__)
    rows, crashed = steady.steady_trace(rng, kind, traffic=rng, faults=rng)

    def append(path: Path, row: Row) -> None:
        with path.open("a") as file:
            file.write(json.dumps(row) + ("\nnonsense\n" if rng.random() < 0.002 else "\n"))

    trace = tmp_path / "trace"
    trace.mkdir()
    for _ in steady.grown(rng, rows, trace, append):
        assert audited(trace, tmp_path / "out", crashed=crashed) == audited(trace, crashed=crashed)
    assert {path.suffix for path in (tmp_path / "out" / ".state").iterdir()} == {".arrow", ".json", ""}


def test_a_file_that_grew_is_read_from_where_it_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trace, out = tmp_path / "trace", tmp_path / "out"
    trace.mkdir()
    rows = [{"process": "a", "seq": i, "event": "broadcast", "origin": "a", "counter": i} for i in range(1, 1001)]
    (trace / "a.jsonl").write_text("\n".join(lines(rows[:990])) + "\n")
    (trace / "b.jsonl").write_text(lines(log("b", "deliver a:1"))[0] + "\n")
    audited(trace, out)
    parsed: list[int] = []
    bundle = intake.bundle
    monkeypatch.setattr(intake, "bundle", lambda table, piece: parsed.append(len(table)) or bundle(table, piece))

    with (trace / "a.jsonl").open("a") as file:
        file.write("\n".join(lines(rows[990:])) + "\n")
    assert audited(trace, out).events == 1001
    assert parsed == [10]

    audited(trace, out)
    assert parsed == [10]


def test_what_changed_in_a_file_is_read_again_however_it_looks(tmp_path: Path) -> None:
    trace, out = tmp_path / "trace", tmp_path / "out"
    trace.mkdir()
    (trace / "t.jsonl").write_text("\n".join(lines([*PAIR, *THIRD])) + "\n")
    pq.write_table(pa.Table.from_pylist(log("d", "leave")), trace / "d.parquet")
    assert audited(trace, out).counts == {"causal-order": 1}

    times = (trace / "t.jsonl").stat()
    right = log("c", "deliver a:1", "deliver b:1", "deliver a:2")
    (trace / "t.jsonl").write_text("\n".join(lines([*PAIR, *right])) + "\n")
    os.utime(trace / "t.jsonl", ns=(times.st_atime_ns, times.st_mtime_ns))
    assert (trace / "t.jsonl").stat().st_size == times.st_size
    assert audited(trace, out).counts == {}

    (trace / "t.jsonl").write_text("\n".join(lines(PAIR)) + "\n")
    pq.write_table(pa.Table.from_pylist(THIRD), trace / "d.parquet")
    assert audited(trace, out).counts == {"causal-order": 1}

    (trace / "d.parquet").unlink()
    assert audited(trace, out) == audited(trace)


def test_a_line_that_was_not_whole_is_read_again(tmp_path: Path) -> None:
    trace, out = tmp_path / "t.jsonl", tmp_path / "out"
    first, second = lines(log("a", "deliver b:1", "leave"))
    trace.write_text(first)
    assert audited(trace, out).events == 1

    trace.write_text(f"{first}\n{second}")

    assert audited(trace, out).events == 2


def test_who_is_named_as_crashed_is_asked_each_time(tmp_path: Path) -> None:
    trace, out = tmp_path / "t.jsonl", tmp_path / "out"
    trace.write_text("\n".join(lines([*PAIR, *log("c", "deliver a:1")])) + "\n")

    assert audited(trace, out).counts == {"undelivered": 2}
    assert audited(trace, out, crashed=["c"]).verdict == "pass"
    assert audited(trace, out).counts == {"undelivered": 2}


def test_another_version_of_the_code_begins_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trace, out = tmp_path / "t.jsonl", tmp_path / "out"
    trace.write_text("\n".join(lines([*PAIR, *THIRD])) + "\n")
    audited(trace, out)
    bundles = set((out / ".state").glob("*.arrow"))

    monkeypatch.setattr(state, "version", lambda: "another")

    assert audited(trace, out).counts == {"causal-order": 1}
    assert not bundles & set((out / ".state").glob("*.arrow"))


def test_the_state_stays_as_large_as_the_trace(tmp_path: Path) -> None:
    trace, out = tmp_path / "t.jsonl", tmp_path / "out"
    rows = [{"process": "a", "seq": i, "event": "deliver", "origin": "b", "counter": i} for i in range(1, 801)]
    sizes = []
    for step in range(40):
        with trace.open("a") as file:
            file.write("\n".join(lines(rows[step * 20 : (step + 1) * 20])) + "\n")
        assert audited(trace, out).events == (step + 1) * 20
        sizes.append(sum(path.stat().st_size for path in (out / ".state").iterdir()))
    manifest = json.loads((out / ".state" / state.MANIFEST).read_text())
    audited(trace, tmp_path / "fresh")
    fresh = sum(path.stat().st_size for path in (tmp_path / "fresh" / ".state").iterdir())

    assert len(manifest["sources"][0]["pieces"]) <= 7
    assert max(sizes) < 4 * fresh


@pytest.mark.parametrize("left", ["nothing", "half", "zeros"])
def test_a_state_that_was_damaged_is_made_anew(tmp_path: Path, left: str) -> None:
    trace, out = tmp_path / "t.jsonl", tmp_path / "out"
    trace.write_text("\n".join(lines(PAIR)) + "\n")
    expected = audited(trace, out)
    for box in (out / ".state").glob("*.arrow"):
        data = box.read_bytes()
        box.write_bytes({"nothing": b"", "half": data[: len(data) // 2], "zeros": bytes(len(data))}[left])

    assert audited(trace, out) == expected


def test_two_audits_do_not_share_a_folder(tmp_path: Path) -> None:
    trace = tmp_path / "t.jsonl"
    trace.write_text("\n".join(lines(PAIR)) + "\n")

    with state.locked(tmp_path / "out" / ".state", ""), pytest.raises(InputUnusable, match="another audit"):
        audited(trace, tmp_path / "out")


def test_an_output_folder_among_the_traces_is_no_trace(tmp_path: Path) -> None:
    (tmp_path / "t.jsonl").write_text("\n".join(lines(PAIR)) + "\n")

    for _ in range(2):
        assert audited(tmp_path, tmp_path / "out").events == 6


# ------------------------------------------------------------------------------------- killed


def audit_until(trace: Path, out: Path, step: int) -> None:
    """Run an audit and end this process as `kill -9` does at a step: a stage, a value written, a file renamed."""
    passed = 0

    def maybe_die(*_: object) -> None:
        nonlocal passed
        passed += 1
        if passed == step:
            os.kill(os.getpid(), signal.SIGKILL)

    put, rename = bundle_file.save, type(trace).replace

    def dying_put(*arguments: Any) -> Path:
        token = put(*arguments)
        maybe_die()
        return token

    def dying_rename(path: Path, target: Path) -> Path:
        maybe_die()
        return rename(path, target)

    bundle_file.save = dying_put  # type: ignore[method-assign]
    type(trace).replace = dying_rename  # type: ignore[method-assign,assignment]
    run_audit([trace], out=out, progress=maybe_die)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("later", [False, True])
def test_a_run_that_is_killed_anywhere_is_repeated_as_if_it_had_not_been(tmp_path: Path, later: bool) -> None:
    trace, whole, base = tmp_path / "trace", tmp_path / "whole", tmp_path / "base"
    trace.mkdir()
    (trace / "ab.jsonl").write_text("\n".join(lines(PAIR)) + "\n")
    (trace / "c.jsonl").write_text("\n".join(lines(THIRD[:2])) + "\n")
    (trace / "d.jsonl").write_text("\n".join(lines([row | {"seq": 5} for row in log("d", "deliver a:1")])) + "\n")
    base.mkdir()
    if later:
        audited(trace, base)
        (trace / "c.jsonl").write_text("\n".join(lines(THIRD)) + "\n")
    expected = audited(trace, whole)
    step, finished = 0, False
    while not finished:
        step += 1
        out = tmp_path / f"out{step}"
        shutil.copytree(base, out)
        child = multiprocessing.get_context("fork").Process(target=audit_until, args=(trace, out, step))
        child.start()
        child.join(60)
        finished = child.exitcode == 0
        assert finished or child.exitcode == -signal.SIGKILL
        assert audited(trace, out) == expected
        for name in ("findings", "processes", "quarantine", "metrics"):
            assert pq.read_table(out / f"{name}.parquet") == pq.read_table(whole / f"{name}.parquet")
        assert (out / "audit.json").read_bytes() == (whole / "audit.json").read_bytes()
        assert {path.name for path in out.iterdir()} == {path.name for path in whole.iterdir()}
    assert step > 10
