"""Each rule of a queue on the smallest logs that show it, and what a user then reads."""

import json
import re
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from causalcast.audit import AuditResult, InputUnusable, watch
from causalcast.audit.reading import reader
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.audit.mapping.logs import json_lines, write
from tests.audit.queues.runs import mapping, story

OFFSETS = {"id": None, "partition": "partition", "offset": "offset"}


def steady(seconds: range, without: tuple[int, ...] = ()) -> list[dict]:
    """Return a message for each second, which `billing-a` handles 0.1 s later unless it is `without`."""
    published = [f"{n} api published m{n}" for n in seconds]
    handled = [f"{n + 0.1} billing-a acknowledged m{n}" for n in seconds if n not in without]
    return story(*published, *handled)


def found(result: AuditResult) -> list[tuple[str, str | None]]:
    return [(finding.kind, finding.message) for finding in result.findings]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("delivery", "expected"),
    [
        ("at-least-once", [("lost", "never")]),
        ("exactly-once", [("lost", "never"), ("duplicate", "twice")]),
        ("at-most-once", [("duplicate", "again"), ("duplicate", "twice")]),
    ],
)
def test_the_promise_decides_what_is_a_finding_and_what_is_only_counted(delivery: str, expected: list) -> None:
    logs = story(
        *(f"0 api published {name}" for name in ("never", "again", "twice", "retried", "poison")),
        *("1 billing-a received again", "5 billing-b received again", "6 billing-b acknowledged again"),
        *("7 billing-a acknowledged twice", "8 billing-b acknowledged twice"),
        *("9 billing-a received retried", "10 billing-a retried retried"),
        *("11 billing-b received retried", "12 billing-b acknowledged retried"),
        *("13 billing-a received poison", "14 billing-a dead_lettered poison"),
    )

    result = run_audit(logs, mapping=mapping(delivery=delivery))

    (group,) = result.queue.groups
    assert found(result) == expected
    assert (group.published, group.handled, group.redelivered, group.dead_lettered, group.lost) == (5, 3, 3, 1, 1)
    assert [each.message for each in result.lost] == ["never"]


@pytest.mark.parametrize(("tolerance", "counts", "undecided"), [(0.4, 1, 0), (0.5, 0, 1)])
def test_across_a_rebalance_only_clocks_tell_the_order(tolerance: float, counts: int, undecided: int) -> None:
    logs = story(
        *("0 api published first key=k", "0 api published second key=k"),
        *("1 billing-new acknowledged second", "1.5 billing-old acknowledged first"),
    )

    result = run_audit(logs, mapping=mapping(order="key", tolerance=tolerance))

    assert (len(result.findings), len(result.queue.undecided)) == (counts, undecided)
    assert result.verdict == ("fail" if counts else "pass")


def test_a_clock_that_steps_back_against_the_lines_proves_no_order() -> None:
    logs = [each | {"key": "k"} for each in steady(range(5))]
    logs[-1]["time"] -= 1500

    result = run_audit(logs, mapping=mapping(order="key"))

    assert (result.counts, result.queue.undecided_counts) == ({}, {"out-of-order": 1})


def test_a_line_without_topic_and_group_belongs_to_the_receipt_before_it() -> None:
    logs = story(
        *("0 api published 17", "0 api published 17 topic=refunds", "0 api published 18 topic=unread"),
        *("1 billing-a received 17", "2 billing-a acknowledged 17 topic= group="),
        *("3 billing-a received 17 topic=refunds", "4 billing-a acknowledged 17 topic= group="),
        *("0 mail-a subscribed - id=", "5 mail-a acknowledged 17 group="),
    )

    result = run_audit(logs, mapping=mapping())

    assert result.counts == {}
    assert [(group.group, group.handled) for group in result.queue.groups] == [("billing", 2), ("mail", 1)]
    assert "1 message of no known group, on 1 topic, such as unread" in result.not_judged["no-consumer"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("groups", [None, ["billing"], {"orders": ["billing"], "orders-retry": ["billing"]}])
def test_a_message_that_never_arrives_is_lost_though_only_consumers_name_topics(groups) -> None:
    logs = story(
        *(f"0 api published {name} topic=" for name in ("never", "once", "retried")),
        *("1 billing-a acknowledged once", "2 billing-a retried retried"),
        "3 billing-a acknowledged retried topic=orders-retry",
    )

    result = run_audit(logs, mapping=mapping(**({"groups": groups} if groups else {})))

    assert ("lost", "never") in found(result)
    assert ("lost", "once") not in found(result)
    assert isinstance(groups, list) or found(result) == [("lost", "never")]


def test_a_group_that_logs_nothing_is_owed_its_messages_once_it_is_named() -> None:
    result = run_audit(steady(range(3)), mapping=mapping(groups=["billing", "mail"]))

    assert [(each.receiver, each.message) for each in result.lost] == [("mail", f"m{n}") for n in range(3)]
    with pytest.raises(InputUnusable, match="no line shows a consumer at work"):
        run_audit(steady(range(3))[:3], mapping=mapping())


@pytest.mark.parametrize(
    ("grace", "lost", "edges"), [(None, [10], {"end": 6, "start": 1}), (3, [10, 14, 15, 16], {"end": 3, "start": 1})]
)
def test_the_edges_are_counted_and_only_a_grace_finds_a_group_that_stopped(grace, lost: list, edges: dict) -> None:
    result = run_audit(steady(range(20), without=(0, 10, *range(14, 20))), mapping=mapping(grace=grace))

    assert [each.message for each in result.lost] == [f"m{n}" for n in lost]
    assert result.queue.edges == edges
    assert result.queue.groups[0].not_judged == sum(edges.values())


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("then", "lost"),
    [
        ("billing-a acknowledged m topic=orders-retry-0 group=billing-retry-0", 0),
        ("billing-a published m topic=orders.DLT", 0),
        ("billing-a published m topic=orders-retry", 1),
        ("mail-a acknowledged m topic=orders-retry", 1),
        ("billing-a acknowledged m topic=orders-eu-retry", 1),
    ],
)
def test_a_failed_message_may_end_on_a_retry_or_dead_letter_topic(then: str, lost: int) -> None:
    logs = story("0 api published m", "1 billing-a failed m", f"2 {then}")

    assert run_audit(logs, mapping=mapping()).counts.get("lost", 0) == lost


def test_a_producer_that_reorders_and_two_attempts_in_one_process_are_found() -> None:
    logs = story(
        *("0 api published a key=k", "2 api published b key=k", "3 billing-a acknowledged b offset=0"),
        *(f"{4 + n} billing-a {event} a offset=1" for n, event in enumerate(["received"] * 2 + ["acknowledged"] * 2)),
    )

    result = run_audit(logs, mapping=mapping({"offset": "offset"}, delivery="at-least-once", order="key"))

    assert found(result) == [("overlap", "a"), ("out-of-order", "a")]


def test_a_consumer_alone_is_judged_by_its_offsets() -> None:
    offsets = [1, 2, 3, 2, 3, 4, 8, 10, 9]
    logs = story(*(f"{n} billing-a acknowledged - partition=0 offset={offset}" for n, offset in enumerate(offsets)))
    promise = {"delivery": "at-least-once", "order": "partition"}

    result = run_audit(logs, mapping=mapping(OFFSETS, **promise))

    assert result.counts == {"lost": 3, "out-of-order": 1}
    assert [(each.message, each.count) for each in result.lost] == [("0/5 to 0/7", 3)]
    assert run_audit(logs, mapping=mapping(OFFSETS, **promise, offsets="sparse")).counts == {"out-of-order": 1}


def test_lines_cut_at_the_ends_of_a_file_pass_and_one_in_the_middle_does_not(tmp_path: Path, limits) -> None:
    limits(reader, SPAN_BYTES=300)
    text = json_lines(steady(range(9)))
    write(tmp_path / "cut" / "all.log", text[20:] + '{"time": 17')
    write(tmp_path / "cut" / "idle-pod.log", "")
    write(tmp_path / "torn" / "all.log", text.replace('"m4"', '"m4', 1))

    torn = run_audit(tmp_path / "torn", mapping=mapping())

    assert run_audit(tmp_path / "cut", mapping=mapping()).counts == {}
    assert torn.counts == {"unreadable": 1}
    assert "all.log:5: not JSON" in torn.findings[0].detail


def test_terminal_page_and_json_count_alike_name_every_loss_and_use_the_words_of_a_queue(
    tmp_path: Path, capsys: pytest.CaptureFixture, limits
) -> None:
    limits(reader, SPAN_BYTES=2000)
    lost = tuple(range(10, 120, 2))
    hostile = "<script>\x1b[2J'$events"
    records = steady(range(130), lost) + story(*(f"131 billing-{pod} acknowledged {hostile}" for pod in "ab"))
    logs = write(tmp_path / "logs" / "all.log", records)
    fields = "\n".join(f'{name} = "{name}"' for name in ("process", "event", "id", "group", "time"))
    toml = write(tmp_path / "m.toml", f'[fields]\n{fields}\n[events]\npublished="published"\nacknowledged="ack*"')
    out = tmp_path / "logs" / "out"

    status = run_command(["audit", str(logs.parent), "--mapping", str(toml), "--engine", "local", "--out", str(out)])

    terminal = capsys.readouterr().out
    page = (out / "report.html").read_text().partition("</style>")[2]
    answer = json.loads((out / "audit.json").read_text())
    assert (status, answer["counts"]) == (1, {"lost": 55, "duplicate": 1})
    assert [each["message"] for each in answer["lost"]] == [f"m{n}" for n in lost]
    assert all(f"<code>m{n}</code>" in page for n in lost)
    assert "<polyline" in page
    assert "<script" not in page
    for shown in (terminal, page):
        assert "Findings: 55 lost, 1 duplicate." in shown
        assert f"{logs}:11" in shown
        assert "\x1b" not in shown
        assert not re.search(r"\bP\d\b|\broots?\b|entitle|broadcast", shown.replace(str(tmp_path), ""), re.IGNORECASE)
    for line in (line for finding in answer["findings"] for line in finding["evidence"]):
        assert line["text"] == logs.read_text().splitlines()[line["line"] - 1]
    assert pq.read_table(out / "findings.parquet").num_rows == 56
    assert run_audit(logs.parent, mapping=toml).counts == answer["counts"]  # the output is taken for no log


@pytest.mark.parametrize(
    ("mapped", "refusal"),
    [
        (mapping(delivery="once"), "delivery is 'once', expected one of at-least-once"),
        (mapping({"key": None}, order="key"), 'order = "key" needs the field key'),
        (mapping({"group": None}, groups=["a", "b"]), "several groups need the field group"),
        (mapping(groups={"orders": []}), "groups.orders is"),
        (mapping(tolerance=-1), "tolerance is -1"),
        (mapping({"offset": "id"}), "id is 'm0', expected a whole number"),
        (mapping() | {"options": {"across_topics": True}}, "across_topics does not apply to a queue"),
        (mapping() | {"events": {"received": "received"}}, r"\[events\] lacks acknowledged"),
        (
            mapping() | {"events": {"published": "published", "acknowledged": "acknowleged"}},
            "no line has 'acknowleged'",
        ),
        (mapping() | {"patterns": {"received": "(?P<id>"}}, "is malformed"),
        ({"patterns": {"acknowledged": "done"}}, r"write \{id\} in the patterns"),
        ({"preset": "kafka"}, "no preset 'kafka': choose among celery"),
        ("celery", "no line of rows matches a pattern: .* --loglevel INFO"),
    ],
)
def test_a_mistake_in_the_mapping_is_named(mapped: dict | str, refusal: str) -> None:
    with pytest.raises(InputUnusable, match=refusal):
        run_audit(steady(range(2)), mapping=mapped)


def test_what_only_a_broadcast_has_is_refused_for_a_queue(tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match="--crashed does not apply to a queue"):
        run_audit(steady(range(2)), mapping=mapping(), crashed=["billing-a"])
    with pytest.raises(InputUnusable, match="monitor_queue"):
        watch(tmp_path, mapping=mapping(), engine="local")
