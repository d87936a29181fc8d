"""An incident says what its findings share and what happened then, and no more than the logs show."""

import json
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from causalcast.audit.reading import reader
from tests.audit.local import run_audit
from tests.audit.mapping.logs import write
from tests.audit.queues.runs import mapping, story

EXAMPLE = Path(__file__).parents[3] / "examples" / "audit" / "incident"
MAPPING = mapping({"partition": "partition", "key": None}, grace=5)


def orders(pod_of, *, publisher: bool = True) -> list[dict]:
    """Return an order a second on four partitions. `pod_of(second, partition)` handles it, unless that is `None`."""
    lines = []
    for n in range(400):
        position = f"partition={n % 4} offset={n // 4}"
        lines += [f"{n} api published m{n} {position}"] * publisher
        if (pod := pod_of(n, n % 4)) is not None:
            lines.append(f"{n + 0.1} billing-{pod} acknowledged m{n} {position}")
    return story(*lines)


def test_the_example_is_told_with_the_last_words_of_its_pod(tmp_path: Path) -> None:
    queue = run_audit(EXAMPLE / "logs", mapping=EXAMPLE / "mapping.toml", out=tmp_path, report=True).queue

    assert queue.incidents == (
        "24 messages lost in billing on orders, all on partition 2, from 2026-03-02 09:09:32 to 09:10:41. "
        "The last event of billing-2 is at 09:09:29. That partition moved from billing-2 to billing-0 at 09:10:44. "
        "The group's offsets jump from 49 to 74. "
        'A rare line near it is billing-2.log:52: "ERROR Uncaught exception in the consumer\'s thread".',
    )
    assert [(line.line, line.is_later) for line in queue.scenes[0].lines] == [(n, n > 51) for n in range(46, 56)]
    assert {name: sum(values) for name, values in queue.flows[0].messages.columns.items()} == {
        "published": 360,
        "handled": 336,
    }


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("pod_of", "told", "pod"),
    [
        (
            lambda n, p: None if n > 200 and p == 2 else p % 2,
            ["all on partition 2, since 2023-11-14 22:16:42. billing-0 served that partition last."],
            "billing-0",
        ),
        (
            lambda n, p: None if n > 200 and p % 2 else p % 2,
            [
                "all on partitions 1 and 3, since 2023-11-14 22:16:41. The last event of billing-1 is at 22:16:39. "
                "billing-1 served these partitions last."
            ],
            "billing-1",
        ),
        (  # one stray loss does not hide what the others share
            lambda n, p: None if (100 < n < 160 and p == 1) or n == 130 else 0,
            [
                "all on partition 1, from 2023-11-14 22:15:01 to 22:15:57. "
                "billing-0 served that partition before and after.",
                "on partition 2, at 2023-11-14 22:15:30. billing-0 served that partition before and after.",
            ],
            "billing-0",
        ),
        (  # pods that share every partition: none has moved, and none is singled out
            lambda n, p: None if 100 < n < 160 and p == 1 else n % 3,
            ["all on partition 1, from 2023-11-14 22:15:01 to 22:15:57."],
            None,
        ),
        (  # a pod that ends at another time has no part in it
            lambda n, p: None if 100 < n < 110 else (p % 2 if n < 300 else 0),
            ["all on partitions 0, 1, 2 and 3, from 2023-11-14 22:15:01 to 22:15:09."],
            None,
        ),
    ],
)
def test_only_what_the_logs_show_is_said(pod_of, told: list[str], pod: str | None) -> None:
    queue = run_audit(orders(pod_of), mapping=MAPPING).queue

    assert [each.partition(", ")[2] for each in queue.incidents] == told
    assert queue.scenes[0].process == pod


def test_a_consumer_alone_shows_the_jump_of_its_offsets_and_a_stray_time_does_not_stretch_the_chart() -> None:
    logs = orders(lambda n, p: None if 100 < n < 160 and p == 1 else 0, publisher=False)
    stray = story("90000000 billing-0 acknowledged odd")

    queue = run_audit(logs + stray, mapping=mapping({"partition": "partition", "offset": "offset"})).queue

    assert queue.incidents[0].endswith("The group's offsets jump from 24 to 40.")
    assert [sum(values) for values in queue.flows[0].messages.columns.values()] == [400, 385]
    assert queue.flows[0].messages.width_ns < 7e9


@pytest.mark.sampled(1)
@pytest.mark.parametrize("grace", [5, None])
def test_in_a_shared_file_only_the_pods_own_lines_are_shown_also_for_a_doubt(tmp_path: Path, limits, grace) -> None:
    limits(reader, SPAN_BYTES=40_000)
    lines = [json.dumps(each) for each in orders(lambda n, p: None if n > 200 and p % 2 else p % 2)]
    others = ["billing-10 is fine", "  at Other.run", "billing-1 lost its database", "  at Pool.take"]
    write(tmp_path / "all.log", "\n".join([*lines[:404], *others, *lines[404:], ""]))
    mapped = mapping({"partition": "partition"}, grace=grace)

    result = run_audit(tmp_path / "all.log", mapping=mapped, out=tmp_path / "out", report=True)

    (scene,) = result.queue.scenes
    assert result.verdict == ("fail" if grace else "inconclusive")
    assert [line.text for line in scene.lines if line.is_later] == others[2:]
    assert [json.loads(line.text)["id"] for line in scene.lines[:6]] == [f"m{n}" for n in range(189, 200, 2)]


def test_the_lines_of_an_export_with_the_newest_first_are_shown_in_the_order_of_time(tmp_path: Path) -> None:
    write(tmp_path / "all.log", orders(lambda n, p: None if 200 < n < 220 else 0)[::-1])

    (scene,) = run_audit(tmp_path / "all.log", mapping=MAPPING, out=tmp_path / "out", report=True).queue.scenes

    shown = [(json.loads(line.text)["id"], line.is_later) for line in scene.lines]
    assert shown == [(f"m{n}", n > 200) for n in (*range(195, 201), *range(220, 230))]


SENTENCES = {"patterns": {"published": "Sent {id}", "received": "Began {id}", "acknowledged": "Billed {id}"}}


def told(folder: Path, lost=(), *more: tuple[int, str, str]):
    """Audit an order a second with a chatty consumer, and with some `more` lines, each a second, a log and a text."""
    lines = [(0, "billing", "Worker 1 starting"), *more]
    for n in range(600):
        lines += [(n, "api", f"Sent {n}"), (n, "billing", f"Began {n}"), (n, "billing", f"Rates took {n * 7 % 600} ms")]
        lines += [(n, "billing", f"Billed {n}")] * (n not in lost)
    for name in ("api", "billing"):
        own = sorted((each for each in lines if each[1] == name), key=lambda each: each[0])
        texts = (f"{datetime(2026, 3, 2, 9) + timedelta(seconds=n)} {text}\n" for n, _, text in own)
        write(folder / f"{name}.log", "".join(texts))
    return run_audit(folder, mapping=SENTENCES, out=folder / "out", report=True)


def test_scattered_losses_are_one_incident_with_the_line_that_has_their_ids(tmp_path: Path) -> None:
    lost = (50, 51, 200, 350, 500)

    result = told(tmp_path, lost, *((n, "billing", f"gateway refused {n} <b>") for n in lost))

    (sentence,) = result.queue.incidents
    assert sentence.endswith('5 of them are in lines like billing.log:152: "gateway refused 50 <b>".')
    assert "gateway refused 50 &lt;b&gt;" in (tmp_path / "out" / "report.html").read_text()
    assert json.loads((tmp_path / "out" / "audit.json").read_text())["clues"][0][0]["messages"] == 5


def test_only_rare_lines_near_an_incident_are_clues(tmp_path: Path) -> None:
    more = [(304, "billing", "Worker 2 starting"), (100, "billing", "ERROR cache is cold")]

    result = told(tmp_path, range(300, 304), *more)

    assert [clue.text[20:] for clue in result.queue.scenes[0].clues] == ["Worker 2 starting"]


@pytest.mark.parametrize("is_sent_again", [True, False])
def test_a_repetition_has_its_own_time_and_names_a_second_publishing(tmp_path: Path, is_sent_again: bool) -> None:
    steps = [("api", "Sent")] * is_sent_again + [("billing", "Began"), ("billing", "Billed")]

    result = told(tmp_path, (), *((86_400 + n, log, f"{verb} {n}") for n in range(20) for log, verb in steps))

    what = "published twice and repeated in consumers, all published again by api"
    assert result.queue.incidents[0].startswith(
        f"20 messages {what if is_sent_again else 'repeated in consumers, all last seen at billing'}, "
        "since 2026-03-03 09:00:00."
    )
    assert ("was published twice" in result.findings[0].detail) == is_sent_again
