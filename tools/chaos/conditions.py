"""The conditions that decide what is kept, shed, freed, stored or voted, and who is admitted, with their mutations.

A condition is the test of an `if`, a `while` or a comprehension, or the result of a function that returns `bool`.
Each operand of its `and` and `or` counts as one. It decides such a matter if a word of `WORDS` is part of its module's
name, of its function's name, or of a name in the condition or in the simple statements that it guards.
Tests for `None` or for a type are spared, since most of their mutants only crash.
"""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterator

Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef

WORDS: Final = {
    "kept": "keeps?|kept|retain|retained|retention|archive|archived",
    "shed": "sheds?|drop|dropped|expire|expired|expiry|trim|prune",
    "freed": "free|freed|forget|forgotten|release|released|collect|stable",
    "stored": "store|stored|save|saved|durable|journal|checkpoint",
    "voted": "votes?|voted|voters?|majority|quorum|evict|evicted|evictions?",
    "admitted": "admits?|admitted|admission|refuses?|refused|refusal|welcome|grants?|granted",
}
_WORD: Final = re.compile(rf"(?<![a-z])({'|'.join(WORDS.values())})(?![a-z])", re.IGNORECASE)
_EXITS: Final = ast.Return, ast.Continue, ast.Break, ast.Raise


def mutations(module: str, function: Function) -> Iterator[tuple[ast.expr, str]]:
    """Yield each deciding condition of a function with the source of its inversion, and with that of its omission.

    An omitted condition is still evaluated, since it may have an effect or bind a name.
    """
    for node in ast.walk(function):
        for test, guarded, omitted in _tests(node, function):
            if _WORD.search(" ".join([module, function.name, *_names(test, *guarded)])):
                yield from _mutations_of(test, omitted)


def all_mutations(_module: str, function: Function) -> Iterator[tuple[ast.expr, str]]:
    """Do what `mutations` does, for each condition of a function."""
    for node in ast.walk(function):
        for test, _, omitted in _tests(node, function):
            yield from _mutations_of(test, omitted)


def _mutations_of(test: ast.expr, omitted: bool | None) -> Iterator[tuple[ast.expr, str]]:
    for condition, value in _operands(test, omitted):
        source = ast.unparse(condition)
        yield condition, f"(not ({source}))"
        if value is not None:
            yield condition, f"(({source}) or True)" if value else f"(({source}) and False)"


def _tests(node: ast.AST, function: Function) -> Iterator[tuple[ast.expr, list[ast.stmt], bool | None]]:
    """Yield a node's tests, each with the statements that it guards and the value that stands for its omission."""
    match node:
        case ast.If(test=test, body=body, orelse=otherwise):
            # Without a guard that leaves early, the rest always runs. Without any other `if`, its body does.
            is_guard = isinstance(body[-1], _EXITS) and not otherwise
            yield test, [each for each in body + otherwise if not hasattr(each, "body")], not is_guard
        case ast.While(test=test, body=body):
            yield test, [each for each in body if not hasattr(each, "body")], None
        case ast.IfExp(test=test):
            yield test, [], True
        case ast.comprehension(ifs=tests):
            yield from ((test, [], True) for test in tests)
        case ast.Return(value=ast.expr() as test) if function.returns and ast.unparse(function.returns) == "bool":
            yield test, [], None


def _operands(test: ast.expr, omitted: bool | None) -> Iterator[tuple[ast.expr, bool | None]]:
    """Yield the simple conditions of a test, each with the value that leaves the decision to the others."""
    match test:
        case ast.BoolOp(op=operator, values=values):
            for value in values:
                yield from _operands(value, isinstance(operator, ast.And))
        case ast.UnaryOp(op=ast.Not(), operand=ast.BoolOp() as inner):
            yield from _operands(inner, None)
        case ast.UnaryOp(op=ast.Not(), operand=ast.Call(func=ast.Name(id="isinstance"))):
            pass
        case ast.Constant() | ast.Call(func=ast.Name(id="isinstance")) | ast.Compare(comparators=[ast.Constant(None)]):
            pass
        case _:
            yield test, omitted


def _names(*nodes: ast.AST) -> Iterator[str]:
    for node in (each for root in nodes for each in ast.walk(root)):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
