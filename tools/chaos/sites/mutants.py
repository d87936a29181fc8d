"""Mutations that are drawn at random, to measure how many faults the simulator and the tests find.

`python -m chaos.sites.mutants` changes a comparison, drops a statement or swaps two operands in a copy of the product,
one at a time. It prints each mutant with who has found it. A survivor may be harmless, so the figures are no verdict:
read the survivors, and give each kind that can change an answer or lose data a check.

A *survey* first runs all plans and tests once, with `probes` in place of the mutants. A mutant then gets only runs
in which it changes a step, and only until one of these fails. `chaos.groups.mutants` runs the same command with
its own `Simulator`, and with other mutations.
"""

from __future__ import annotations

import argparse
import ast
import functools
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
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace
from pytest import ExitCode  # noqa: PT013

from chaos.planting import PRODUCT, environment_with, outcomes, plant
from chaos.sites import probes
from chaos.sites.plan import ALL_DRILLS, Plan, draw
from chaos.sites.planted import Planted
from harness.processes import ROOT, RunError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from chaos.conditions import Function

TESTS_S: Final = 20
"""A mutant gets the cheapest of its tests, as many as took so much CPU time in the survey."""
FIRST_TESTS: Final = 8
"""So many run first. They find most mutants, and pytest then need not collect the files of the others."""
SURVEYED_S: Final = 20
"""The survey leaves out a test that takes longer, in real time."""
HANG_S: Final = 3 * SURVEYED_S
"""A test that takes longer has met a mutant that hangs."""
SHOWN_CHARACTERS: Final = 150
FOCUSES: Final = ("homes", "places", "expiry"), ("exact", "expiry"), ("places", "strict place", "small backlog")
"""The plans of a survey have these features in turn, beside those that they draw."""


def small_changes(_module: str, function: Function) -> Iterator[tuple[ast.expr | ast.stmt, str]]:
    """Yield each node of a function that has a mutation, with that mutation's source."""
    for node in ast.walk(function):
        if isinstance(node, ast.expr | ast.stmt):
            yield from ((node, new) for new in replacements(node))


class Area(NamedTuple):
    """Code to mutate, with the tests that concern it."""

    files: tuple[str, ...]
    tests: tuple[str, ...]
    mutate: Callable[[str, Function], Iterator[tuple[ast.expr | ast.stmt, str]]] = small_changes
    """Takes the name of a module and one of its functions."""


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
    harmless: Mapping[str, str] = MappingProxyType({})
    """By a mutant's name, why no test can or need find it."""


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
        ("store/data/replication/repair.py", "protocols/tcb/delivery/repair.py"),
        ("store/data", "protocols/tcb"),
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
    """Yield every mutant of the functions in a file. Constructors are spared, since their mutants only crash.

    A name has no line number, so that it outlasts changes elsewhere in the file.
    """
    source = file.read_text()
    lines = source.encode().splitlines(keepends=True)  # the columns of nodes count bytes
    functions = [
        each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    found = {pair: each.name for each in functions if each.name != "__init__" for pair in area.mutate(file.stem, each)}
    path = str(file.relative_to(PRODUCT))
    uses = Counter[str]()
    for (node, new), function in found.items():
        assert node.end_lineno is not None
        before = b"".join([*lines[: node.lineno - 1], lines[node.lineno - 1][: node.col_offset]]).decode()
        after = b"".join([lines[node.end_lineno - 1][node.end_col_offset :], *lines[node.end_lineno :]]).decode()
        old = ast.unparse(node)
        name = f"{path}: {function}: {new if old in new else f'{old} -> {new}'}"
        uses[name] += 1
        name += f" #{uses[name]}" if uses[name] > 1 else ""
        yield Mutant(Planted(name, path, source, before + new + after), probes.span_of(node), new, area)


def draw_mutants(areas: list[Area], count: int, seed: int) -> list[Mutant]:
    """Draw mutants of different nodes, from each area in turn.

    A mutant's rank depends only on its name and the seed, so a change of the product leaves most of a draw as it was.
    """
    stocks = []
    for area in areas:
        files = sorted(file for pattern in area.files for file in PRODUCT.glob(pattern))
        stock = [mutant for file in files for mutant in mutants_of(file, area)]
        firsts: dict[tuple[str, probes.Span], Mutant] = {}
        for mutant in sorted(stock, key=lambda each: random.Random(f"{seed} {each.fault.name}").random()):
            firsts.setdefault((mutant.fault.file, mutant.span), mutant)
        stocks.append(list(firsts.values()))
    return [stocks[turn % len(stocks)][turn // len(stocks)] for turn in range(count)]


def short_plans() -> Iterator[Plan]:
    """Yield the plans of a survey. They are cheap: three sites, half of the steps, and no replica of the library."""
    focuses = itertools.cycle(FOCUSES)
    for seed in itertools.count(1):
        if len(draw(seed).sites) == 3:
            plan = replace(draw(seed, next(focuses)), drills=ALL_DRILLS)
            clients = tuple(replace(client, steps=client.steps // 2) for client in plan.clients)
            yield replace(plan, clients=clients, features=tuple(each for each in plan.features if each != "library"))


def _pytest(product: Path, seconds: float, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run tests that need no child process with the package in `product`. Each fails after `seconds`."""
    line = [sys.executable, "-m", "pytest", "--quick", "-p", "no:cacheprovider", "--tb=no", f"--timeout={seconds}"]
    environment = environment_with(product) | {probes.REPORT_VARIABLE: str(product / "report")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # each mutant's run would compile its test files again
    return subprocess.run([*line, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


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
            run = _pytest(folder, SURVEYED_S, "-p", probes.__name__, "-m", "not long and not spark", *folders)
            if run.returncode not in {ExitCode.OK, ExitCode.TESTS_FAILED}:
                raise RunError(f"the survey has ended with status {run.returncode}: {(run.stdout + run.stderr)[-500:]}")
            print(f"the survey, of which only the tests that pass count: {run.stdout.splitlines()[-1]}", flush=True)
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
    for tests in filter(None, (chosen[:FIRST_TESTS], chosen[FIRST_TESTS:])):
        run = _pytest(product, HANG_S, "-x", *tests)
        # A test may also fail by chance, so a reader must see which one it was.
        if failed := re.search(r"^(?:FAILED|ERROR) (.*)", run.stdout, re.MULTILINE):
            return True, f"{failed[1]:.{SHOWN_CHARACTERS}}"
        if run.returncode:
            raise RunError(f"{name}: pytest has ended with status {run.returncode}: {(run.stdout + run.stderr)[-500:]}")
    return False, f"{len(chosen)} of the {len(reaching)} tests that reach it pass"


def _parser(simulator: Simulator) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"python -m {simulator.module}.mutants", description=__doc__)
    add = parser.add_argument
    add("--count", type=int, default=60, help="how many mutants are drawn")
    add("--seed", type=int, default=1, help="another seed draws fresh mutants")
    add("--area", action="append", choices=simulator.areas, help="draw only from this; repeatable")
    add("--survey", type=int, default=24, help="how many plans to survey, or 0; a third as many for the compiled core")
    add("--plans", type=int, default=3, help="the most runs of the simulator for each mutant")
    add("--only", help="of the mutants that are drawn, run those whose name has a match of this regular expression")
    add("--no-tests", action="store_true", help="run only the simulator")
    add("--first", action="store_true", help="spare the simulator the mutants that the tests have found")
    add("--workers", type=int, default=os.cpu_count(), help="mutants at a time")
    return parser


def _judge(mutant: Mutant, surveyed: Survey, harmless: Mapping[str, str], options: argparse.Namespace) -> list[str]:
    """Print a mutant's line. Return a verdict for each finder, or else the one on a survivor."""
    name = mutant.fault.name
    verdicts = {}
    with tempfile.TemporaryDirectory() as folder:
        plant(mutant.fault, Path(folder))
        if not options.no_tests:
            verdicts["the tests"] = _ask_tests(name, Path(folder), surveyed)
        if options.survey and not (options.first and any(is_found for is_found, _ in verdicts.values())):
            verdicts["the simulator"] = _ask_simulator(name, Path(folder), surveyed, options.plans)
    finders = [finder for finder, (is_found, _) in verdicts.items() if is_found]
    verdict = f"found by {' and '.join(finders)}" if finders else "harmless" if name in harmless else "SURVIVED"
    print(f"{name}, line {mutant.span[1]}: {verdict} ({', '.join(how for _, how in verdicts.values())})", flush=True)
    return [f"found by {finder}" for finder in finders] or [verdict]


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
                judge = functools.partial(_judge, surveyed=surveyed, harmless=simulator.harmless, options=options)
                for finders in pool.map(judge, group):
                    totals.update(finders)
    print(f"of {len(mutants)} mutants: {', '.join(f'{count} {verdict}' for verdict, count in totals.most_common())}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Simulator("chaos.sites", AREAS, short_plans)))
