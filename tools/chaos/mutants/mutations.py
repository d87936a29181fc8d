"""This module makes the mutants of a source file.

A mutant inverts or omits a condition, moves the boundary of a comparison, drops a statement, or replaces an argument by
the empty value of its type. Mutations that would only crash are left out: those of tests for a type, and of the
statements of constructors. So are those that would only change the text of a log line or an error.
"""

import ast
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from chaos.mutants.probes import FALSE, OTHER, TRUE
from chaos.mutants.project import digest_of

type Function = ast.FunctionDef | ast.AsyncFunctionDef
type Span = tuple[int, int, int, int]
"""The first line and column of a node, and its last ones."""
type Mutation = tuple[str, ast.expr | ast.stmt, str, tuple[int, ...]]
"""The kind of a mutation, its node, the source that takes the node's place, and the kinds of value that it changes."""

KINDS: Final = "condition", "statement", "argument"
_EXITS: Final = ast.Return, ast.Continue, ast.Break, ast.Raise
_OTHER_BOUNDARY: Final[dict[type[ast.cmpop], ast.cmpop]] = {
    ast.Lt: ast.LtE(), ast.LtE: ast.Lt(), ast.Gt: ast.GtE(), ast.GtE: ast.Gt(),
}  # fmt: skip
_TYPE_CALLS: Final = "isinstance", "issubclass", "cast", "super"
_EMPTIED: Final = "__import__('chaos.mutants.probes').mutants.probes.emptied"


class Mutant(NamedTuple):
    """One fault in a file of the product. It is an `Edit` of `chaos.planting`."""

    name: str
    """This has no line number, so that it outlasts changes elsewhere in the file."""
    kind: str
    file: str
    function: str
    span: Span
    place: str
    """Names the node in this version of the file. The mutants of one kind at one node share it."""
    changed_values: tuple[int, ...]
    """The kinds of the node's value, as `probes` has them, for which the mutant can behave otherwise."""
    right: str
    """The whole source of the file."""
    start: int
    end: int
    replacement: str
    """What takes the place of the bytes from `start` to `end`."""

    @property
    def lines(self) -> range:
        """The lines of the node."""
        return range(self.span[0], self.span[2] + 1)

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
    version = digest_of((file, source))
    for (kind, node, new, changed), function in found.items():
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        old = ast.unparse(node)
        name = f"{file}: {function}: {new.replace(_EMPTIED, 'emptied') if old in new else f'{old} -> {new}'}"
        uses[name] += 1
        name += f" #{uses[name]}" if uses[name] > 1 else ""
        start = offsets[node.lineno - 1] + node.col_offset
        end = offsets[node.end_lineno - 1] + node.end_col_offset
        span = node.lineno, node.col_offset, node.end_lineno, node.end_col_offset
        # A bench replaces the code of functions, which it finds by their lines.
        padding = "\n" * (node.end_lineno - node.lineno)
        kept = f"(False and ({_free_names(node)}){padding})" if kind == "statement" else f"({new}{padding})"
        yield Mutant(
            name, kind, file, function, span, f"{version} {kind} {start} {end}", changed, source, start, end, kept
        )


def _free_names(statement: ast.AST) -> str:
    """Return the source of a tuple that mentions the statement's variables, so that a closure keeps its shape."""
    names = {each.id for each in ast.walk(statement) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)}
    return "".join(f"{name}," for name in sorted(names))


def _mutations(function: Function) -> Iterator[Mutation]:
    for node in _nodes(function.body):
        for test, omitted in _tests(node, function):
            for condition, value in _operands(test, omitted):
                yield from (("condition", condition, *each) for each in _wrong_conditions(condition, value))
        if function.name != "__init__":
            if isinstance(node, ast.stmt) and _can_be_dropped(node):
                yield "statement", node, "pass", (OTHER,)
            if isinstance(node, ast.Call) and ast.unparse(node.func) not in _TYPE_CALLS:
                for argument in (*node.args, *(each.value for each in node.keywords if each.arg)):
                    if _can_be_emptied(argument):
                        yield "argument", argument, f"{_EMPTIED}({ast.unparse(argument)})", (TRUE,)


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


def _wrong_conditions(condition: ast.expr, omitted: bool | None) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yield the wrong forms of a condition. An omitted one is still evaluated, since it may bind a name."""
    source = ast.unparse(condition)
    yield f"(not ({source}))", (FALSE, TRUE)
    if omitted is not None:
        yield (f"(({source}) or True)", (FALSE,)) if omitted else (f"(({source}) and False)", (TRUE,))
    match condition:
        case ast.Compare(left=left, ops=[operator], comparators=right) if type(operator) in _OTHER_BOUNDARY:
            at_boundary = TRUE if isinstance(operator, ast.LtE | ast.GtE) else FALSE
            yield ast.unparse(ast.Compare(left, [_OTHER_BOUNDARY[type(operator)]], right)), (at_boundary,)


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
