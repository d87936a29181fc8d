"""Under each worker's preset: a worker that hangs, ids of any form, and ids that are used again."""

import uuid
from datetime import datetime, timedelta

import pytest

from benchmarks.log_envelopes import write_files
from causalcast.audit.report.queue import headlines, sentence
from tests.audit.local import run_audit
from tests.audit.queues.monitors import Monitor

LINES = {
    "celery": (
        "[{time}: INFO/MainProcess] ",
        {"start": "Task {name}[{id}] received", "end": "Task {name}[{id}] succeeded in 1.0s: None", "idle": "ping"},
    ),
    "rq": (
        "{time} ",
        {"start": "default: {name}(7) ({id})", "end": "default: Job OK ({id})", "idle": "Cleaning registries"},
    ),
    "sidekiq": (
        "{time} pid=1 tid=a ",
        {
            "start": "class={name} jid={id} INFO: start",
            "end": "class={name} jid={id} elapsed=1.0 INFO: done",
            "idle": "INFO: ping",
        },
    ),
    "dramatiq": (
        "[{time}] [PID 1] [Thread-4] [dramatiq.worker.WorkerThread] [DEBUG] ",
        {"start": "Received message {name}() with id {id!r}.", "end": "Acknowledging message {id!r}.", "idle": "ping"},
    ),
}
PRESETS = pytest.mark.parametrize("preset", LINES)


def generated(number):
    return str(uuid.UUID(int=number + 10**6))


def at(second):
    return f"{datetime(2026, 3, 2, 9) + timedelta(seconds=second):%Y-%m-%d %H:%M:%S,%f}"[:-3]


def job(second, id_, seconds=1, name="send"):
    """Return the steps of a job. With `None` for its seconds, it never ends."""
    return [(second, "start", id_, name), *([] if seconds is None else [(second + seconds, "end", id_, name)])]


def jobs(numbers, seconds=1, name="send", every=10):
    return [step for n in numbers for step in job(every * n, generated(n), seconds, name)]


def lines_of(preset, steps):
    prefix, texts = LINES[preset]
    return [
        (prefix + texts.get(step, step)).format(time=at(second), id=id_, name=name)
        for second, step, id_, name in sorted(steps, key=lambda each: each[0])
    ]


def audit(folder, preset, steps, published=(), **options):
    logs = {"worker.log": "\n".join(lines_of(preset, steps)) + "\n"}
    mapping = {"preset": preset}
    if published:
        logs["web.log"] = "".join(f"{at(second)} Queued {id_}\n" for second, id_ in published)
        mapping["patterns"] = {"published": "Queued {id}"}
    return run_audit(write_files(folder, logs), mapping=mapping, **options)


HEALTHY = jobs(range(60))
LAST_MOMENT = [step for n in range(60, 100) for step in job(600 + n / 100, generated(n), None)]
MUCH_LATER = [(1000, "idle", "", "")]


@pytest.mark.sampled(3)
@PRESETS
@pytest.mark.parametrize(
    ("steps", "grace"),
    [
        pytest.param(HEALTHY + jobs(range(60, 100), None), None, id="it goes on receiving"),
        pytest.param(HEALTHY + LAST_MOMENT + MUCH_LATER, None, id="only its log goes on"),
        pytest.param(HEALTHY + LAST_MOMENT + MUCH_LATER, 60, id="beyond the grace"),
        pytest.param(jobs(range(60), every=1000) + jobs(range(5901, 5941), None), None, id="after a long day"),
    ],
)
def test_a_worker_that_has_stopped_finishing_does_not_pass(tmp_path, preset, steps, grace):
    result = audit(tmp_path, preset, steps, grace=grace)

    assert result.verdict == "inconclusive"
    assert result.doubts[0].startswith("40 messages of consumers are begun and unfinished")
    assert "worker.log goes on" in result.doubts[0]


@pytest.mark.sampled(2)
@PRESETS
def test_the_end_is_that_of_all_logs_and_a_pass_says_how_many_tasks_were_open(tmp_path, preset):
    def audit_beside(name, steps):
        logs = {"worker.log": HEALTHY + LAST_MOMENT, "beat.log": steps}
        texts = {file: "\n".join([*lines_of(preset, each), ""]) for file, each in logs.items()}
        return run_audit(write_files(tmp_path / name, texts), mapping=preset)

    ends_too = audit_beside("short", [(600, "idle", "", "")])
    goes_on = audit_beside("long", MUCH_LATER)

    assert (ends_too.verdict, goes_on.verdict) == ("pass", "inconclusive")
    assert "beat.log goes on: it seems to hang, or the clock or time zone of that log differs" in goes_on.doubts[0]
    assert "40 tasks were still open at the end of the logs." in headlines(ends_too, ends_too.queue)[0]


def test_a_log_with_dates_sets_no_end_for_one_without(tmp_path):
    worker = [line[len("2026-03-02 ") :] for line in lines_of("rq", HEALTHY + LAST_MOMENT)]
    texts = {"worker.log": "\n".join([*worker, ""]), "scheduler.log": f"{at(600)} Checking for scheduled jobs\n"}

    assert run_audit(write_files(tmp_path, texts), mapping="rq").verdict == "pass"


@pytest.mark.sampled(1)
@PRESETS
def test_nor_does_it_pass_with_a_publisher(tmp_path, preset):
    steps = HEALTHY + LAST_MOMENT + MUCH_LATER
    published = [(second - 0.1, id_) for second, step, id_, _ in steps if step == "start"]

    assert audit(tmp_path, preset, steps, published).verdict == "inconclusive"


@pytest.mark.sampled(2)
@PRESETS
@pytest.mark.parametrize(
    ("steps", "grace"),
    [
        pytest.param(HEALTHY + LAST_MOMENT, None, id="it has just received many"),
        pytest.param(HEALTHY + MUCH_LATER, None, id="it is idle"),
        pytest.param(HEALTHY + jobs([60], None) + MUCH_LATER, None, id="one job is long"),
        pytest.param(jobs(range(180), 200) + jobs(range(180, 200), None), None, id="all jobs are long"),
        pytest.param(HEALTHY + jobs(range(60, 100), None), 450, id="within the grace"),
    ],
)
def test_a_log_that_simply_ends_passes(tmp_path, preset, steps, grace):
    steps = jobs(range(-200, 0)) + steps

    assert audit(tmp_path, preset, steps, grace=grace).verdict == "pass"


@pytest.mark.parametrize(
    ("start", "name"), [("start", "remind"), ("Received task: {name}[{id}]  ETA:[2026-03-03 09:00:00+00:00]", "send")]
)
def test_tasks_that_wait_for_their_eta_at_the_end_pass(tmp_path, start, name):
    waiting = [(10 * n, start, generated(n), name) for n in range(60, 100)]

    assert audit(tmp_path, "celery", HEALTHY + waiting).verdict == "pass"


@pytest.mark.sampled(3)
@PRESETS
@pytest.mark.parametrize("form", ["shop::bill-{}", "shop.org||{}", "Sales Invoice (é) [{}]", "it's/{}@a"])
def test_a_lost_job_shows_whatever_its_id(tmp_path, preset, form):
    named = [step for n in range(10) for step in job(40 * n + 5, form.format(n), None if n == 5 else 1)]

    result = audit(tmp_path, preset, HEALTHY + named)

    assert ([each.message for each in result.lost], result.deliveries) == ([form.format(5)], 69)


def test_a_task_of_celery_may_have_spaces_in_its_name(tmp_path):
    result = audit(tmp_path, "celery", jobs(range(60), name="send mail") + job(305, "x", None, "send mail"))

    assert [(each.topic, each.message) for each in result.lost] == [("send mail", "x")]


@pytest.mark.parametrize("start", ["default: {id}", "default: The nightly bills ({id})"])
def test_rq_needs_no_call_in_the_start_of_a_job_and_other_lines_are_no_starts(tmp_path, start):
    steps = HEALTHY + job(305, "shop::bill", None)
    steps = [(second, start if step == "start" else step, *rest) for second, step, *rest in steps]
    others = [(200, text, "", "") for text in ("mail: sent a file (1.5 MB)", "INFO: done.")]

    assert [each.message for each in audit(tmp_path, "rq", steps + others).lost] == ["shop::bill"]


def nightly(id_, lost=None):
    return [step for n in range(4) for step in job(100 * n + 5, id_, None if n == lost else 1)]


@pytest.mark.sampled(2)
@PRESETS
def test_an_id_that_starts_again_after_its_end_is_a_new_run(tmp_path, preset):
    whole = audit(tmp_path, preset, HEALTHY + nightly("shop::nightly"))
    last_lost = audit(tmp_path, preset, HEALTHY + nightly("shop::nightly", lost=3))

    assert (whole.verdict, whole.deliveries, whole.queue.groups[0].redelivered) == ("pass", 64, 0)
    assert [each.message for each in last_lost.lost] == ["shop::nightly (run 4)"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("preset", "counts"), [("celery", {"duplicate": 1}), ("sidekiq", {"duplicate": 1}), ("rq", {})]
)
def test_a_generated_id_that_runs_again_is_a_duplicate_where_brokers_deliver_again(tmp_path, preset, counts):
    assert audit(tmp_path, preset, HEALTHY + nightly(generated(1000))).counts == counts


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("starts", "counts"),
    [
        pytest.param([305, 308], {"duplicate": 1}, id="twice in a row"),
        pytest.param([305, 345], {"duplicate": 1}, id="with other jobs between"),
        pytest.param([305, 365], {}, id="every minute"),
        pytest.param(range(5, 500, 10), {}, id="every ten seconds"),
        pytest.param([5, 105, 302, 305, 405], {}, id="a schedule that catches up"),
    ],
)
def test_a_generated_id_of_rq_is_a_duplicate_unless_it_recurs_like_a_schedule(tmp_path, starts, counts):
    steps = [step for second in starts for step in job(second, generated(1000))]

    assert audit(tmp_path, "rq", HEALTHY + steps).counts == counts


@pytest.mark.sampled(2)
@PRESETS
def test_every_verdict_counts_the_ids_that_ran_again(tmp_path, preset):
    unfinished_again = job(305, generated(1001)) + job(325, generated(1001), None)
    result = audit(tmp_path, preset, HEALTHY + nightly("bill") + nightly(generated(1000)) + unfinished_again)
    scheduled = audit(tmp_path, preset, HEALTHY + nightly("bill"))

    assert "3 ids ran more than once, such as 00000000-" in sentence(result, result.queue)
    assert headlines(scheduled, scheduled.queue)[0].endswith("for loss. 1 id ran more than once, namely bill.")
    assert audit(tmp_path, preset, HEALTHY).queue.ran_again == 0


@pytest.mark.sampled(1)
@pytest.mark.parametrize("preset", ["celery", "rq", "sidekiq"])
def test_a_named_job_that_is_begun_twice_before_its_end_is_a_duplicate(tmp_path, preset):
    assert "duplicate" in audit(tmp_path, preset, HEALTHY + job(303, "bill", 3) + job(304, "bill", 3)).counts


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("seconds", "counts"),
    [
        ([4, 104, 204, 304], {}),
        ([6.5, 106.5, 206.5, 306.5], {}),
        ([204, 304], {}),
        ([4], {"duplicate": 1}),
        ([4, 104, 204, 304, 404], {"lost": 1}),
    ],
)
def test_the_publishings_of_an_id_go_with_its_runs(tmp_path, seconds, counts):
    published = sorted([(10 * n - 1, generated(n)) for n in range(60)] + [(second, "nightly") for second in seconds])

    assert audit(tmp_path, "rq", HEALTHY + nightly("nightly"), published).counts == counts


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("steps", "verdict"),
    [
        pytest.param(job(305, "bill", -3), "pass", id="a clock steps back"),
        pytest.param(job(205, "bill") + job(305, "bill", -3) + job(405, "bill"), "pass", id="and the id is reused"),
        pytest.param(job(305, "bill") * 2, "inconclusive", id="lines are shipped twice"),
        pytest.param(job(305, "bill", 0) * 2, "inconclusive", id="and have one time"),
    ],
)
def test_a_flaw_of_the_log_begins_no_run(tmp_path, steps, verdict):
    lines = lines_of("rq", HEALTHY)
    lines[60:60] = [line for step in steps for line in lines_of("rq", [step])]

    assert run_audit(write_files(tmp_path, {"w.log": "\n".join([*lines, ""])}), mapping="rq").verdict == verdict


@pytest.mark.sampled(2)
@pytest.mark.parametrize("lines_in_a_step", [9, 1000])
@pytest.mark.parametrize("lost", [None, 3])
def test_the_monitor_tells_runs_apart_too(lines_in_a_step, lost):
    monitor = Monitor({"preset": "rq", "options": {"grace": 20}}, by_lines=True, now=2 * 10**15)
    runs = [step for n in range(4) for step in job(105 + 12 * n, "shop::often", None if n == lost else 7)]
    records = [{"message": text, "line": n} for n, text in enumerate(lines_of("rq", jobs(range(30)) + runs), 1)]

    for first in range(0, len(records), lines_in_a_step):
        monitor.step(records[first : first + lines_in_a_step])

    assert [(case["kind"], case["message"][:11]) for case in monitor.cases] == [("lost", "shop::often")] * bool(lost)
