"""Mutations that are drawn at random, to measure how many faults the simulator and the tests find.

`python -m chaos.sites.mutants` changes a comparison, drops a statement or swaps two operands in a copy of the product,
one at a time. It prints each mutant with who has found it. A survivor may be harmless, so the figures are no verdict:
read the survivors, and give each kind that can change an answer or lose data a check.
"""

from __future__ import annotations

import argparse
import ast
import os
import random
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from chaos.sites.planted import PRODUCT, Planted, plant, search
from harness.processes import ROOT, RunError

if TYPE_CHECKING:
    from collections.abc import Iterator

TESTS_S: Final = 900
"""Tests that take longer have met a mutant that hangs."""


class Area(NamedTuple):
    """Code to mutate, with the features of the plans and the tests that concern it."""

    files: tuple[str, ...]
    features: tuple[str, ...]
    tests: tuple[str, ...]


AREAS: Final = {
    "homes": Area(
        ("store/engine/homes/*.py",), ("homes", "exact", "expiry"), ("store/engine/homes", "store/server/remote")
    ),
    "places": Area(
        ("store/engine/places/*.py",),
        ("places", "strict place"),
        ("store/engine", "store/server/remote", "store/server/recovery"),
    ),
    "merges": Area(("store/data/types/cells.py", "store/data/forms/key.py"), ("expiry",), ("store/data",)),
    "repair": Area(
        ("store/data/replication/repair.py", "protocols/tcb_dynamic/delivery/repair.py"),
        ("expiry", "small backlog"),
        ("store/data", "protocols/tcb_dynamic"),
    ),
    "journal": Area(("runtime/journal/*.py",), (), ("runtime/journal", "runtime/hosts")),
}
_OTHER_COMPARISON: Final[dict[type[ast.cmpop], ast.cmpop]] = {
    ast.Lt: ast.LtE(), ast.LtE: ast.Lt(), ast.Gt: ast.GtE(), ast.GtE: ast.Gt(),
    ast.Eq: ast.NotEq(), ast.NotEq: ast.Eq(), ast.In: ast.NotIn(), ast.NotIn: ast.In(),
}  # fmt: skip
_ORDERS: Final = ast.Lt, ast.LtE, ast.Gt, ast.GtE


def replacements(node: ast.AST) -> Iterator[str]:
    """Yield the source of each mutation of one node."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]) if type(operator) in _OTHER_COMPARISON:
            yield ast.unparse(ast.Compare(left, [_OTHER_COMPARISON[type(operator)]], [right]))
            if isinstance(operator, _ORDERS):
                yield ast.unparse(ast.Compare(right, [operator], [left]))
        case ast.BinOp(left=left, op=ast.Sub() | ast.FloorDiv() as operator, right=right):
            yield f"({ast.unparse(ast.BinOp(right, operator, left))})"
        case ast.Expr(value=ast.Call() as call) if not ast.unparse(call).startswith("logger."):
            yield "pass"
        case ast.AugAssign() | ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            yield "pass"


def mutants_of(file: Path, features: tuple[str, ...]) -> Iterator[Planted]:
    """Yield every mutant of the functions in a file. Constructors are spared, since their mutants only crash."""
    source = file.read_text()
    lines = source.encode().splitlines(keepends=True)  # the columns of nodes count bytes
    functions = [
        each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    nodes = dict.fromkeys(node for each in functions if each.name != "__init__" for node in ast.walk(each))
    for node in nodes:
        for new in replacements(node):
            assert isinstance(node, ast.expr | ast.stmt)
            assert node.end_lineno is not None
            before = b"".join([*lines[: node.lineno - 1], lines[node.lineno - 1][: node.col_offset]]).decode()
            after = b"".join([lines[node.end_lineno - 1][node.end_col_offset :], *lines[node.end_lineno :]]).decode()
            path = str(file.relative_to(PRODUCT))
            name = f"{path}:{node.lineno}: {ast.unparse(node):.70} -> {new:.70}"
            yield Planted(name, path, source, before + new + after, features)


def draw_mutants(areas: list[str], count: int, seed: int) -> list[tuple[Area, Planted]]:
    """Draw different mutants, from each area in turn."""
    chance = random.Random(seed)
    stocks = []
    for area in map(AREAS.__getitem__, areas):
        files = sorted(file for pattern in area.files for file in PRODUCT.glob(pattern))
        stock = [(area, mutant) for file in files for mutant in mutants_of(file, area.features)]
        chance.shuffle(stock)
        stocks.append(stock)
    return [stocks[turn % len(stocks)].pop() for turn in range(count)]


def _simulator_finds(mutant: Planted, seeds: int) -> bool:
    try:
        return bool(search(mutant, seeds))
    except RunError:  # the mutant has ended the simulator
        return True


def _tests_find(mutant: Planted, area: Area) -> bool:
    with tempfile.TemporaryDirectory() as folder:
        plant(mutant, Path(folder))
        line = [
            sys.executable,
            "-m",
            "pytest",
            "-x",
            "-p",
            "no:cacheprovider",
            *(f"tests/{each}" for each in area.tests),
        ]
        environment = os.environ | {"PYTHONPATH": folder}
        try:
            done = subprocess.run(line, cwd=ROOT, env=environment, capture_output=True, timeout=TESTS_S, check=False)
        except subprocess.TimeoutExpired:
            return True
        return done.returncode != 0


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.sites.mutants", description=__doc__)
    add = parser.add_argument
    add("--count", type=int, default=60, help="how many mutants are drawn")
    add("--seed", type=int, default=1, help="another seed draws fresh mutants")
    add("--area", action="append", choices=AREAS, help="draw only from this; repeatable")
    add("--plans", type=int, default=10, help="the most runs of the simulator for each mutant")
    add("--no-tests", action="store_true", help="run only the simulator")
    add("--workers", type=int, default=os.cpu_count(), help="mutants at a time")
    options = parser.parse_args()

    def finders(drawn: tuple[Area, Planted]) -> list[str]:
        area, mutant = drawn
        found = ["the simulator"] if _simulator_finds(mutant, options.plans) else []
        if not options.no_tests and _tests_find(mutant, area):
            found.append("the tests")
        print(f"{mutant.name}: {'found by ' + ' and '.join(found) if found else 'SURVIVED'}", flush=True)
        return found

    with ThreadPoolExecutor(options.workers) as pool:
        results = pool.map(finders, draw_mutants(options.area or list(AREAS), options.count, options.seed))
        totals = Counter(finder for found in results for finder in found)
    by_tests = "" if options.no_tests else f", and the tests {totals['the tests']}"
    print(f"of {options.count} mutants the simulator has found {totals['the simulator']}{by_tests}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
