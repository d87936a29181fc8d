"""What real systems have: pipelines, aborted publications, batches, and promises on whole keys and topics."""

from pathlib import Path

import pytest

from causalcast.audit import InputUnusable, assert_causal
from causalcast.audit.mapping import ranges
from tests.audit.local import run_audit
from tests.audit.mapping.logs import write
from tests.audit.queues.monitors import Monitor
from tests.audit.queues.runs import mapping, story
from tests.effort import examples

HOPS = {"raw": ["enrich"], "rich": ["sink"], "done": ["store"]}
ROUTES = {"raw": {"enrich": "rich"}, "rich": "done"}
RANGES = {"partition": "partition", "offset": "offset", "last_offset": "last", "next_offset": "next"}


def pipeline(*, logs_publishing: bool, dropped: dict[int, str] | None = None, terse: bool = False) -> list[dict]:
    """Return 99 messages on three hops. `dropped` has the topic that some of them never reach."""
    lines = []
    for n in range(99):
        publisher = "api"
        for hop, (topic, (group,)) in enumerate(HOPS.items()):
            if (dropped or {}).get(n) == topic:
                break
            if logs_publishing:
                lines.append(f"{n + hop / 10} {publisher} published m{n} topic={topic}")
            publisher = f"{group}-a"
            lines.append(f"{n + hop / 10 + 0.02} {publisher} received m{n} topic={topic}")
            lines.append(f"{n + hop / 10 + 0.05} {publisher} acknowledged m{n} topic={'' if terse else topic}")
    return story(*lines)


def found(logs: list[dict], mapped: dict) -> list[tuple]:
    return [(each.kind, each.group, each.message) for each in run_audit(logs, mapping=mapped).findings]


def monitored(logs: list[dict], mapped: dict, behind: str = "") -> list[tuple]:
    """Return the monitor's findings on logs in three parts, where most lines of the process `behind` come last."""
    monitor = Monitor(mapped, by_lines=True)
    numbered = [each | {"line": line} for line, each in enumerate(logs, start=1)]
    late = [each for each in numbered[20:] if each["process"] == behind]
    early = [each for each in numbered if each not in late]
    for part in (early[: len(early) // 2], early[len(early) // 2 :], late):
        monitor.step(part, after=0.001)
    return [(case["kind"], case["group"], case["message"]) for case in monitor.cases]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("logs_publishing", "terse", "grace"), [(True, False, None), (False, True, None), (False, False, 5)]
)
def test_a_message_that_is_dropped_between_two_hops_is_lost_at_the_next(logs_publishing, terse, grace) -> None:
    mapped = mapping(grace=grace, routes=ROUTES)
    if not logs_publishing:
        del mapped["events"]["published"]
    faulty = pipeline(logs_publishing=logs_publishing, dropped={40: "rich", 50: "done"}, terse=terse)

    assert_causal(pipeline(logs_publishing=logs_publishing, terse=terse)[2:-2], mapping=mapped)
    assert found(faulty, mapped) == [("lost", "sink", "m40"), ("lost", "store", "m50")]


@pytest.mark.parametrize(("behind", "logs_publishing"), [("enrich-a", False), ("sink-a", True)])
def test_the_monitor_finds_that_too_whichever_hop_is_behind(behind: str, logs_publishing: bool) -> None:
    mapped = mapping(grace=5, routes=ROUTES, groups=HOPS)
    logs = pipeline(logs_publishing=logs_publishing, dropped={40: "rich", 50: "done"}, terse=True)

    assert sorted(monitored(logs, mapped, behind)) == [("lost", "sink", "m40"), ("lost", "store", "m50")]


def test_only_the_named_group_passes_a_message_on() -> None:
    logs = pipeline(logs_publishing=True) + story("50 archive-a acknowledged old topic=raw")

    assert found(logs, mapping(routes=ROUTES, groups=HOPS)) == []


def test_an_aborted_message_is_owed_to_nobody_and_must_not_be_handled_unless_it_was_published_again() -> None:
    names = ("unread", "read", "again", "again-and-lost")
    logs = story(
        *("0 api published first", "0 billing-a acknowledged first"),
        *(f"20 api {event} {name}" for name in names for event in ("published", "aborted")),
        *(f"21 api published {name}" for name in names[2:]),
        *(f"22 billing-a acknowledged {name}" for name in names[1:3]),
        *("60 api published last", "60 billing-a acknowledged last"),
    )
    expected = [("lost", "billing", "again-and-lost"), ("aborted", "billing", "read")]

    assert found(logs, mapping()) == expected
    assert sorted(monitored(logs, mapping(grace=5, groups=["billing"])), reverse=True) == expected


@pytest.mark.parametrize(("field", "length"), [("last", 9), ("next", 10)])
def test_a_line_about_a_range_of_offsets_is_about_each_of_them(limits, field: str, length: int) -> None:
    limits(ranges, SPREAD_AT_ONCE=64)
    firsts = [*range(0, 200, 10), *range(203, 393, 10), 388]
    logs = story(
        *(f"{n} billing-a acknowledged - partition=0 offset={at} {field}={at + length}" for n, at in enumerate(firsts))
    )
    mapped = mapping(RANGES | {"id": None}, order="partition")

    result = run_audit(logs, mapping=mapped)

    assert (result.counts, result.queue.undecided_counts) == ({"lost": 3, "duplicate": 5}, {})
    assert [each.message for each in result.lost] == ["0/200 to 0/202"]
    assert monitored(
        logs,
        mapping(RANGES, grace=2, groups=["billing"], delivery="at-least-once")
        | {"events": {"acknowledged": "acknowledged"}},
    ) == [("lost", "billing", "0/200")]


def test_a_range_in_plain_text_names_the_published_ids_and_an_absurd_one_is_unreadable(tmp_path: Path) -> None:
    patterns = {"published": "Sent {id} at {offset}", "acknowledged": "Stored {offset}..{last_offset}"}
    write(tmp_path / "api.log", "".join(f"Sent o{n} at {n}\n" for n in range(9)))
    write(tmp_path / "sink.log", f"Stored 0..3\nStored 7..2\nStored 0..{2**63 - 1}\nStored 0..x\nStored 5..8\n")

    result = run_audit(tmp_path, mapping={"patterns": patterns, "options": {"grace": 0}})

    assert [each.message for each in result.lost] == ["o4"]
    assert [row.line for row in result.quarantine] == [2, 3, 4]
    assert result.quarantine[0].reason == "its range has -4 offsets, expected 0 to 100,000"


def attempts(*spans: str) -> list[dict]:
    """Return the lines of attempts like `1 3 a m1 k`: start, end, pod, message and key. An idle minute follows."""
    lines = []
    for start, end, pod, message, key in map(str.split, (*spans, "90 91 a last-a x", "90 91 b last-b y")):
        lines += [f"{start} billing-{pod} received {message} key={key}", f"{end} billing-{pod} acknowledged {message}"]
    return sorted(story(*lines), key=lambda each: each["time"])


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("second", "sure", "undecided"),
    [
        ("2 4 b m2 k", 1, 0),
        ("2 2.5 a m2 k", 1, 0),
        ("2 4 b m2 other", 0, 0),
        ("3 4 a m2 k", 0, 0),
        ("2.95 4 b m2 k", 0, 1),
    ],
)
def test_one_at_a_time_for_each_key(second: str, sure: int, undecided: int) -> None:
    logs = attempts("1 3 a m1 k", second)
    mapped = mapping(grace=5, one_at_a_time="key")
    del mapped["events"]["published"]

    result = run_audit(logs, mapping=mapped)

    assert (result.counts.get("concurrent", 0), result.queue.undecided_counts.get("concurrent", 0)) == (sure, undecided)
    assert [each.detail for each in result.findings] == [
        "billing worked on m1 on orders and m2, both of key k, at the same time"
    ] * sure
    assert monitored(logs, mapped) == [("concurrent", "billing", "m1")] * (sure + undecided)


def test_the_order_of_a_whole_topic_spans_keys_and_partitions() -> None:
    logs = story(
        *(f"{n} api published m{n} key=k{n} partition={n} offset=7" for n in range(3)),
        *(f"{5 + at} billing-a acknowledged m{n}" for at, n in enumerate([0, 2, 1])),
    )
    fields = {"partition": "partition", "offset": "offset"}

    assert found(logs, mapping(fields, order="partition")) == []
    (finding,) = run_audit(logs, mapping=mapping(fields, order="topic")).findings
    assert finding.detail == "billing handled m1 on orders after m2, which follows it in the topic"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("logs", "mapped", "cause"),
    [
        (pipeline(logs_publishing=True), mapping(routes={"row": "rich"}), "no line shows a group handling row"),
        (pipeline(logs_publishing=True), mapping(routes={"raw": {"sink": "rich"}}), "no line shows sink handling raw"),
        (pipeline(logs_publishing=True), mapping(routes={"raw": "ritch"}), "no known group reads ritch"),
        (pipeline(logs_publishing=True), mapping(one_at_a_time="key"), r"at only 0 of 297 .* correct key \(key\)"),
        (
            story(*(f"{n} billing-a acknowledged m{n} partition={n % 2} offset={n // 2}" for n in range(9))),
            mapping({"partition": "partition", "offset": "offset"}, order="topic"),
            "offsets do not order a topic's partitions",
        ),
    ],
)
def test_a_promise_that_could_not_be_judged_gets_no_pass(logs: list, mapped: dict, cause: str) -> None:
    with pytest.raises(AssertionError, match=f"the audit is inconclusive: .*{cause}"):
        assert_causal(logs, mapping=mapped)


@pytest.mark.parametrize(
    ("mapped", "refusal"),
    [
        (mapping(routes=["raw", "rich"]), "routes is .*, expected a table"),
        (mapping(routes={"raw": "raw"}), "leads from 'raw' to itself"),
        (mapping(routes={"raw": {"enrich": {}}}), "routes.raw is"),
        (mapping({"topic": None}, routes={"raw": "rich"}), "routes need the field topic"),
        (mapping({"group": None}, routes=ROUTES), "names a group needs the field group"),
        (mapping(one_at_a_time=True), "one_at_a_time is True, expected one of none, key"),
        (mapping(one_at_a_time="partition"), "needs the field partition"),
        (mapping({"time": None}, one_at_a_time="key"), "needs the event received and the field time"),
        (mapping({"last_offset": "last"}), "needs the field offset for its start"),
    ],
)
def test_a_mistake_in_the_promise_is_named(mapped: dict, refusal: str) -> None:
    with pytest.raises(InputUnusable, match=refusal):
        run_audit(story("0 billing-a acknowledged m"), mapping=mapped)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("side_groups", examples(gate=[True], full=[False, True]))
@pytest.mark.parametrize(
    ("ending", "lost", "dead"),
    [("acknowledged", 0, 0), ("dead_lettered", 0, 1), ("failed", 1, 0)],
)
@pytest.mark.parametrize(
    "hops", examples(gate=[["-retry", "-dlt"]], full=[["-retry"], ["-retry", "-dlt"], ["-retry-0", "-retry-1", ".DLT"]])
)
def test_a_message_is_one_debt_across_its_side_topics(hops, ending: str, lost: int, dead: int, side_groups) -> None:
    lines = ["0 api published m", "0 api published other", "9 billing-a acknowledged other"]
    for at, hop in enumerate(["", *hops], start=1):
        place = f"m topic=orders{hop} group=billing{hop * side_groups}"
        lines += [
            f"{at} billing-a received {place}",
            f"{at}.5 billing-a {ending if hop == hops[-1] else 'failed'} {place}",
        ]

    result = run_audit(story(*lines), mapping=mapping())

    assert (result.counts.get("lost", 0), sum(group.dead_lettered for group in result.queue.groups)) == (lost, dead)


def test_a_gap_between_offsets_names_the_setting_for_transactions() -> None:
    logs = story(*(f"{n} billing-a acknowledged m{n} partition=0 offset={2 * n}" for n in range(9)))

    result = run_audit(logs, mapping=mapping({"partition": "partition", "offset": "offset"}))

    assert any('offsets = "sparse"' in note for note in result.notes)
