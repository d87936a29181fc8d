"""The sample of findings is the same whatever process comes first, and the file has them all."""

import random
from collections import Counter
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest

from causalcast.audit.broadcasts import stages
from causalcast.audit.broadcasts.causality.clock import Clock
from causalcast.audit.broadcasts.checks.violations import KINDS, ProcessViolations
from causalcast.audit.broadcasts.findings import file as findings_file
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.collection import SAMPLE, Collection
from causalcast.audit.broadcasts.findings.file import FindingsFile
from causalcast.audit.broadcasts.logs.bundles import bundle
from tests.audit.local import judge, table


def replays(processes: int) -> tuple[Clock, list[ProcessViolations]]:
    """Of processes that miss ten of thirty messages each."""
    rows: list[dict[str, Any]] = [
        {"process": "s", "seq": n, "event": "broadcast", "origin": "s", "counter": n} for n in range(1, 31)
    ]
    for number in range(processes):
        for seq, n in enumerate([n for n in range(1, 31) if n % 3 != number % 3], 1):
            rows.append({"process": f"p{number:02}", "seq": seq, "event": "deliver", "origin": "s", "counter": n})
    judged = stages.judge(bundle(table(rows)))
    return judged.known.clock, judged.faulty


def test_a_full_sample_holds_what_comes_first_in_whatever_order_processes_come() -> None:
    clock, found = replays(90)
    every: list[ViolationCase] = []
    for result in found:
        alone = Collection(clock)
        alone.add(result)
        every += alone.sample()
    kinds = Counter(case.kind for case in every)
    assert min(kinds.values()) > 4 * SAMPLE
    ordered = sorted(every, key=lambda case: case.order)
    first = [case for kind in kinds for case in [each for each in ordered if each.kind == kind][:SAMPLE]]

    for seed in range(4):
        random.Random(seed).shuffle(found)
        collection = Collection(clock)
        for result in found:
            collection.add(result)

        assert collection.sample() == sorted(first, key=lambda case: case.order)
        assert collection.counts == kinds
        assert collection.roots == Counter(case.kind for case in every if case.root)


def test_the_file_has_all_findings_in_their_order(tmp_path: Path, limits) -> None:
    limits(findings_file, AT_ONCE=7)
    clock, found = replays(40)
    with FindingsFile(tmp_path / "findings.parquet") as file:
        collection = Collection(clock, file)
        for result in found:
            collection.add(result)
            for cases in collection.all_cases(result):
                file.add(cases)

    rows = pq.read_table(tmp_path / "findings.parquet").to_pylist()
    assert Counter(row["kind"] for row in rows) == collection.counts
    order = [(row["process"], KINDS.index(row["kind"]), row["seq"] or 0) for row in rows]
    assert order == sorted(order)
    assert pq.ParquetFile(tmp_path / "findings.parquet").num_row_groups > 10


def test_a_file_that_was_not_finished_takes_the_place_of_no_other(tmp_path: Path) -> None:
    path = tmp_path / "findings.parquet"
    with FindingsFile(path):
        pass
    before = path.read_bytes()
    with pytest.raises(KeyError), FindingsFile(path):
        raise KeyError

    assert path.read_bytes() == before


def test_the_first_root_of_a_culprit_explains_what_follows_from_it() -> None:
    def row(process: str, seq: int, event: str, origin: str, counter: int) -> dict[str, Any]:
        return {"process": process, "seq": seq, "event": event, "origin": origin, "counter": counter}

    # B delivers a:2 and a:3 before a:1, and that three times.
    rows = [row("a", number, "broadcast", "a", number) for number in (1, 2, 3)]
    rows += [row("b", seq, "deliver", "a", number) for seq, number in enumerate((2, 3, 1, 1, 1), start=1)]
    found = [(case.kind, case.at, case.explains) for case in judge(rows) if case.root]

    assert sorted(found) == [("duplicate", 4, 1), ("duplicate", 5, 0), ("fifo-order", 1, 0)]
