"""This module makes the mutants of a source file.

A mutant inverts or omits a condition, moves the boundary of a comparison, drops a statement, or replaces an argument by
the empty value of its type. Mutations that would only crash are left out: those of tests for a type, and of the
statements of constructors. So are those that would only change the text of a log line or an error.
"""

import ast
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

type Function = ast.FunctionDef | ast.AsyncFunctionDef
type Mutation = tuple[str, ast.expr | ast.stmt, str]
"""The kind of a mutation, the node that it changes, and the source that takes the node's place."""

KINDS: Final = "condition", "statement", "argument"
_EXITS: Final = ast.Return, ast.Continue, ast.Break, ast.Raise
_OTHER_BOUNDARY: Final[dict[type[ast.cmpop], ast.cmpop]] = {
    ast.Lt: ast.LtE(), ast.LtE: ast.Lt(), ast.Gt: ast.GtE(), ast.GtE: ast.Gt(),
}  # fmt: skip
_TYPE_CALLS: Final = "isinstance", "issubclass", "cast", "super"
_EMPTIED: Final = "__import__('chaos.mutants.empty').mutants.empty.emptied"


class Mutant(NamedTuple):
    """One fault in a file of the product. It is an `Edit` of `chaos.planting`."""

    name: str
    """This has no line number, so that it outlasts changes elsewhere in the file."""
    kind: str
    file: str
    lines: range
    right: str
    """The whole source of the file."""
    start: int
    end: int
    replacement: str
    """What takes the place of the bytes from `start` to `end`."""

    @property
    def wrong(self) -> str:
        """The whole source with the fault."""
        source = self.right.encode()
        return f"{source[: self.start].decode()}{self.replacement}{source[self.end :].decode()}"


def mutants_of(file: str, source: str) -> Iterator[Mutant]:
    """Yield every mutant of the functions in `source`, which is that of the product's `file`."""
    offsets = [0]
    for line in source.encode().splitlines(keepends=True):  # the columns of nodes count bytes
        offsets.append(offsets[-1] + len(line))
    functions = (
        each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
    )
    # A nested function comes later than the one around it, and so gives a mutation its name.
    found = {mutation: function.name for function in functions for mutation in _mutations(function)}
    uses = Counter[str]()
    for (kind, node, new), function in found.items():
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        old = ast.unparse(node)
        name = f"{file}: {function}: {new.replace(_EMPTIED, 'emptied') if old in new else f'{old} -> {new}'}"
        uses[name] += 1
        name += f" #{uses[name]}" if uses[name] > 1 else ""
        start = offsets[node.lineno - 1] + node.col_offset
        end = offsets[node.end_lineno - 1] + node.end_col_offset
        yield Mutant(name, kind, file, range(node.lineno, node.end_lineno + 1), source, start, end, new)


def _mutations(function: Function) -> Iterator[Mutation]:
    for node in _nodes(function.body):
        for test, omitted in _tests(node, function):
            for condition, value in _operands(test, omitted):
                yield from (("condition", condition, new) for new in _wrong_conditions(condition, value))
        if function.name != "__init__":
            if isinstance(node, ast.stmt) and _can_be_dropped(node):
                yield "statement", node, "pass"
            if isinstance(node, ast.Call) and ast.unparse(node.func) not in _TYPE_CALLS:
                for argument in (*node.args, *(each.value for each in node.keywords if each.arg)):
                    if _can_be_emptied(argument):
                        yield "argument", argument, f"{_EMPTIED}({ast.unparse(argument)})"


def _nodes(roots: list[ast.stmt] | list[ast.AST]) -> Iterator[ast.expr | ast.stmt | ast.comprehension]:
    """Walk the trees, except for the parts that only make a text or assert an invariant."""
    for node in roots:
        is_logging = isinstance(node, ast.Expr) and ast.unparse(node).startswith("logger.")
        if not (is_logging or isinstance(node, ast.JoinedStr | ast.Assert)):
            if isinstance(node, ast.expr | ast.stmt | ast.comprehension):
                yield node
            if not isinstance(node, ast.Raise):
                yield from _nodes([*ast.iter_child_nodes(node)])


def _can_be_dropped(node: ast.AST) -> bool:
    match node:
        case ast.Expr(value=ast.Call() | ast.Await()) | ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            return True
        case _:
            return isinstance(node, ast.AugAssign | ast.Delete | ast.Raise | ast.Continue | ast.Break)


def _can_be_emptied(argument: ast.expr) -> bool:
    match argument:
        case ast.Constant(value=value):
            return bool(value)
        case ast.Name(id="self") | ast.Starred() | ast.Lambda() | ast.GeneratorExp() | ast.JoinedStr():
            return False
        case _:
            return True


def _wrong_conditions(condition: ast.expr, omitted: bool | None) -> Iterator[str]:
    """Yield the wrong forms of a condition. An omitted one is still evaluated, since it may bind a name."""
    source = ast.unparse(condition)
    yield f"(not ({source}))"
    if omitted is not None:
        yield f"(({source}) or True)" if omitted else f"(({source}) and False)"
    match condition:
        case ast.Compare(left=left, ops=[operator], comparators=right) if type(operator) in _OTHER_BOUNDARY:
            yield ast.unparse(ast.Compare(left, [_OTHER_BOUNDARY[type(operator)]], right))


def _tests(node: ast.AST, function: Function) -> Iterator[tuple[ast.expr, bool | None]]:
    """Yield a node's tests, each with the value that stands for its omission."""
    match node:
        case ast.If(test=test, body=body, orelse=otherwise):
            # Without a guard that leaves early, the rest always runs. Without any other `if`, its body does.
            is_guard = isinstance(body[-1], _EXITS) and not otherwise
            yield test, not is_guard
        case ast.While(test=test):
            yield test, None
        case ast.IfExp(test=test):
            yield test, True
        case ast.comprehension(ifs=tests):
            yield from ((test, True) for test in tests)
        case ast.Return(value=ast.expr() as test) if function.returns and ast.unparse(function.returns) == "bool":
            yield test, None
        case ast.Assign(value=ast.BoolOp() | ast.Compare() as test):
            yield test, None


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
