"""Mutations that are drawn at random, to measure how many faults the simulator and the tests find.

`python -m chaos.sites.mutants` changes a comparison, drops a statement or swaps two operands in a copy of the product,
one at a time. It prints each mutant with who has found it. A survivor may be harmless, so the figures are no verdict:
read the survivors, and give each kind that can change an answer or lose data a check.

A *survey* first runs all plans and tests once, with `probes` in place of the mutants. A mutant then gets only runs
in which it changes a step, and only until one of these fails. `chaos.groups.mutants` runs the same command with
its own `Simulator`.
"""

from __future__ import annotations

import argparse
import ast
import itertools
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from chaos.planting import PRODUCT, environment_with, outcomes, plant
from chaos.sites import probes
from chaos.sites.plan import ALL_DRILLS, Plan, draw
from chaos.sites.planted import Planted
from harness.processes import ROOT, RunError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

TESTS_S: Final = 8
"""A mutant gets the quickest of its tests, as many as took so long in the survey."""
HANG_S: Final = 20 * TESTS_S
"""Tests that take longer have met a mutant that hangs."""
SHOWN_CHARACTERS: Final = 150
FOCUSES: Final = ("homes", "places", "expiry"), ("exact", "expiry"), ("places", "strict place", "small backlog")
"""The plans of a survey have these features in turn, beside those that they draw."""


class Area(NamedTuple):
    """Code to mutate, with the tests that concern it."""

    files: tuple[str, ...]
    tests: tuple[str, ...]


class Mutant(NamedTuple):
    """A fault, with the node that it changes and the source of what stands there instead."""

    fault: Planted
    span: probes.Span
    replacement: str
    area: Area

    @property
    def is_in_core(self) -> bool:
        """Whether its file is compiled. The store then runs as plain Python, with other schedules."""
        return (PRODUCT / self.fault.file).with_suffix(".pxd").exists()


class Simulator(NamedTuple):
    """A simulator, with the code that it tests."""

    module: str
    areas: dict[str, Area]
    plans: Callable[[], Iterator[msgspec.Struct]]
    """Yields the plans of a survey."""


class Survey(NamedTuple):
    """The plans and the tests that pass without a mutant, each with its hits."""

    module: str
    plans: dict[Path, dict[str, int]]
    tests: list[dict[str, Any]]


AREAS: Final = {
    "homes": Area(("store/engine/homes/*.py",), ("store/engine", "store/server/remote")),
    "places": Area(("store/engine/places/*.py",), ("store/engine", "store/server/remote", "store/server/recovery")),
    "merges": Area(("store/data/types/cells.py", "store/data/forms/key.py"), ("store/data",)),
    "repair": Area(
        ("store/data/replication/repair.py", "protocols/tcb_dynamic/delivery/repair.py"),
        ("store/data", "protocols/tcb_dynamic"),
    ),
    "journal": Area(("runtime/journal/*.py",), ("runtime/journal", "runtime/hosts")),
}
_OTHER_COMPARISON: Final[dict[type[ast.cmpop], ast.cmpop]] = {
    ast.Lt: ast.LtE(), ast.LtE: ast.Lt(), ast.Gt: ast.GtE(), ast.GtE: ast.Gt(),
    ast.Eq: ast.NotEq(), ast.NotEq: ast.Eq(), ast.In: ast.NotIn(), ast.NotIn: ast.In(),
}  # fmt: skip


def replacements(node: ast.AST) -> Iterator[str]:
    """Yield the source of each mutation of one node."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]) if type(operator) in _OTHER_COMPARISON:
            yield ast.unparse(ast.Compare(left, [_OTHER_COMPARISON[type(operator)]], [right]))
            if isinstance(operator, probes.ORDERS):
                yield ast.unparse(ast.Compare(right, [operator], [left]))
        case ast.BinOp(left=left, op=ast.Sub() | ast.FloorDiv() as operator, right=right):
            yield f"({ast.unparse(ast.BinOp(right, operator, left))})"
        case ast.Expr(value=ast.Call() as call) if not ast.unparse(call).startswith("logger."):
            yield "pass"
        case ast.AugAssign() | ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            yield "pass"


def mutants_of(file: Path, area: Area) -> Iterator[Mutant]:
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
            yield Mutant(Planted(name, path, source, before + new + after), probes.span_of(node), new, area)


def draw_mutants(areas: list[Area], count: int, seed: int) -> list[Mutant]:
    """Draw mutants of different nodes, from each area in turn."""
    chance = random.Random(seed)
    stocks = []
    for area in areas:
        files = sorted(file for pattern in area.files for file in PRODUCT.glob(pattern))
        stock = [mutant for file in files for mutant in mutants_of(file, area)]
        chance.shuffle(stock)
        stocks.append(list({(each.fault.file, each.span): each for each in stock}.values()))
    return [stocks[turn % len(stocks)][turn // len(stocks)] for turn in range(count)]


def short_plans() -> Iterator[Plan]:
    """Yield the plans of a survey. They are cheap: three sites, half of the steps, and no replica of the library."""
    focuses = itertools.cycle(FOCUSES)
    for seed in itertools.count(1):
        if len(draw(seed).sites) == 3:
            plan = replace(draw(seed, next(focuses)), drills=ALL_DRILLS)
            clients = tuple(replace(client, steps=client.steps // 2) for client in plan.clients)
            yield replace(plan, clients=clients, features=tuple(each for each in plan.features if each != "library"))


def _pytest(product: Path, *arguments: str, timeout: float | None = None) -> int:
    """Run tests that need no child process with the package in `product`, and return pytest's status."""
    line = [sys.executable, "-m", "pytest", "--quick", "-p", "no:cacheprovider", *arguments]
    environment = environment_with(product) | {probes.REPORT_VARIABLE: str(product / "report")}
    return subprocess.run(line, cwd=ROOT, env=environment, capture_output=True, timeout=timeout, check=False).returncode


def survey(module: str, mutants: list[Mutant], plans: list[Path], *, with_tests: bool) -> Survey:
    """Run plans and tests on a copy of the product that has a probe for each mutant."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        shutil.copytree(PRODUCT, folder / PRODUCT.name)
        for file in {each.fault.file for each in mutants}:
            mutations = {each.span: (each.fault.name, each.replacement) for each in mutants if each.fault.file == file}
            (folder / PRODUCT.name / file).write_text(probes.probed((PRODUCT / file).read_text(), mutations))
        results = zip(plans, outcomes(folder, *plans, module=module) if plans else [], strict=True)
        hits = {}
        for plan, outcome in results:
            if outcome["failures"]:
                print(
                    f"plan {plan.stem} is left out, since it fails without a mutant: {outcome['failures']}", flush=True
                )
            else:
                hits[plan] = outcome["counts"]
        (folder / "report").touch()
        if with_tests:
            folders = sorted({f"tests/{each}" for mutant in mutants for each in mutant.area.tests})
            _pytest(folder, "-p", probes.__name__, *folders)
        return Survey(module, hits, [json.loads(line) for line in (folder / "report").read_text().splitlines()])


def _ask_simulator(name: str, product: Path, surveyed: Survey, most_plans: int) -> tuple[bool, str]:
    """Return whether the simulator finds the mutant in `product`, and a few words on how."""
    reaching = [plan for plan, hits in surveyed.plans.items() if name in hits]
    chosen = sorted(reaching, key=lambda plan: -surveyed.plans[plan][name])[:most_plans]
    if not chosen:
        return False, "no plan reaches it"
    try:
        results = outcomes(product, "--until-failure", *chosen, module=surveyed.module)
    except RunError:
        return True, "the simulator cannot start"
    failures = results[-1]["failures"]
    # A mutant also shifts the schedule, so a reader must see whether the first failure is its own.
    found = next((f"{kind}: {text:.{SHOWN_CHARACTERS}}" for kind, text in failures.items()), "nothing")
    return bool(failures), f"{len(results)} of the {len(reaching)} plans that reach it: {found}"


def _ask_tests(name: str, product: Path, surveyed: Survey) -> tuple[bool, str]:
    """Return whether the tests find the mutant in `product`, and a few words on how."""
    reaching = sorted((each for each in surveyed.tests if name in each["hits"]), key=lambda each: each["seconds"])
    if not reaching:
        return False, "no test reaches it"
    began = itertools.accumulate((each["seconds"] for each in reaching), initial=0)
    chosen = [each["test"] for each, at in zip(reaching, began, strict=False) if at < TESTS_S]
    how = f"{len(chosen)} of the {len(reaching)} tests that reach it"
    try:
        return _pytest(product, "-x", *chosen, timeout=HANG_S) == 1, how
    except subprocess.TimeoutExpired:
        return True, f"{how} hang"


def _parser(simulator: Simulator) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"python -m {simulator.module}.mutants", description=__doc__)
    add = parser.add_argument
    add("--count", type=int, default=60, help="how many mutants are drawn")
    add("--seed", type=int, default=1, help="another seed draws fresh mutants")
    add("--area", action="append", choices=simulator.areas, help="draw only from this; repeatable")
    add("--survey", type=int, default=24, help="the plans of the survey; a third as many for the compiled core")
    add("--plans", type=int, default=3, help="the most runs of the simulator for each mutant")
    add("--only", help="of the mutants that are drawn, run those whose name has a match of this regular expression")
    add("--no-tests", action="store_true", help="run only the simulator")
    add("--workers", type=int, default=os.cpu_count(), help="mutants at a time")
    return parser


def _judge(mutant: Mutant, surveyed: Survey, options: argparse.Namespace) -> list[str]:
    """Print a mutant's line, and return who has found the mutant."""
    name = mutant.fault.name
    with tempfile.TemporaryDirectory() as folder:
        plant(mutant.fault, Path(folder))
        verdicts = {"the simulator": _ask_simulator(name, Path(folder), surveyed, options.plans)}
        if not options.no_tests:
            verdicts["the tests"] = _ask_tests(name, Path(folder), surveyed)
    finders = [finder for finder, (is_found, _) in verdicts.items() if is_found]
    verdict = f"found by {' and '.join(finders)}" if finders else "SURVIVED"
    print(f"{name}: {verdict} ({', '.join(how for _, how in verdicts.values())})", flush=True)
    return finders


def main(simulator: Simulator) -> int:
    """Run the command, and return its exit status."""
    options = _parser(simulator).parse_args()
    areas = [simulator.areas[name] for name in options.area or simulator.areas]
    mutants = draw_mutants(areas, options.count, options.seed)
    mutants = [each for each in mutants if re.search(options.only or "", each.fault.name)]
    totals = Counter[str]()
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(options.workers) as pool:
        plans = [Path(folder, f"{seed}.json") for seed in range(1, options.survey + 1)]
        for file, plan in zip(plans, simulator.plans(), strict=False):
            file.write_bytes(msgspec.json.encode(plan))
        for is_in_core, own_plans in ((False, plans), (True, plans[: len(plans) // 3])):
            if group := [each for each in mutants if each.is_in_core == is_in_core]:
                surveyed = survey(simulator.module, group, own_plans, with_tests=not options.no_tests)
                for finders in pool.map(_judge, group, itertools.repeat(surveyed), itertools.repeat(options)):
                    totals.update(finders)
    by_tests = "" if options.no_tests else f", and the tests {totals['the tests']}"
    print(f"of {len(mutants)} mutants the simulator has found {totals['the simulator']}{by_tests}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Simulator("chaos.sites", AREAS, short_plans)))
