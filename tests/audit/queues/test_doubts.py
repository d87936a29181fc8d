"""No pass for what could not be judged, no single line that decides, and no blame for a damaged log."""

import json
import random
from pathlib import Path

import pytest

from benchmarks import queue_runs
from causalcast.audit import assert_causal
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.audit.mapping.logs import write
from tests.audit.queues.runs import mapping, story
from tests.effort import examples

OFFSETS = {"partition": "partition", "offset": "offset"}


def orders(number: int = 300, *, lost=(), slow: dict | None = None, clock: float = 0, more: str = "") -> list[dict]:
    """Return an order for each second, which two pods share. `slow` has the seconds that some of them take."""
    lines = [f"{n} api published m{n} key=k{n % 2} partition={n % 2}" for n in range(number)]
    times = {n: n + clock + (slow or {}).get(n, 0.1) for n in range(number) if n not in lost}
    lines += [f"{time} billing-{n % 2} acknowledged m{n} {more}" for n, time in times.items()]
    return sorted(story(*lines), key=lambda each: each["time"])


@pytest.mark.sampled(6)
@pytest.mark.parametrize(
    ("logs", "mapped", "cause"),
    [
        (orders(more="topic=orders-billing"), mapping(), r"make topic \(topic\) name the same"),
        (orders(more="id=other"), mapping(grace=None, delivery="at-least-once"), r"make id \(id\) name the same"),
        ([each for each in orders() if each["process"] != "api"], mapping(), "correct published in"),
        (orders(), mapping({"key": "customer"}, order="key"), r"only 0 of 300 .* correct key \(customer\)"),
        (orders(9, lost=range(1, 8)), mapping(grace=60), "7 of the 9 messages of billing are unfinished"),
        (
            story(*(f"{n / 100} billing-0 acknowledged m{n} partition=0 offset={n}" for n in (0, 1, 9))),
            {**mapping(OFFSETS, grace=None), "events": {"acknowledged": "acknowledged"}},
            "7 of the 10 messages of billing are unfinished",
        ),
        (
            orders(lost=range(200, 300)),
            mapping(grace=None),
            "100 messages of billing since 2023-11-14 22:16:40 are unfinished",
        ),
        (orders(lost=range(100, 150), clock=-7200), mapping(grace=5), r"the clock of the log of billing-0 .* is -2 h"),
        (orders(clock=7200), mapping(grace=5), r"is \+2 h"),
        (
            orders(lost=range(1, 99, 2)),
            mapping(grace=None),
            "until 2023-11-14 22:14:59, where .* the log of billing-1 .* begin",
        ),
        (
            orders(lost=range(201, 300, 2)),
            mapping(grace=None),
            "since 2023-11-14 22:16:39, where .* the log of billing-1 .* end",
        ),
        (orders()[:120] + orders()[100:], mapping(), "lines are repeated with their times, as at rows:122"),
        (orders(), mapping({"key": "id"}, order="key"), r"no two handled messages share their key: correct key \(id\)"),
        (orders(1), mapping(order="topic"), "no two handled messages share their topic"),
        (
            orders(lost=[20], slow={30: 200}),
            mapping(grace=None),
            "1 message stayed unfinished for far longer than most, though the slowest of all took 200 s",
        ),
        (orders(9, lost=[4]), mapping(grace=60), "nothing was judged for loss in billing"),
        (
            story(*(f"{n} billing-a acknowledged m{n}" for n in range(9))),
            mapping() | {"events": {"acknowledged": "acknowledged"}},
            "nothing was judged for loss on the way to a consumer",
        ),
    ],
)
def test_what_cannot_be_judged_is_inconclusive_with_its_cause(logs: list, mapped: dict, cause: str) -> None:
    with pytest.raises(AssertionError, match=f"the audit is inconclusive: .*{cause}"):
        assert_causal(logs, mapping=mapped)


def test_a_pass_begins_with_what_it_covers_and_inconclusive_has_its_own_status(tmp_path: Path, capsys) -> None:
    fields = "\n".join(f'{name} = "{name}"' for name in ("process", "event", "id", "group", "time"))
    toml = write(tmp_path / "m.toml", f'[fields]\n{fields}\n[events]\npublished="published"\nacknowledged="ack*"')
    command = ["--mapping", str(toml), "--engine", "local", "--out", str(tmp_path / "out")]

    assert run_command(["audit", str(write(tmp_path / "a.log", orders(lost=[299]))), *command]) == 0
    assert capsys.readouterr().out.startswith("Pass: 299 of 300 deliveries were judged for loss.\n")
    assert run_command(["audit", str(write(tmp_path / "b.log", orders(lost=range(200, 300)))), *command]) == 4
    assert capsys.readouterr().out.startswith("Inconclusive: 100 messages of billing since")
    assert 'class="verdict undecided"' in (tmp_path / "out" / "report.html").read_text()
    answer = json.loads((tmp_path / "out" / "audit.json").read_text())
    assert [(each["process"], each["last_ns"] - each["first_ns"]) for each in answer["logs"]][1] == ("billing-0", 198e9)


def test_one_slow_message_hides_no_loss_and_the_incident_names_what_the_losses_share() -> None:
    logs = orders(1000, lost=range(101, 140, 2), slow={500: 100})

    result = run_audit(logs, mapping=mapping({"partition": "partition", "key": None}, grace=None))

    assert result.queue.incidents == (
        "20 messages lost in billing on orders, all on partition 1, from 2023-11-14 22:15:01 to 22:15:39. "
        "billing-1 served that partition before and after.",
    )


def test_one_slow_message_does_not_blind_healthy_logs() -> None:
    result = run_audit(orders(lost=[299], slow={30: 200}), mapping=mapping(grace=None))

    assert (result.verdict, result.loss_undecided, result.queue.compared["loss"]) == ("pass", False, 299)


def test_logs_that_cannot_show_a_loss_pass_if_none_is_ruled_out() -> None:
    logs = story(*(f"{n} billing-a acknowledged m{n}" for n in range(9)))
    mapped = mapping(delivery="at-most-once") | {"events": {"acknowledged": "acknowledged"}}

    assert run_audit(logs, mapping=mapped).verdict == "pass"


SENTENCES = {"patterns": {"published": "Sent {id}", "received": "Began {id}", "acknowledged": "Billed {id}"}}


def stamp(second: float) -> str:
    return f"2026-03-02T09:{int(second) // 60:02d}:{second % 60:06.3f}Z"


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "notice",
    [
        "Suppressed 50 messages from billing.service",
        "Suppressed 50 messages from /system.slice/billing.service",
        "imjournal: 50 messages lost due to rate-limiting",
    ],
)
@pytest.mark.parametrize("lost", examples(gate=[20], full=[None, 20, 250]))
def test_no_loss_is_proved_while_a_collector_drops_lines(tmp_path: Path, notice: str, lost: int | None) -> None:
    lines = [(n, "api", f"Sent m{n}") for n in range(300)] + [(150, "systemd-journald", notice)]
    lines += [(n + 0.1, "billing", f"Billed m{n}") for n in range(300) if not 100 <= n < 150 and n != lost]
    entries = [
        {
            "__REALTIME_TIMESTAMP": str(round((1_772_442_000 + at) * 1e6)),
            "_SYSTEMD_UNIT": f"{unit}.service",
            "MESSAGE": text,
        }
        for at, unit, text in sorted(lines)
    ]

    result = run_audit(write(tmp_path / "journal.json", entries), mapping=SENTENCES)

    is_outside = lost == 250 or (lost == 20 and "Suppressed" in notice)  # rsyslog does not say whose lines they were
    assert (result.verdict, result.counts) == (("fail", {"lost": 1}) if is_outside else ("inconclusive", {}))
    assert "the collector has dropped lines (" in result.doubts[0]


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("form", "verdict"),
    [
        ("{pod} app {time} {text}", "inconclusive"),
        ('{{"message": "{time} {text}", "podName": "{pod}"}}', "inconclusive"),
        ("{time} host billing[{pid}]: {text}", "inconclusive"),
        ("{time} {text}, attempt {pid}", "pass"),
    ],
)
def test_pods_that_share_a_name_get_no_pass_and_a_restarted_one_does(tmp_path: Path, form: str, verdict: str) -> None:
    steps = [
        (n + at, 1, f"{verb} m{n}") for n in range(30) for at, verb in ((0, "Sent"), (0.1, "Began"), (5, "Billed"))
    ]
    lines = [
        form.format(time=stamp(second), pod=f"billing-{pod}", pid=pod, text=text)
        for second, pod, text in sorted([*steps, (12, 2, "Began m10")])
    ]

    result = run_audit(write(tmp_path / "all.log", "\n".join(lines)), mapping=SENTENCES)

    assert result.verdict == verdict
    assert verdict == "pass" or "begins m10 again during its own attempt" in result.doubts[0]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("process", ["$file", "$folder", "$parent"])
def test_pods_in_one_file_get_no_pass_whichever_part_of_its_path_names_them(tmp_path: Path, process: str) -> None:
    steps = [
        (n + at, 1, f"{verb} m{n}") for n in range(30) for at, verb in ((0, "Sent"), (0.1, "Began"), (5, "Billed"))
    ]
    lines = [
        f"billing-{pod} app {stamp(second)} {text}" for second, pod, text in sorted([*steps, (12, 2, "Began m10")])
    ]
    log = write(tmp_path / "billing" / "logs" / "all.log", "\n".join(lines))

    result = run_audit(log, mapping=SENTENCES | {"fields": {"process": process}})

    assert "begins m10 again during its own attempt" in result.doubts[0]


def test_a_log_that_ends_well_before_the_losses_begin_is_not_blamed_for_them() -> None:
    logs = orders(600, lost=range(151, 600, 4))
    for each in logs[:160]:
        each["process"] = each["process"].replace("billing-0", "billing-old")

    result = run_audit(logs, mapping=mapping(grace=None))

    assert (result.verdict, result.queue.undecided_counts) == ("fail", {})


def test_a_message_that_is_handled_or_still_retried_after_the_grace_is_overdue() -> None:
    retries = story(*(f"{n} billing-0 retried m20" for n in range(21, 300, 3)))
    logs = sorted(orders(lost=[20], slow={10: 50, 30: 5}) + retries, key=lambda each: each["time"])

    result = run_audit(logs, mapping=mapping(grace=5))

    assert [(each.kind, each.message) for each in result.findings] == [("overdue", "m10"), ("overdue", "m20")]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("grace", [None, 0, 5])
@pytest.mark.parametrize("unrelated", ["150 api published x topic=mail", "9000 api published x"])
def test_an_unrelated_line_removes_no_finding(grace: float | None, unrelated: str) -> None:
    offsets = [*range(100), *range(150, 200), 201, 200, *range(202, 300)]
    steps = ((n, offset, "received" if offset == 250 else "acknowledged") for n, offset in enumerate(offsets))
    logs = story(*(f"{n} billing-a {event} m{offset} partition=0 offset={offset}" for n, offset, event in steps))
    mapped = mapping(OFFSETS, grace=grace, order="partition")

    assert run_audit(logs, mapping=mapped).counts == {"lost": 51, "out-of-order": 1}
    assert run_audit(logs + story(unrelated), mapping=mapped).counts in (
        {"lost": 51, "out-of-order": 1},
        {"lost": 52, "out-of-order": 1},  # the new message itself
    )


def unrelated_rows(run: queue_runs.PlantedRun, chance: random.Random) -> list[dict]:
    """Return lines of other topics and groups: within the run, long before it, and in bulk for weeks after it."""
    first, last = (run.logs["time"][at].as_py() for at in (0, -1))
    times = [chance.randrange(first, last), first - 10**11, *(last + n * 10**7 for n in range(chance.choice([1, 300])))]
    rows = [{"process": "shop", "event": "published", "topic": "unread", "id": "x", "time": times[0]}]
    for number, time in enumerate(times):
        message = {"topic": "reports", "id": f"r{number}"}
        rows.append(message | {"process": "cron", "event": "published", "time": time})
        rows.append(message | {"process": "pdf", "group": "pdf", "event": "acknowledged", "time": time + 60_000})
    return [*rows, {"process": "billing-0", "event": "heartbeat", "time": last + 10**9}]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("repetition", range(examples(gate=1, full=20)))
@pytest.mark.parametrize("fault", [None, *queue_runs.FAULTS])
def test_a_simulated_run_passes_only_if_healthy_and_neither_its_files_nor_unrelated_lines_change_that(
    tmp_path: Path, repetition: int, fault: str | None
) -> None:
    chance = random.Random(f"{repetition} {fault}")
    run = queue_runs.simulate(chance.randrange(10**6), fault, groups=chance.randint(1, 2))
    is_shared = chance.random() < 0.3
    files = {}
    for row in run.logs.to_pylist():
        parts = files.setdefault("all" if is_shared else row["process"], [[]])
        parts[-1].append(row)
        if chance.random() < 0.003:
            parts.append([])
    for process, parts in files.items():
        for number, rows in enumerate(filter(None, parts)):
            write(tmp_path / f"{process}-{number}.log", rows)

    whole = run_audit(run.logs.to_pylist(), mapping=queue_runs.MAPPING)
    split = run_audit(tmp_path, mapping=queue_runs.MAPPING)
    more = run_audit(run.logs.to_pylist() + unrelated_rows(run, chance), mapping=queue_runs.MAPPING)

    assert (whole.verdict == "pass") == (fault is None)
    assert split.queue.flows == whole.queue.flows
    for with_clue, without in zip(split.queue.incidents, whole.queue.incidents, strict=True):
        assert with_clue.startswith(without)
    for other in (split, more):
        assert (other.verdict, other.counts) == (whole.verdict, whole.counts)
        assert [each.message for each in other.lost] == [each.message for each in whole.lost]
    assert more.queue.doubts == whole.queue.doubts
