"""One history in each form that Jepsen and AWDIT write, and what an operation that was set aside leaves open."""

import itertools
import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.histories.judge import check_history, judge_history
from tests.audit.histories.transactions import CC, RYW, Txn, as_text, check, ops, oracle, passed_on, small, violated
from tests.effort import examples
from tests.trace.inputs import SAVED


def invoked(*rows: str) -> str:
    """Operations as `process f value`, each invoked and completed."""
    return ops(*(row.replace(" ", f" {kind} ", 1) for row in rows for kind in ("invoke", "ok")))


@settings(max_examples=examples(gate=12, full=60), deadline=None)
@given(small() | passed_on(), st.sampled_from(list(SAVED)))
def test_every_form_has_the_same_verdict(
    tmp_path_factory: pytest.TempPathFactory, sessions: list[list[Txn]], saved: str
) -> None:
    txns = [(s, txn) for s, session in enumerate(sessions) for txn in session]
    named = [
        {"process": f"client-{s}", "type": ":ok", "f": "txn", "value": [[k, x, float(v) or None] for k, x, v in txn]}
        for s, txn in txns
    ]
    texts = {
        "plume.txt": "".join(f"{k}({x},{v},{s},{n})\n" for n, (s, txn) in enumerate(txns) for k, x, v in txn),
        "named.JSON": json.dumps(named, indent=1),
    }
    if all(len(txn) == 1 for _, txn in txns):
        texts["tuples.edn"] = '{:process :nemesis :type :info :value {["n1" 1] :ok}}\n' + "".join(
            f"{{:process {s} :type :{kind} :f :{'read' if k == 'r' else 'write'} :value [:{x} {v or 'nil'}]}}\n"
            for s, [(k, x, v)] in txns
            for kind in ("invoke", "ok")
        )
    clean = judge_history(as_text(sessions), "h")

    for name, text in texts.items():
        path = tmp_path_factory.getbasetemp() / name
        path.write_bytes(SAVED[saved](text))
        result = check_history(path)
        assert (result.verdict, result.counts, result.reads) == (clean.verdict, clean.counts, clean.reads), name


@settings(max_examples=examples(gate=20, full=100), deadline=None)
@given(st.lists(st.lists(st.tuples(st.sampled_from("rw"), st.integers(1, 2)), max_size=3), min_size=2, max_size=2))
def test_repeated_values_pass_only_if_some_choice_of_writes_does(given: list[list[tuple[str, int]]]) -> None:
    steps = [(s, kind, value) for s, session in enumerate(given) for kind, value in session]
    writes = {value: [n for n, step in enumerate(steps, 1) if step[1:] == ("w", value)] for value in (1, 2)}
    kept = [(n, s, kind, value) for n, (s, kind, value) in enumerate(steps, 1) if writes[value]]

    def sessions(values: tuple[int, ...]) -> list[list[Txn]]:
        return [[[(k, "x", v)] for (_, s, k, _), v in zip(kept, values, strict=True) if s == mine] for mine in (0, 1)]

    verdict = judge_history(as_text(sessions(tuple(step[3] for step in kept))), "h").verdict

    choices = itertools.product(*([n] if kind == "w" else writes[value] for n, _, kind, value in kept))
    assert verdict != ("fail" if any(oracle(sessions(choice)) == set() for choice in choices) else "pass")


@pytest.mark.parametrize(
    ("rows", "verdict"),
    [
        (["0 write 1", "0 write 2", "0 cas [2,1]", "0 read 1"], "pass"),
        (["0 write 1", "0 write 2", "0 cas [1,3]"], "fail"),
        (["0 write 1", "0 cas [1,2]", "0 read 1"], "fail"),
        (["0 write [7,1]", "0 write [8,1]", "0 cas [8,[1,2]]", "0 read [7,1]"], "pass"),
        (["0 read [7,null]", "0 add [7,1]", "0 add [8,2]", "0 read [7,[1]]"], "pass"),
        (["0 add [7,1]", "0 add [7,2]", "0 read [7,[1]]"], "fail"),
        (["0 write 1", "0 write 2", "1 decrement 1", "0 read 1"], "undecided"),
        (["0 write 1", "0 write null", "0 read null"], "undecided"),
        (["0 add 1", "1 remove 1", "0 read []"], "undecided"),
        (["0 write 1", "0 write 2", "0 read 1", "1 decrement 1"], "fail"),
        (["0 write [7,1]", "0 write [7,2]", "1 decrement [7,1]", "0 read [7,1]"], "undecided"),
        (["0 write [7,1]", "0 write [7,2]", "1 decrement [8,1]", "0 read [7,1]"], "fail"),
    ],
)
def test_compare_and_set_tuples_and_unknown_operations(rows: list[str], verdict: str, tmp_path: Path) -> None:
    result = check(tmp_path, invoked(*rows), "h.json")

    assert result.verdict == verdict
    assert result.guarantees[RYW] == {"pass": "holds", "fail": "violated", "undecided": "not judged"}[verdict]


def test_a_failed_compare_and_set_neither_read_nor_wrote(tmp_path: Path) -> None:
    text = ops("0 ok write 1", "0 ok write 2", "0 invoke cas [1,3]", "0 fail cas [1,3]", "0 ok read 2")

    assert check(tmp_path, text, "h.json").verdict == "pass"


def test_plume_marks_aborted_writes(tmp_path: Path) -> None:
    result = check(tmp_path, "w(1,5,0,-1)\nr(1,5,1,1)\n")

    assert (violated(result), result.findings[0].kind) == ({CC}, "aborted-read")
