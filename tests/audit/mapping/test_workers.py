"""The presets on the logs of real workers, which `conformance.test_audit_of_workers` has recorded, and on variants."""

import re
from datetime import datetime, timedelta

import pytest

from benchmarks.log_envelopes import write_files
from tests.audit.local import run_audit
from tests.audit.mapping.applications import RECORDED


def audit(folder, preset: str, change=str, **tables):
    logs = {f"{name}.log": change((RECORDED / f"{preset}-{name}.log").read_text()) for name in ("killed", "next")}
    return run_audit(write_files(folder, logs), mapping={"preset": preset, **tables})


@pytest.mark.sampled(3)
@pytest.mark.parametrize("preset", ["celery", "rq", "dramatiq", "sidekiq"])
@pytest.mark.parametrize("space", [" ", "\N{NO-BREAK SPACE}"])
def test_of_all_that_jobs_do_only_the_kill_is_a_finding(tmp_path, preset: str, space: str) -> None:
    result = audit(tmp_path, preset, lambda log: log.replace(" ", space))

    (group,) = result.queue.groups
    assert (result.counts, result.queue.doubts, group.handled) == ({"lost": 1}, (), 14)
    assert (group.dead_lettered, result.queue.edges) == ((3, {}) if preset == "rq" else (2, {"retry": 1}))
    assert "without a start" not in " ".join(result.notes)


def test_a_retry_that_is_long_overdue_is_lost(tmp_path) -> None:
    result = audit(tmp_path, "celery", lambda log: log.replace("Retry in 180s", "Retry in 0.5s"))

    assert (result.counts, result.queue.edges) == ({"lost": 2}, {})


READY = "w@shop ready."
CHILD_KILLED = "Task handler raised error: WorkerLostError('Worker exited prematurely: signal 9 (SIGKILL) Job: 7.')"


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("first", "name", "later", "grace", "verdict"),
    [
        (READY, "work", "", None, "inconclusive"),
        ("", "remind", "", None, "inconclusive"),
        ("", "work", "", None, "fail"),
        (READY, "remind", READY, None, "fail"),
        (READY, "remind", CHILD_KILLED, None, "fail"),
        (READY, "remind", "", 5, "fail"),
        (READY, "remind", "", 20, "pass"),
    ],
)
def test_a_task_may_wait_for_its_eta_while_its_worker_lasts(tmp_path, first, name, later, grace, verdict) -> None:
    lines = [(0, first), (45, f"Task {name}[x] received"), (50, later)]
    lines += [(n, f"Task work[{n}] {step}") for n in range(1, 60) for step in ("received", "succeeded in 0s: None")]
    log = "".join(f"[2026-03-02 09:00:{second:02d},000: INFO/MainProcess] {text}\n" for second, text in sorted(lines))

    result = run_audit(write_files(tmp_path, {"w.log": log}), mapping="celery", grace=grace)

    assert result.verdict == verdict
    assert ("wait for an ETA" in "".join(result.queue.doubts)) == (verdict == "inconclusive")


def test_jobs_with_an_end_and_no_start_are_reported_and_too_many_make_no_pass(tmp_path) -> None:
    one = audit(tmp_path, "celery", lambda log: log.replace("] received", "] came", 1))
    every = audit(tmp_path, "celery", lambda log: log.replace("] received", "] came"))

    assert re.search(r"Jobs that end without a start, .*: \w{8}-", " ".join(one.notes))
    assert every.verdict == "inconclusive"
    assert "14 of 14 jobs end without a start" in every.queue.doubts[0]
    mended = audit(
        tmp_path, "celery", lambda log: log.replace("] received", "] came"), patterns={"received": "{topic}[{id}] came"}
    )
    assert (mended.counts, mended.queue.doubts) == ({"lost": 1}, ())


def test_skipped_errors_are_listed_by_their_shape(tmp_path) -> None:
    errors = "".join(
        f"[2026-03-02 09:00:00,000: ERROR/MainProcess] Process 'w-{n}' pid:4{n} exited\n" for n in range(3)
    )

    result = audit(tmp_path, "celery", lambda log: log + errors)

    assert "Process '*' pid:* exited\" (6)" in " ".join(result.notes)


def test_a_format_of_the_users_own_and_further_patterns_are_read(tmp_path) -> None:
    first = (RECORDED / "celery-next.log").read_text()
    time = datetime.fromisoformat(re.search(r"\[(.{19}),", first)[1]) - timedelta(seconds=1)
    write_files(tmp_path, {"web.log": f"{time} Sent shop.work[never-received]\n"})

    result = audit(
        tmp_path,
        "celery",
        lambda log: re.sub(r"(?m)^\[(.{23}): (\w+)/\S+\]", r"\1 \2 celery.app:", log),
        patterns={"published": "Sent {topic}[{id}]"},
        options={"grace": 0},
    )

    assert "never-received" in [each.message for each in result.lost]
    assert result.queue.groups[0].handled == 14
