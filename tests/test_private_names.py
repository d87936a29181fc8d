"""No test patches a private name by a string, which ruff's rule on private attributes does not see."""

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
PATCHES = re.compile(r"(.*\.)?(setattr|delattr|patch|patch\.object)")
PRIVATE = re.compile(r"([\w.]+\.)?_(?!_)\w+")


def private_patches(source: str) -> list[str]:
    """Return the private names that calls in `source` patch, unless the owner is `self`."""
    return [
        argument.value
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and call.args and PATCHES.fullmatch(ast.unparse(call.func))
        if ast.unparse(call.args[0]) != "self"
        for argument in call.args[:2]
        if isinstance(argument, ast.Constant) and PRIVATE.fullmatch(str(argument.value))
    ]


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("monkeypatch.setattr(Mesh, '_flush', new)", ["_flush"]),
        ("mock.patch('causalcast.store._sync')", ["causalcast.store._sync"]),
        ("mock.patch.object(file, '_execute', new)", ["_execute"]),
        ("monkeypatch.setattr(Mesh, 'flush', '_new')", []),
        ("monkeypatch.setattr(Mesh, '__init__', new)", []),
    ],
)
def test_the_check_finds_each_way_to_patch(source, found):
    assert private_patches(source) == found


def test_only_the_internals_of_an_area_patch_private_names():
    sources = {
        file: file.read_text(encoding="utf-8")
        for file in sorted(TESTS.rglob("*.py"))
        if file.name != "internals.py" and "stored" not in file.relative_to(TESTS).parts
    }
    found = [
        f"{file.relative_to(TESTS)}: {name}"
        for file, source in sources.items()
        if re.search(r'[".]_[a-zA-Z]\w*"', source)  # parsing all would take seconds
        for name in private_patches(source)
    ]
    assert found == [], "name it in the `internals.py` of the test's area"
