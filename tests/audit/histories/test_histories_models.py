"""Client histories: the choice of a model, initial values, Jepsen's log lines, and Maelstrom's broadcast."""

import itertools
import json
import random
from pathlib import Path
from typing import Any

import pytest

from causalcast.audit.errors import InputUnusable
from causalcast.audit.histories.judge import check_history, judge_history
from causalcast.audit.histories.result import HistoryResult
from tests.audit.histories.history_command import run
from tests.audit.histories.transactions import CC, MR, RYW, Txn, as_text, ops, violated
from tests.effort import examples


def check(tmp_path: Path, text: str, name: str = "h.json", **options: Any) -> HistoryResult:
    (tmp_path / name).write_bytes(text.encode())
    return check_history(tmp_path / name, **options)


# ------------------------------------------------------------------------------------------------------------ models


@pytest.mark.parametrize(
    "text",
    [
        ops("0 ok write 1", "1 ok write 2", "0 ok read 2", "1 ok read 1"),
        ops(
            *(f'{p} ok txn [["append","k",{p}]]' for p in (0, 1)),
            '0 ok txn [["r","k",[0,1]]]',
            '1 ok txn [["r","k",[1,0]]]',
        ),
    ],
    ids=["register", "list"],
)
def test_sites_that_apply_concurrent_writes_as_they_come_are_a_causal_memory_that_does_not_converge(
    text: str, tmp_path: Path
) -> None:
    converging = check(tmp_path, text)
    done = run("history", str(tmp_path / "h.json"), "--model", "causal-memory")

    assert (converging.verdict, converging.consistency) == ("fail", "causal-convergence")
    assert "--model causal-memory" in converging.notes[-1]
    assert done.returncode == 0
    assert "causal-memory): every guarantee holds" in done.stdout


def test_a_session_of_a_causal_memory_must_keep_to_its_order(tmp_path: Path) -> None:
    text = ops("0 ok write 1", "1 ok write 2", "2 ok read 1", "2 ok read 2", "2 ok read 1")

    result = check(tmp_path, text, model="causal-memory")

    assert violated(result) == {MR, CC}
    assert [(finding.property, finding.kind) for finding in result.findings] == [(MR, "conflicting-order")]


def test_a_history_may_converge_and_be_no_causal_memory(tmp_path: Path) -> None:
    text = "w z 1\n-\nw x 1\n-\nw y 1\n=\nw x 2\n-\nr z 0\n-\nr y 1\n-\nr x 2"

    assert check(tmp_path, text, "h.txt", initial=0).verdict == "pass"
    assert check(tmp_path, text, "h.txt", initial=0, model="causal-memory").findings[0].kind == "initial-read"


def is_causal_memory(sessions: list[list[Txn]]) -> bool:
    """Try, for each session, every causal order of its transactions and all writing ones."""
    txns = [(s, txn) for s, session in enumerate(sessions) for txn in session]
    writer = {(key, value): i for i, (_, txn) in enumerate(txns) for kind, key, value in txn if kind == "w"}
    before = {(i, j) for i, j in itertools.combinations(range(len(txns)), 2) if txns[i][0] == txns[j][0]}
    before |= {(writer[k, v], i) for i, (_, txn) in enumerate(txns) for kind, k, v in txn if kind == "r" and v}
    while more := {(a, d) for a, b in before for c, d in before if b == c} - before:
        before |= more

    def can_go_on(session: int, left: frozenset[int], state: dict[str, int]) -> bool:
        return not left or any(
            can_go_on(session, left - {i}, state | {key: value for kind, key, value in txns[i][1] if kind == "w"})
            for i in left
            if not any((j, i) in before for j in left)
            and (txns[i][0] != session or all(state.get(k, 0) == v for kind, k, v in txns[i][1] if kind == "r"))
        )

    writing = set(writer.values())
    return all(
        can_go_on(s, frozenset(i for i, (owner, _) in enumerate(txns) if owner == s or i in writing), {})
        for s in range(len(sessions))
    )


def replicated(rng: random.Random) -> list[list[Txn]]:
    """Sites apply each other's writes in the order of each writer, and now and then a read returns any value."""
    sites = range(rng.randint(2, 3))
    sessions: list[list[Txn]] = [[] for _ in sites]
    states: list[dict[str, int]] = [{} for _ in sites]
    queues: dict[tuple[int, int], list[dict[str, int]]] = {pair: [] for pair in itertools.permutations(sites, 2)}
    written: dict[str, list[int]] = {key: [0] for key in "xyz"[: rng.randint(1, 3)]}
    for value in range(1, rng.randint(6, 14)):
        site = rng.choice(sites)
        for (_, to), queue in queues.items():
            while to == site and queue and rng.random() < 0.4:
                states[site] |= queue.pop(0)
        txn: Txn = []
        for key in rng.sample(list(written), min(len(written), rng.choice([1, 1, 1, 2]))):
            if rng.random() < 0.4 and sum(map(len, written.values())) < len(written) + 6:
                txn.append(("w", key, value))
                written[key].append(value)
            else:
                txn.append(("r", key, rng.choice(written[key]) if rng.random() < 0.2 else states[site].get(key, 0)))
        sessions[site].append(txn)
        states[site] |= (writes := {key: value for kind, key, _ in txn if kind == "w"})
        for other in set(sites) - {site}:
            queues[site, other].append(writes)
    return sessions


def test_causal_memory_agrees_with_trying_every_order_for_every_session() -> None:
    outcomes = set()
    for seed in range(examples(gate=120, full=400)):
        sessions = replicated(random.Random(seed))
        memory, converging = (
            judge_history(as_text(sessions), "h", model=m).verdict != "fail" for m in ("causal-memory", None)
        )

        assert memory == is_causal_memory(sessions), seed
        outcomes.add((memory, converging))
    assert outcomes >= {(True, True), (True, False), (False, False)}


# ---------------------------------------------------------------------------------------------------- initial values


@pytest.mark.parametrize(
    ("text", "initial", "kind"),
    [
        (ops("0 ok write 1", "0 ok read 1", "0 ok read 99"), "nil", "phantom-read"),
        (ops("0 ok read 0", "0 ok write 1", "0 ok read 1", "0 ok read 99"), "0", "phantom-read"),
        (ops("0 ok read 0", "0 ok write 1", "0 ok read 0", "0 ok write 2", "0 ok read 2"), "0", "initial-read"),
        (ops('0 ok txn [["append","x",1]]', '0 ok txn [["r","x",[1,77]]]'), "[]", "phantom-read"),
        (ops("0 ok add 1", "0 ok read [1,77]"), "null", "phantom-read"),
    ],
)
def test_what_nobody_wrote_is_undecided_and_fails_once_the_start_is_known(
    text: str, initial: str, kind: str, tmp_path: Path
) -> None:
    unknown = check(tmp_path, text)
    done = run("history", str(tmp_path / "h.json"), "--initial", initial, "--json")

    assert (unknown.verdict, unknown.guarantees[RYW]) == ("undecided", "not judged")
    assert (done.returncode, [finding["kind"] for finding in json.loads(done.stdout)["findings"]]) == (1, [kind])


def test_the_initial_value_may_be_read_first_and_written_again(tmp_path: Path) -> None:
    first = ("0 ok read-init 0", "0 ok write 1", "1 ok read 0", "1 ok read 1")

    assert check(tmp_path, ops(*first), initial=0).verdict == "pass"
    assert check(tmp_path, ops(*first, "0 ok write 0", "1 ok read 0"), initial=0).verdict == "pass"
    assert check(tmp_path, ops(*first, "1 ok read 0", "1 ok write 0"), initial=0).verdict == "undecided"


def test_an_operation_that_was_set_aside_may_have_written_the_value(tmp_path: Path) -> None:
    text = ops("0 ok write 1", "0 ok read 1", "1 ok increment 1", "0 ok read 2")

    assert check(tmp_path, text, initial="nil").verdict == "undecided"


@pytest.mark.parametrize(
    ("text", "options", "cause"),
    [
        (ops("0 ok write 1"), {"initial": "[1"}, "cannot be read"),
        (ops("0 ok add 1"), {"initial": "3"}, "a set cannot begin with 3"),
        (ops("0 ok write 1"), {"model": "reliable-broadcast"}, "this is a register"),
        (ops("0 ok write 1"), {"model": "linearizable"}, "no model 'linearizable'"),
    ],
)
def test_options_that_do_not_fit_are_refused(text: str, options: dict[str, str], cause: str, tmp_path: Path) -> None:
    with pytest.raises(InputUnusable, match=cause):
        check(tmp_path, text, **options)


# ------------------------------------------------------------------------------------------------ log lines, Maelstrom

STALE = [
    "0\t:invoke\t:write\t1",
    "0\t:ok\t:write\t1",
    ":nemesis\t:info\t:start\t#object[java.lang.Object 0x1 {",
    "1\t:invoke\t:write\t3",
    "1\t:info\t:write\t3\tindeterminate: Read timed out [",
    "0\t:invoke\t:cas\t[1 2]",
    "0\t:ok\t:cas\t[1 2]\tsql: OK",
    "0\t:invoke\t:read\tnil",
    "0\t:ok\t:read\t1",
]


@pytest.mark.parametrize(
    ("name", "shape"),
    [
        ("history.txt", "{}"),
        ("history.txt", "7\t{}\r"),
        ("out.log", "INFO  jepsen.util - {}"),
        ("out.log", "\x1b[34mINFO\x1b[0m [2021-02-24 17:19:12,535] jepsen worker 2 - jepsen.util {}\x1b[0m"),
        ("jepsen.log", "2024-01-06 15:07:52,664{{GMT}}\tINFO\t[jepsen worker 0] jepsen.print: {}"),
    ],
)
@pytest.mark.parametrize("apart", ["\t", "   "])
def test_operations_are_found_among_the_lines_of_a_log(name: str, shape: str, apart: str, tmp_path: Path) -> None:
    lines = ["INFO  jepsen.core - Worker 0 starting", *(shape.format(line.replace("\t", apart)) for line in STALE)]
    analysis = ["{:op {:process 0,", "      :type :ok :f :read :value 5}}"]

    result = check(tmp_path, "\n".join(lines + analysis), name)

    assert (violated(result), result.unjudged, result.transactions) == ({RYW, CC}, (), 4)
    assert f"{name}:10)" in result.findings[0].witness[-1]


def test_a_line_that_is_cut_off_leaves_the_verdict_open(tmp_path: Path) -> None:
    assert check(tmp_path, "\n".join([*STALE[:6], "0\t:ok\t:cas\t[1"]), "a.log").verdict == "undecided"


def maelstrom(*finals: str, wait: bool = True) -> str:
    """Nodes 0 and 1 broadcast 0 to 2, and a read that is merely late shows 2 without 0; 3 times out and 4 fails."""
    steps = [(0, "ok", "broadcast", "0"), (1, "ok", "broadcast", "1"), (0, "ok", "broadcast", "2")]
    steps += [(1, "ok", "read", "[1 2]"), (2, "info", "broadcast", "3"), (0, "fail", "broadcast", "4")]
    ends = [(node, "fail" if value == "nil" else "ok", "read", value) for node, value in enumerate(finals)]

    def lines(some: list[tuple[int, str, str, str]]) -> str:
        return "".join(
            f"{process}\t:invoke\t:{f}\t{'nil' if f == 'read' else value}\n{process}\t:{kind}\t:{f}\t{value}\n"
            for process, kind, f, value in some
        )

    return lines(steps) + "INFO jepsen.generator.interpreter Waiting for recovery...\n" * wait + lines(ends)


@pytest.mark.parametrize("wait", [True, False])
@pytest.mark.parametrize(
    ("finals", "verdict", "counts"),
    [
        (("[0 1 2]", "(2 1 0)"), "pass", {}),
        (("[0 1 2 3]", "[0 1 2 3]"), "pass", {}),
        (("[1]", "[0 1 2]"), "fail", {"eventual-delivery": 2}),
        (("[0 1 2]", "[0 1 2 3]"), "fail", {"eventual-delivery": 1}),
        (("[0 1 2 2]", "[0 1 2]"), "fail", {"no-duplication": 1}),
        (("[0 1 2 4]", "[0 1 2 99]"), "fail", {"no-creation": 2}),
        (("[0 1 2]", "nil"), "undecided", {}),
        ((), "undecided", {}),
    ],
)
def test_broadcasts_must_reach_every_node_in_the_end(
    finals: tuple[str, ...], verdict: str, counts: dict[str, int], wait: bool, tmp_path: Path
) -> None:
    result = check(tmp_path, maelstrom(*finals, wait=wait), "jepsen.log")

    assert (result.consistency, result.verdict, result.counts) == ("reliable-broadcast", verdict, counts)


def test_the_order_of_broadcasts_is_judged_on_request(tmp_path: Path) -> None:
    result = check(tmp_path, maelstrom("[0 1 2]", "[0 1 2]"), "jepsen.log", model="causal-memory")

    assert (violated(result), result.guarantees["eventual-delivery"]) == ({"monotonic-writes", CC}, "holds")


def test_only_marked_reads_are_final_where_any_is(tmp_path: Path) -> None:
    text = """{:process 0, :type :ok, :f :broadcast, :value 0}
              {:process 1, :type :ok, :f :read, :value []}
              {:process 0, :type :ok, :f :read, :value [0], :final? true}"""

    assert check(tmp_path, text, "history.edn").verdict == "pass"
    assert check(tmp_path, text.replace(", :final? true", ""), "history.edn").verdict == "fail"
