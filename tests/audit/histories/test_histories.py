"""Client histories: known verdicts, a brute-force oracle, and what no verdict can rest on."""

from __future__ import annotations

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.errors import InputUnusable
from causalcast.audit.histories import judge
from causalcast.audit.histories.edn import read_edn
from causalcast.audit.histories.judge import check_history, judge_history
from tests.audit.histories.transactions import (
    CC,
    MR,
    MW,
    RYW,
    WFR,
    Txn,
    as_text,
    check,
    ops,
    oracle,
    passed_on,
    small,
    violated,
)
from tests.effort import examples
from tests.outside import PUBLIC_DATA

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


DATA = Path(__file__).with_name("data")


# ---------------------------------------------------------------------------------------- known verdicts

PUBLIC = {
    "awdit_causal_long-fork.txt": "pass",
    "awdit_causal_generated_l100e1000sqrt.txt": "pass",
    "awdit_none_hb-cycle.txt": "fail",
    "awdit_read-atomic_biswas-enea.txt": "fail",
    "awdit_read-committed_generated_l100e1000sqrt.txt": "fail",
}
JEPSEN = {
    "ellecli_elle_paper-example.json": {RYW, MR, CC},
    "ellecli_elle_rw-register.json": set(),
    "ellecli_jepsen_long-fork.edn": {"no-long-fork"},
    "ellecli_jepsen_set_full.json": {RYW, CC},
}


@pytest.mark.parametrize("name", PUBLIC)
def test_histories_of_awdit_have_their_verdict(name: str) -> None:
    assert check_history(DATA / name).verdict == PUBLIC[name]


@pytest.mark.outside  # elle-cli's histories are under EPL-2.0
@pytest.mark.parametrize("name", JEPSEN)
def test_histories_of_jepsen_have_their_verdict(name: str) -> None:
    assert violated(check_history(PUBLIC_DATA / name)) == JEPSEN[name]


@pytest.mark.parametrize(
    ("write", "read", "verdict"),
    [
        (":write, :value [3 8]", "[3 8]", "pass"),
        (":write, :value [3 8]", "[3 nil]", "fail"),
        (":add, :value [3 8]", "[3 #{8}]", "pass"),
        (":add, :value [3 8]", "[3 #{}]", "fail"),
    ],
)
def test_independent_keys_are_judged_in_named_sessions_beside_a_nemesis(tmp_path: Path, write, read, verdict) -> None:
    rows = [
        f'{{:process "ada", :type :invoke, :f {write}}}',
        f'{{:process "ada", :type :ok, :f {write}}}',
        '{:process :nemesis, :type :info, :f :cut, :value {["paris" 1] :done}}',
        '{:process "ada", :type :invoke, :f :read, :value [3 nil]}',
        f'{{:process "ada", :type :ok, :f :read, :value {read}}}',
    ]

    assert check(tmp_path, "\n".join(rows), "h.edn").verdict == verdict


def test_a_list_that_loses_an_append_of_its_session_is_found_with_its_operations(tmp_path: Path) -> None:
    text = ops(
        '0 ok txn [["append","k",1],["append","k",2]]',
        '0 ok txn [["append","k",3],["r","k",[1,2,3]]]',
        '0 ok txn [["r","k",[1,2]]]',
    )

    result = check(tmp_path, text, "h.json")

    assert violated(result) == {RYW, MR, CC}
    finding = result.findings[0]
    assert (finding.property, finding.kind, finding.session) == (RYW, "missing-element", "0")
    assert finding.witness == (
        f"append k 3 (session 0, {tmp_path}/h.json:2)",
        f"read k [1 2] (session 0, {tmp_path}/h.json:3)",
    )


def test_a_register_read_of_what_nobody_wrote_is_named_and_not_guessed(tmp_path: Path) -> None:
    text = ops('0 ok txn [["w","x",2]]', '0 ok txn [["r","x",3]]', '0 ok txn [["r","x",2]]')

    result = check(tmp_path, text, "h.json")

    assert result.verdict == "undecided"
    assert [(item.kind, item.number) for item in result.unjudged] == [("phantom-read", 1)]
    assert "h.json:2" in result.unjudged[0].detail


def test_two_reads_that_saw_a_group_forked(tmp_path: Path) -> None:
    text = """[{:type :ok, :f :read, :value [[:r 0 1] [:r 1 nil]]} ; one
               #jepsen.history.Op{:type :ok, :f :read, :value [[:r 1 1], [:r 0 nil]]}]"""

    result = check(tmp_path, text, "h.edn")

    assert violated(result) == {"no-long-fork"}
    assert result.guarantees[CC] == "not judged"


def test_a_set_that_lacks_an_element_of_another_session_is_judged_by_what_was_seen(tmp_path: Path) -> None:
    text = ops("0 ok add 1", "0 ok add 2", "1 ok read [2]", "2 ok read [1]", "3 ok read []")

    result = check(tmp_path, text, "h.json")

    assert violated(result) == {MW, CC}
    assert result.counts == {MW: 1, CC: 1}


# ---------------------------------------------------------------------------------------- each guarantee


@pytest.mark.parametrize(
    ("text", "broken"),
    [
        ("w x 1\n-\nw x 2\n-\nr x 1", {RYW, CC}),
        ("w x 1\n-\nw x 2\n=\nr x 2\n-\nr x 1", {MR, CC}),
        ("w x 1\n-\nw x 2\n-\nw y 3\n=\nr y 3\n-\nr x 1", {MW, CC}),
        ("w x 1\n-\nw x 2\n=\nr x 2\n-\nw y 3\n=\nr y 3\n-\nr x 1", {WFR, CC}),
        ("w x 1\n-\nw x 2\n-\nw y 3\n=\nr y 3\n-\nw z 4\n=\nr z 4\n-\nr x 1", {CC}),
        ("w x 1\n=\nw x 2\n=\nr x 1\n-\nr x 2\n=\nr x 2\n-\nr x 1", {MR, CC}),
        ("w x 1\nr x 2\n=\nw x 2", {RYW, CC}),
        ("w x 1\nw x 2\n=\nr x 1", {CC}),
        ("r x 1\nw x 1", {CC}),
    ],
)
def test_each_guarantee_is_named_when_it_alone_explains_the_violation(
    text: str, broken: set[str], tmp_path: Path
) -> None:
    result = check(tmp_path, text)

    assert violated(result) == broken
    assert result.findings[0].property in broken
    assert result.findings[0].witness


def test_what_failed_must_not_be_read_and_what_may_have_happened_may(tmp_path: Path) -> None:
    failed = ops("0 invoke write 1", "0 fail write 1", "1 ok read 1")
    maybe = ops("0 ok write 5", "0 invoke write 1", "0 info write null", "0 ok read 5", "1 ok read 1", "1 ok read 5")
    unread = ops("0 invoke write 1", "1 ok read null")

    assert violated(check(tmp_path, failed, "h.json")) == {CC}
    assert check(tmp_path, failed, "h.json").findings[0].kind == "aborted-read"
    assert violated(check(tmp_path, maybe, "h.json")) == {MR, CC}
    assert check(tmp_path, unread, "h.json").verdict == "pass"


# ------------------------------------------------------------------------------------- undecided, unusable


def test_values_that_are_not_unique_leave_the_verdict_open(tmp_path: Path) -> None:
    result = check(tmp_path, "w x 1\n=\nw x 1\n-\nw x 2\n-\nr x 1")

    assert result.verdict == "undecided"
    assert {item.kind for item in result.unjudged} >= {"ambiguous-read", "repeated-value"}


def test_an_operation_that_cannot_be_read_leaves_the_verdict_open(tmp_path: Path) -> None:
    result = check(tmp_path, "w x 1\nrubbish\n-\nr x 1")

    assert result.verdict == "undecided"
    assert "h.txt:2" in result.unjudged[0].detail


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("h.edn", ""),
        ("h.edn", "["),
        ("h.edn", "{:type :ok"),
        ("h.edn", '{:a "never ends'),
        ("h.edn", "{:type :ok, :f :transfer, :value {:from 1}}"),
        ("h.edn", "{:type :ok :f :read :value {0 10}}"),
        ("h.edn", "{:process 1, :type :invoke, :f :swap, :value [1 2]}"),
        ("h.edn", "}"),
        ("h.edn", "[[1 2] 3]"),
        ("h.json", "[1, 2]"),
        ("h.json", '{"type":"ok","f":"read"'),
        ("h.txt", "x"),
        ("h.bin", "x"),
    ],
)
def test_input_without_a_usable_operation_is_refused(name: str, text: str, tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match=name):
        check(tmp_path, text, name)


def test_a_history_without_reads_is_no_pass(tmp_path: Path) -> None:
    assert check(tmp_path, "w x 1").verdict == "undecided"


@settings(max_examples=examples(gate=30, full=150), deadline=None)
@given(
    st.sampled_from(["h.edn", "h.json", "h.txt"]),
    st.text(max_size=80) | st.text('[]{}:"#\\;,rwnil ok01\n', max_size=80),
)
def test_any_text_is_judged_or_refused_by_name(name: str, text: str) -> None:
    with TemporaryDirectory() as folder:
        path = Path(folder) / name
        path.write_bytes(text.encode("utf-8", "surrogatepass"))
        try:
            result = check_history(path)
        except InputUnusable:
            return
    assert result.reads + result.writes > 0


@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text(), lambda inner: st.lists(inner, max_size=4)))
@settings(max_examples=examples(gate=12, full=60), deadline=None)
def test_edn_values_come_back(value: Any) -> None:
    assert read_edn(_edn(value)) == value


def _edn(value: Any) -> str:
    if isinstance(value, list):
        return f"[{' '.join(map(_edn, value))}]"
    if value is None or isinstance(value, bool):
        return {None: "nil", True: "true", False: "false"}[value]
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) else str(value)


# ------------------------------------------------------------------------------------------------ oracle


@settings(max_examples=examples(gate=40, full=200), deadline=None)
@given(small() | passed_on())
def test_verdicts_agree_with_trying_every_order(sessions: list[list[Txn]]) -> None:
    expected = oracle(sessions)

    result = judge_history(as_text(sessions), "h")

    future = any(finding.kind in ("future-read", "own-write-missed") for finding in result.findings)
    if expected is None or future:
        assert CC in violated(result)
    else:
        assert violated(result) == expected


def test_spark_finds_what_one_process_finds(spark: SparkSession, limits) -> None:
    names = ["awdit_causal_generated_l100e1000sqrt.txt", "awdit_read-committed_generated_l100e1000sqrt.txt"]
    alone = [check_history(DATA / name) for name in names]
    limits(judge, SPARK_ROWS=0)

    together = [check_history(DATA / name) for name in names]

    assert [(r.verdict, r.counts) for r in together] == [(r.verdict, r.counts) for r in alone]
    assert together[1].findings == alone[1].findings
