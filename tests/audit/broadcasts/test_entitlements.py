"""A pass says what it stands for: what was owed and excused, the user's rules, patterns, and order across topics."""

from __future__ import annotations

import json
import random
from collections import Counter
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow.parquet as pq
import pytest

from causalcast.audit import InputUnusable, assert_causal, audit_in_session
from causalcast.audit.broadcasts import stages
from causalcast.audit.broadcasts.causality import blocks
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.outputs import to_json
from causalcast.audit.broadcasts.live.window import RowWindow
from causalcast.audit.broadcasts.logs.bundles import bundle, split
from causalcast.audit.broadcasts.logs.subscriptions import TopicSubscriptions
from causalcast.audit.broadcasts.measures.entitlements import first_rows
from causalcast.audit.result import EXCUSES
from causalcast.audit.rules import AuditRules
from causalcast.model.properties import Entry, History, across_topics
from causalcast.protocols import stack
from causalcast.simulation import Constant, Exponential, Publications, Simulator, process_names
from tests.audit.agreement import comparable, spoil
from tests.audit.churn import Row, timed
from tests.audit.executions import mutate
from tests.audit.foreign_traces import write_jsonl
from tests.audit.local import run_audit, table
from tests.audit.oracle import Contradiction, Oracle
from tests.cli.command import main_in_process
from tests.effort import examples
from tests.simulation.memory import Memory

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from tests.audit.conftest import Command

SECOND = 10**9


def rows_of(**logs: list[str]) -> list[Row]:
    """Rows from lines such as "deliver ann 1 TOPIC" or "subscribe TOPIC @SECOND"."""
    rows = []
    for process, lines in logs.items():
        for seq, line in enumerate(lines, 1):
            text, _, second = line.partition(" @")
            event, *rest = text.split()
            row: Row = {"process": process, "seq": seq, "event": event}
            if event in ("broadcast", "deliver"):
                row |= {"origin": rest.pop(0), "counter": int(rest.pop(0))}
            row |= dict(zip(["peer" if event == "evict" else "topic"], rest, strict=False))
            rows.append(row | ({"time_ns": int(second) * SECOND} if second else {}))
    return rows


def without_times(rows: list[Row]) -> list[Row]:
    return [{name: value for name, value in row.items() if name != "time_ns"} for row in rows]


def some(event: str, numbers: Any, topic: str = "") -> list[str]:
    return [f"{event} ann {number} {topic} @{10 + number}" for number in numbers]


ALL, GAP = range(1, 51), [1, *range(40, 51)]
SENT, GOOD = some("broadcast", ALL, "a.x"), ["subscribe a.x @1", *some("deliver", ALL, "a.x")]
PLAIN = {"ann": some("broadcast", ALL), "bob": some("deliver", ALL)}
UNDECIDED = {
    "nothing": ({"ann": SENT, "bob": GOOD, "cat": GOOD[:1]}, {"none-delivered": 50}),
    "nothing of a pattern": ({"ann": SENT, "bob": GOOD, "cat": ["subscribe a.> @1"]}, {"none-delivered": 50}),
    "the first": ({"ann": SENT, "bob": GOOD, "cat": [*GOOD[:6], "unsubscribe a.x @99"]}, {"after-last": 45}),
    "the last": ({"ann": SENT, "bob": GOOD, "cat": [GOOD[0], *GOOD[46:]]}, {"before-first": 45}),
    "all join": ({name: ["join @1", *log] for name, log in (PLAIN | {"cat": []}).items()}, {"none-delivered": 50}),
    "returns": (
        PLAIN | {"ann": ["evict cat @1", *PLAIN["ann"]], "cat": ["leave @2", "join @3", *some("deliver", GAP)]},
        {"gap": 38},
    ),
}
QUESTION, ANSWER = "shop 1 order.created", "pay 1 order.paid"
SHOP = {
    "shop": [f"broadcast {QUESTION}"],
    "pay": ["subscribe order.created", f"deliver {QUESTION}", f"broadcast {ANSWER}"],
    "mail": ["subscribe order.*", f"deliver {ANSWER}", f"deliver {QUESTION}"],
}


@pytest.mark.parametrize("name", UNDECIDED)
def test_what_may_be_a_loss_is_no_plain_pass_and_a_finding_by_either_rule(name: str) -> None:
    logs, excused = UNDECIDED[name]
    rows, lost = rows_of(**logs), sum(excused.values())

    result = run_audit(rows)

    first = result.entitlements[0]
    assert (first.process, first.delivered, first.missing, first.excused) == ("cat", 50 - lost, 0, excused)
    assert f"whether {lost} missing deliveries" in result.not_judged["P2"]
    if first.delivered:
        with pytest.raises(AssertionError, match="inconclusive: cat lacks messages"):
            assert_causal(rows)
        with pytest.warns(UserWarning, match="loss was not judged"):
            assert assert_causal(without_times(rows)).loss_undecided
    else:
        with pytest.raises(AssertionError, match="inconclusive: cat delivered nothing"):
            assert_causal(rows)
    assert run_audit(rows, properties=["P1", "P3"]).verdict == "pass"
    for rule in ({"members_throughout": True}, {"grace": 2}):
        strict = run_audit(rows, **rule)
        assert (strict.counts["undelivered"], strict.entitlements[0].missing) == (lost, lost)
        assert "P2" not in strict.not_judged


@pytest.mark.parametrize(
    "logs",
    [
        {"ann": SENT, "cat": ["subscribe a.*", *some("deliver", GAP, "a.x")]},
        {"ann": SENT, "cat": ["subscribe a.%", *some("deliver", GAP, "a.x")]},
        {"ann": SENT, "bob": GOOD, "cat": [*some("deliver", GAP, "a.x"), "unsubscribe a.x"]},
        PLAIN | {"cat": some("deliver", GAP), "dan": ["subscribe metrics", *PLAIN["bob"]]},
    ],
    ids=["pattern", "unknown pattern", "subscribed before its log", "group"],
)
def test_a_gap_within_one_membership_is_a_finding(logs: dict[str, list[str]]) -> None:
    result = run_audit(rows_of(**logs))

    assert (result.verdict, result.entitlements[0].missing, result.entitlement_total.excused) == ("fail", 38, {})


def test_the_grace_time_excuses_the_edges_but_not_a_subscription_that_brings_nothing() -> None:
    cat = ["subscribe a.x @20", *some("deliver", range(12, 29), "a.x"), "unsubscribe a.x @40"]
    result = run_audit(rows_of(ann=SENT, cat=cat), grace=2)

    assert (result.verdict, result.loss_undecided) == ("pass", False)
    assert result.entitlements[0].excused == {"not-a-member": 29, "grace-time": 4}
    assert run_audit(rows_of(ann=SENT, cat=cat), grace=1).counts["undelivered"] == 2
    assert run_audit(rows_of(**UNDECIDED["nothing"][0]), grace=1000).verdict == "inconclusive"


@pytest.mark.parametrize(
    ("pattern", "how", "matched"),
    [
        ("a.*", "auto", "a.b"),
        ("a.>", "auto", "a.b a.b.c"),
        ("*.*.c", "auto", "a.b.c"),
        ("a.*", "glob", "a.b a.b.c"),
        ("a.*", "none", ""),
        ("a.>.c", "auto", ""),
        ("a/+", "auto", "a/b"),
        ("a/#", "auto", "a a/b a/b/c"),
        ("+/b", "auto", "a/b"),
        ("$SYS/#", "auto", "$SYS/b"),
        ("$share/workers/a/+", "auto", "a/b"),
        ("a.#", "auto", "a a.b a.b.c"),
        ("*.#.c", "auto", "a.b.c"),
        ("a?", "auto", "ab"),
        ("a[^.]b", "auto", "a/b"),
        ("x*", "auto", "x*"),
        ("x*", "glob", "x* xy"),
        ("#." * 200 + "z", "amqp", ""),
    ],
)
def test_patterns_match_as_their_brokers_do(pattern: str, how: Any, matched: str) -> None:
    topics = ["", "a", "ab", "a.b", "a.b.c", "a/b", "a/b/c", "$SYS/b", "x*", "xy", "y." * 200]

    subscriptions = TopicSubscriptions.of([pattern], [], topics, how)

    assert [topic for topic in subscriptions.topics_of(pattern) if topic in topics] == matched.split()
    assert subscriptions.unmatched == (() if matched else (pattern,))


def test_a_member_that_comes_after_the_last_message_raises_no_doubt() -> None:
    result = run_audit(rows_of(**PLAIN, cat=["join @99"]))

    assert (result.loss_undecided, result.entitlement_total.excused) == (True, {"before-first": 50})


def test_a_shared_subscription_owes_nothing_and_is_no_plain_pass() -> None:
    workers = {name: ["subscribe $share/w/t", *some("deliver", ALL[at::2], "t")] for at, name in enumerate("xy")}

    result = run_audit(rows_of(ann=some("broadcast", ALL, "t"), **workers), members_throughout=True)

    assert (result.loss_undecided, result.entitlement_total.excused) == (True, {"shared-subscription": 50})


@pytest.mark.parametrize("rule", [{"grace": -1}, {"grace": float("nan")}, {"grace": "2"}, {"wildcards": "regex"}])
def test_a_rule_that_means_nothing_is_refused(rule: dict[str, Any]) -> None:
    with pytest.raises(InputUnusable, match=str(*rule.values())):
        run_audit(rows_of(**PLAIN), **rule)


def test_terminal_json_and_report_show_what_was_excused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    trace = write_jsonl(without_times(rows_of(**UNDECIDED["the first"][0])), tmp_path / "trace.jsonl")
    out = tmp_path / "out"

    assert main_in_process(monkeypatch, "audit", str(trace), "--engine", "local", "--out", str(out)) == 0

    text, page = " ".join(capsys.readouterr().out.replace("│", " ").split()), (out / "report.html").read_text()
    assert "pass, loss not judged" in text
    assert "cat a.x 5 5 0 45 after-last bob a.x 50 50 0 0" in text
    assert "Pass, loss not judged</h1>" in page
    assert '["cat","a.x",5,5,0,45,"45 after-last"]' in page
    counts = {"process": "cat", "topic": "a.x", "owed": 5, "delivered": 5, "missing": 0, "undecided": 45}
    assert json.loads((out / "audit.json").read_text())["entitlements"][0] == counts | {"excused": {"after-last": 45}}
    assert counts.items() <= pq.read_table(out / "entitlements.parquet").to_pylist()[0].items()


@pytest.mark.parametrize(
    ("logs", "options", "status", "not_judged"),
    [
        (UNDECIDED["nothing"][0], (), 4, {"P2"}),
        (UNDECIDED["the last"][0], (), 4, {"P2"}),
        (UNDECIDED["nothing"][0], ("--members-throughout",), 1, set()),
        (UNDECIDED["the first"][0], ("--grace", "2"), 1, set()),
        (SHOP, (), 0, {"across-topics"}),
        (SHOP, ("--across-topics",), 1, set()),
    ],
)
def test_audit_and_watch_take_the_rules(
    command: Command,
    logs: dict[str, list[str]],
    options: tuple[str, ...],
    status: int,
    not_judged: set[str],
) -> None:
    exited, text = command(rows_of(**logs), "--json", *options)

    assert (exited, json.loads(text)["not_judged"].keys() - {"P4", "P5", "P6"}) == (status, not_judged)


@pytest.mark.parametrize(
    ("options", "status"),
    [("tcb-dynamic", 1), ("tcb-dynamic --no-across-topics", 0), ("tcb", 0), ("tcb --properties across-topics", 1)],
)
def test_order_across_topics_is_judged_where_the_stack_promises_it(
    options: str, status: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trace = str(write_jsonl(rows_of(**SHOP), tmp_path / "trace.jsonl"))

    assert main_in_process(monkeypatch, "audit", trace, "--engine", "local", "--stack", *options.split()) == status


def test_audit_and_watch_show_what_was_excused(command: Command) -> None:
    rows = rows_of(**UNDECIDED["nothing"][0])

    text, answer = command(rows)[1], json.loads(command(rows, "--json")[1])

    assert "Inconclusive: cat delivered nothing" in text
    assert "50 none-delivered" in text
    assert answer["entitlements"][0]["excused"] == {"none-delivered": 50}


def test_an_answer_before_its_question_has_a_witness_and_is_shown_while_watching() -> None:
    (finding,) = run_audit(rows_of(**SHOP), across_topics=True).findings

    assert (finding.kind, finding.process, finding.message, finding.cause) == (
        "causal-order",
        "mail",
        "pay:1",
        "shop:1",
    )
    assert "pay:1 of order.paid" in finding.detail
    assert [(event.event, event.message) for event in finding.picture.events if event.process == "pay"] == [
        ("deliver", "shop:1@order.created"),
        ("broadcast", "pay:1@order.paid"),
    ]
    (shown,) = RowWindow(rules=AuditRules(across_topics=True)).advance(split(table(rows_of(**SHOP))))
    assert shown.detail == finding.detail


def test_an_own_message_may_come_back_after_the_next_was_published_elsewhere() -> None:
    ann = ["subscribe a", "broadcast ann 1 a", "broadcast ann 2 b", "deliver ann 1 a"]

    assert run_audit(rows_of(ann=ann, bob=["subscribe b", "deliver ann 2 b"]), across_topics=True).verdict == "pass"


def test_logs_that_contradict_each_other_only_across_topics_fail() -> None:
    ann, bob = ["deliver bob 1 b", "broadcast ann 1 a"], ["deliver ann 1 a", "broadcast bob 1 b"]

    assert "not-broadcast" in run_audit(rows_of(ann=ann, bob=bob), across_topics=True).counts


@pytest.mark.parametrize("name", ["vcube-ps", "srpt-s", "srpt-b"])
def test_our_subscribers_that_come_and_go_lose_nothing_by_the_simulators_clock(name: str) -> None:
    trace, stay = Memory(), Exponential(5 * SECOND)
    workload = Publications(
        3, 40, Constant(SECOND // 3), subscribers=3, subscribers_only=True, session=stay, until_ns=12 * SECOND
    )
    Simulator(stack(name), process_names(8), workload, trace=trace, seed=1).run()

    without, timed = run_audit(trace.rows), run_audit(trace.rows, grace=0.3)

    assert (without.verdict, without.loss_undecided) == ("pass", True)
    assert (timed.verdict, timed.entitlement_total.missing) == ("pass", 0)
    assert timed.entitlement_total.undecided < without.entitlement_total.undecided / 20


def test_spark_follows_the_same_rules(spark: SparkSession, tmp_path: Path) -> None:
    trace = write_jsonl(rows_of(**SHOP, **UNDECIDED["the first"][0]), tmp_path / "trace.jsonl")
    rules: dict[str, Any] = {"grace": 45, "across_topics": True}

    result = audit_in_session(spark, [trace], **rules).result

    assert result.counts.keys() == {"causal-order", "undelivered"}
    assert to_json(result) == to_json(run_audit([trace], **rules))


# ------------------------------------------------------------------------------------------------- against the oracle


def judged(
    rows: list[Row], crashed: tuple[str, ...], rules: AuditRules
) -> tuple[list[ViolationCase], dict[Any, Counter[str]]]:
    result = stages.judge(bundle(table(rows)), crashed=crashed, rules=rules)
    entitlements = {
        (row.process, row.topic): +Counter(delivered=row.delivered, missing=row.missing, **row.excused)
        for row in first_rows(result.entitlements)
    }
    return result.collect(result.known.findings).sample(), entitlements


def test_correct_runs_pass_with_a_grace_time_and_across_topics() -> None:
    for seed in range(examples(gate=40, full=150)):
        if rows := timed(random.Random(seed), across=True, drains=True):
            assert judged(rows, (), AuditRules(grace=1e-9, across_topics=True))[0] == [], seed


@pytest.mark.sampled(1)
@pytest.mark.parametrize("block", range(2))
def test_findings_and_entitlements_are_the_oracles_under_all_rules(block: int, limits) -> None:
    if block:
        limits(MANY_ORIGINS=1)
        limits(blocks, LARGE=30)
    seen: set[str] = set()
    for seed in range(block * 100_000, block * 100_000 + examples(gate=160, full=250)):
        rng = random.Random(seed)
        if not (rows := timed(rng, across=rng.random() < 0.5)):
            continue
        rows, crashed = mutate(rng, rows) if rng.random() < 0.4 else (spoil(rng, rows), ())
        for row in rng.sample(rows, len(rows) // 8):
            if row["event"] in ("subscribe", "unsubscribe") and rng.random() < 0.5:
                row["topic"] = rng.choice(["*", "elsewhere"])
            else:
                row.pop("time_ns", None)
        for row in rows:
            if row["event"] == "crash" and rng.random() < 0.5:
                row["event"] = rng.choice(["leave", "join"])
            elif row["event"] == "evict" and rng.random() < 0.5:
                row["peer"] = rng.choice(
                    [other["process"] for other in rows if other["process"] != row["process"]] or ["x"]
                )
        throughout, grace, across = rng.random() < 0.2, rng.choice([None, 0, 2, 9]), rng.random() < 0.6
        cases, entitlements = judged(rows, crashed, AuditRules(throughout, grace and grace / SECOND, across))
        oracle = Oracle(rows, crashed, throughout=throughout, grace=grace, across=across)
        try:
            faults = oracle.judge()
        except Contradiction:
            assert cases, seed
            continue
        found, expected = comparable(cases, rows), comparable(list(faults), rows)
        if across:  # the oracle does not say which of those across topics are roots
            found, expected = {each[:-1] for each in found}, {each[:-1] for each in expected}
        assert found == expected, seed
        assert entitlements == oracle.entitlements, seed
        assert bool(cases) == any(case.root for case in cases), seed
        seen.update(*entitlements.values(), (case.kind for case in cases if case.cause_topic is not None))

    assert seen >= {*EXCUSES, "missing", "causal-order", "missing-cause"} - {"shared-subscription"}


def test_the_explorers_property_finds_the_inversions_that_the_audit_finds() -> None:
    broken = 0
    for seed in range(120):
        rng = random.Random(seed)
        rows = timed(rng, across=False)
        # Deliveries after a process's last broadcast may come in any order without a contradiction.
        for process in sorted({row["process"] for row in rows}):
            mine = [row for row in rows if row["process"] == process and "origin" in row]
            last = list(takewhile(lambda row: row["event"] == "deliver", reversed(mine)))
            for row, seq in zip(last, rng.sample([row["seq"] for row in last], len(last)), strict=True):
                row["seq"] = seq
        rows.sort(key=lambda row: row["seq"])
        logs: dict[str, list[Entry]] = {}
        for row in (row for row in rows if "origin" in row):
            logs.setdefault(row["process"], []).append(
                Entry(row["event"], row["origin"], row["counter"], row.get("topic", ""))
            )
        found = {(process, text.split()[0].partition("@")[0]) for process, text in across_topics(History(logs))}
        cases = judged(rows, (), AuditRules(across_topics=True))[0] if rows else []

        late = {(case.process, case.message) for case in cases if case.kind in ("causal-order", "fifo-order")}
        # Within a topic the audit takes a broadcast for a delivery, too.
        assert found == {each for each in late if each in found or not each[1].startswith(f"{each[0]}:")}, seed
        broken += any(case.cause_topic is not None for case in cases)
    assert broken > 5
