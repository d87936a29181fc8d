"""No package has a submodule and another attribute of the same name.

Importing a submodule binds its name in the package. Which of the two objects the name then refers to depends on the
order of the imports, and lazy imports (PEP 810) change that order.
"""

import ast
from pathlib import Path

import pytest

import causalcast


def bound_names(package: str, source: str) -> set[str]:
    """Return the names that the `__init__.py` of `package` binds to anything but its own submodules."""
    names = set()
    statements: list[ast.AST] = [*ast.parse(source).body]
    while statements:
        match statements.pop():
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name) | ast.Name(name, ast.Store()):
                names.add(name)
            case ast.ImportFrom(module, aliases) if module != package:
                names.update(alias.asname or alias.name for alias in aliases)
            case other:
                statements += ast.iter_child_nodes(other)
    return names


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("from product.stack import stack", {"stack"}),
        ("if TYPE_CHECKING:\n    from product.other import make as stack", {"stack"}),
        ("def stack():\n    local = 1", {"stack"}),
        ("stack = make()", {"stack"}),
        ("from product import stack", set()),
    ],
)
def test_the_check_finds_each_way_to_bind_a_name(source, names):
    assert bound_names("product", source) == names


def test_no_submodule_has_the_name_of_another_attribute_of_its_package():
    root = Path(causalcast.__file__).parent
    clashes = []
    for file in root.rglob("__init__.py"):
        package = ".".join(file.parent.relative_to(root.parent).parts)
        submodules = {each.stem for each in file.parent.glob("*.py")}
        submodules |= {each.parent.name for each in file.parent.glob("*/__init__.py")}
        clashes += [f"{package}.{name}" for name in bound_names(package, file.read_text("utf-8")) & submodules]
    assert clashes == []
