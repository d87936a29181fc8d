"""Histories of transactions, and their brute-force oracle."""

import itertools
import json
from pathlib import Path

from hypothesis import strategies as st

from causalcast.audit.histories.guarantees import GUARANTEES
from causalcast.audit.histories.history import OK, ClientHistory, KeyRead, KeyWrite
from causalcast.audit.histories.judge import check_history
from causalcast.audit.histories.reading import Loaded
from causalcast.audit.histories.result import HistoryResult

RYW, MR, MW, WFR, CC = GUARANTEES


def check(tmp_path: Path, text: str, name: str = "h.txt") -> HistoryResult:
    path = tmp_path / name
    path.write_text(text)
    return check_history(path)


def ops(*rows: str) -> str:
    """Operations as `process type f value`, the value as JSON."""
    shaped = []
    for row in rows:
        process, kind, f, value = row.split(" ", 3)
        shaped.append({"process": int(process), "type": kind, "f": f, "value": json.loads(value)})
    return "\n".join(map(json.dumps, shaped))


def violated(result: HistoryResult) -> set[str]:
    return {name for name, judgement in result.guarantees.items() if judgement == "violated"}


Txn = list[tuple[str, str, int]]
"""Operations: r or w, key, value; the value 0 is the initial state."""


@st.composite
def small(draw: st.DrawFn) -> list[list[Txn]]:
    """Up to three sessions, five writes of unique values, some of them together in a transaction."""
    sessions: list[list[Txn]] = []
    written: dict[str, list[int]] = {"x": [], "y": []}
    for _ in range(draw(st.integers(1, 3))):
        session: list[Txn] = []
        for _ in range(draw(st.integers(1, 3))):
            txn: Txn = []
            for key in draw(st.lists(st.sampled_from("xy"), min_size=1, max_size=2, unique=True)):
                number = sum(map(len, written.values()))
                if number < 5 and draw(st.booleans()):
                    written[key].append(number + 1)
                    txn.append(("w", key, number + 1))
                else:
                    txn.append(("r", key, -1))
            session.append(txn)
        sessions.append(session)
    return [
        [
            [(k, key, v if k == "w" else draw(st.sampled_from([0, *written[key]]))) for k, key, v in txn]
            for txn in session
        ]
        for session in sessions
    ]


@st.composite
def passed_on(draw: st.DrawFn) -> list[list[Txn]]:
    """Two writes of x, one session that reads x and writes y, and readers of both: who follows whom."""
    seen = st.sampled_from([0, 1, 2])
    relay: list[Txn] = [[("r", "x", draw(seen))], [("w", "y", 3)]]
    first = [draw(st.sampled_from([0, 3])) for _ in range(2)]
    readers: list[list[Txn]] = [
        [[("r", "y", value)], [("r", "x", draw(seen))], [("r", "x", draw(seen))]] for value in first
    ]
    writers: list[list[Txn]] = [[[("w", "x", 1)], [("w", "x", 2)]]]
    if draw(st.booleans()):
        writers = [[[("w", "x", 1)]], [[("w", "x", 2)]]]
    return [*writers, relay, *readers]


def oracle(sessions: list[list[Txn]]) -> set[str] | None:
    """Try every order of the writing transactions; `None` where happens-before itself goes round."""
    txns = [(s, t) for s, session in enumerate(sessions) for t in range(len(session))]
    at = {txn: i for i, txn in enumerate(txns)}
    body = [sessions[s][t] for s, t in txns]
    writer = {(key, value): i for i, txn in enumerate(body) for kind, key, value in txn if kind == "w"}
    before = {(at[s, t], at[s, u]) for s, t in txns for u in range(t + 1, len(sessions[s]))}
    before |= {
        (writer[key, value], i)
        for i, txn in enumerate(body)
        for kind, key, value in txn
        if kind == "r" and value and writer[key, value] != i
    }
    closed = False
    while not closed:
        more = {(a, d) for a, b in before for c, d in before if b == c} - before
        before |= more
        closed = not more
    if any((i, i) in before for i in range(len(txns))):
        return None
    writes = {key: {i for i, txn in enumerate(body) if any(k == "w" and x == key for k, x, _ in txn)} for key in "xy"}
    reads = [
        (i, key, writer[key, value] if value else -1)
        for i, txn in enumerate(body)
        for kind, key, value in txn
        if kind == "r"
    ]

    def observed(i: int) -> set[int]:
        s, t = txns[i]
        mine = {at[s, u] for u in range(t + 1)}
        return {source for j, _, source in reads if j in mine and source >= 0 and txns[source][0] != s}

    def returned(s: int, upto: int, key: str) -> list[int]:
        """What session `s` read of the key in its transactions up to `upto`, the last of it."""
        seen = [source for j, k, source in reads if k == key and source >= 0 and txns[j][0] == s and txns[j][1] <= upto]
        return seen[-1:]

    def demanded(i: int, key: str) -> dict[str, set[int]]:
        s, t = txns[i]
        follow: set[int] = set()
        for session in {txns[w][0] for w in observed(i)}:
            follow.update(returned(session, max(txns[w][1] for w in observed(i) if txns[w][0] == session), key))
        return {
            RYW: {w for w in writes[key] if txns[w][0] == s and txns[w][1] < t},
            MR: set(returned(s, t - 1, key)),
            MW: {w for w in writes[key] for o in observed(i) if txns[w][0] == txns[o][0] and txns[w][1] < txns[o][1]},
            WFR: follow,
            CC: {w for w in writes[key] if (w, i) in before},
        }

    needs = [(source, demanded(i, key)) for i, key, source in reads]
    broken = set(GUARANTEES)
    everything = sorted(writes["x"] | writes["y"])
    for order in itertools.permutations(everything):
        place = {w: n for n, w in enumerate(order)}
        if any((a, b) in before and place[a] > place[b] for a, b in itertools.combinations(everything, 2)):
            continue
        if any((b, a) in before and place[b] > place[a] for a, b in itertools.combinations(everything, 2)):
            continue
        place[-1] = -1
        for guarantee in tuple(broken):
            if all(place[w] <= place[source] for source, must in needs for w in must[guarantee]):
                broken.discard(guarantee)
    return broken


def as_text(sessions: list[list[Txn]]) -> Loaded:
    history = ClientHistory("register")
    line = 0
    for number, session in enumerate(sessions):
        for txn in session:
            line += 1
            steps = [KeyWrite(k, str(v)) if kind == "w" else KeyRead(k, (str(v),) if v else ()) for kind, k, v in txn]
            history.add(str(number), OK, line, steps)
    return Loaded(history)
