"""Probes tell in one run which of many mutants would have changed a step of that run.

A probed file behaves as the original. A probe at an ordering, a subtraction or an omitted condition counts a hit only
if the mutant's result differs. Any other counts whenever it is reached. A run without a hit cannot find the mutant.

As a plugin of pytest, this module writes the hits of each test that passes to the file that `REPORT_VARIABLE` names.
"""

from __future__ import annotations

import ast
import json
import os
from collections import Counter
from pathlib import Path
from time import process_time
from typing import TYPE_CHECKING, Any, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable

Span: TypeAlias = tuple[type[ast.AST], int, int, int | None, int | None]

ORDERS: Final = ast.Lt, ast.LtE, ast.Gt, ast.GtE
REPORT_VARIABLE: Final = "CAUSALCAST_PROBE_REPORT"
HITS: Final = Counter[str]()
"""By the name of a mutant, its hits in this process."""
_BEGAN: Final[dict[str, float]] = {}
"""By test, the CPU time of this process at its start."""
_MODULE: Final = f"__import__('sys').modules[{__name__!r}]"


def span_of(node: ast.expr | ast.stmt) -> Span:
    """Return what tells a node from all others of its file."""
    return type(node), node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def reach(name: str) -> None:
    """Count a hit."""
    HITS[name] += 1


def compare(name: str, left: Any, right: Any, original: Callable[..., Any], mutated: Callable[..., Any]) -> Any:
    """Return the original result of two operands, and count a hit if the mutant's differs."""
    result = original(left, right)
    try:
        is_same = mutated(left, right) == result
    except TypeError, ArithmeticError:
        is_same = False
    if not is_same:
        reach(name)
    return result


def force(name: str, result: Any, forced: bool) -> Any:
    """Return the original result of a condition, and count a hit if the mutant forces another."""
    if bool(result) != forced:
        reach(name)
    return result


def _operands(node: ast.AST) -> tuple[ast.expr, ast.expr] | None:
    """Return the operands of an ordering or a subtraction."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]) if isinstance(operator, ORDERS):
            return left, right
        case ast.BinOp(left=left, right=right):
            return left, right
    return None


def _as_function(node: ast.expr, left: str) -> str:
    """Return the source of a function that applies a node's operator. `left` is the source of the first argument."""
    operands = _operands(node)
    assert operands is not None
    first, second = (ast.Name("a" if ast.unparse(each) == left else "b") for each in operands)
    if isinstance(node, ast.Compare):
        return f"lambda a, b: {ast.unparse(ast.Compare(first, node.ops, [second]))}"
    assert isinstance(node, ast.BinOp)
    return f"lambda a, b: {ast.unparse(ast.BinOp(first, node.op, second))}"


class _Prober(ast.NodeTransformer):
    def __init__(self, mutations: dict[Span, tuple[str, str]]) -> None:
        self._mutations = mutations

    def visit(self, node: ast.AST) -> Any:
        if not isinstance(node, ast.expr | ast.stmt) or span_of(node) not in self._mutations:
            return self.generic_visit(node)
        name, mutated = self._mutations[span_of(node)]
        hit = f"{_MODULE}.reach({name!r})"
        if isinstance(node, ast.stmt):
            return [*ast.parse(hit).body, self.generic_visit(node)]
        mutant = _expression(mutated)
        if isinstance(mutant, ast.BoolOp):
            forced = isinstance(mutant.op, ast.Or)
            return _expression(f"{_MODULE}.force({name!r}, ({ast.unparse(self.generic_visit(node))}), {forced})")
        operands = _operands(node)
        if operands is None or isinstance(mutant, ast.UnaryOp):
            return _expression(f"{hit} or ({ast.unparse(self.generic_visit(node))})")
        functions = [_as_function(each, ast.unparse(operands[0])) for each in (node, mutant)]
        arguments = [f"({ast.unparse(self.visit(each))})" for each in operands]
        return _expression(f"{_MODULE}.compare({name!r}, {', '.join(arguments + functions)})")


def _expression(source: str) -> ast.expr:
    return ast.parse(source, mode="eval").body


def probed(source: str, mutations: dict[Span, tuple[str, str]]) -> str:
    """Return a file's source with probes. `mutations` has the name and the source of the mutant at each node."""
    return ast.unparse(_Prober(mutations).visit(ast.parse(source)))


def pytest_runtest_logstart(nodeid: str) -> None:
    """Note when a test begins."""
    _BEGAN[nodeid] = process_time()


def pytest_runtest_logreport(report: Any) -> None:
    """Write a line with the CPU time and the hits of a test and of its fixtures."""
    if report.when == "call" and report.passed and HITS:
        seconds = process_time() - _BEGAN[report.nodeid]
        with Path(os.environ[REPORT_VARIABLE]).open("a") as file:
            print(json.dumps({"test": report.nodeid, "seconds": seconds, "hits": HITS}), file=file)
    if report.when == "teardown":
        HITS.clear()
