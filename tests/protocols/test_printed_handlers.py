"""A protocol's docstring maps the handlers of its paper to names that its code really has."""

import ast
import re
from pathlib import Path

import pytest

from causalcast import protocols

MODULES = sorted(Path(protocols.__file__).parent.rglob("*.py"))
TREES = {module: ast.parse(module.read_text()) for module in MODULES}
TABLE_ROW = re.compile(r"^\| .* \| (.*) \|$", re.MULTILINE)
CITES_A_LISTING = re.compile(r"^Source: [^\n]*\balgorithms? \d", re.MULTILINE)
MAPPED_ELSEWHERE = {"contexts.py", "topic.py"}
"""Parts of a protocol, whose few printed names stand in their prose."""


def docstring(module):
    return ast.get_docstring(TREES[module]) or ""


def defined_names():
    names = {part for module in MODULES for part in (module.stem, module.parent.name)}
    for tree in TREES.values():
        for node in ast.walk(tree):
            if isinstance(node, ast.FunctionDef | ast.ClassDef | ast.alias):
                names.add(node.name)
            elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                names.add(node.attr)
            elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                names.add(node.target.id)
    return names


def test_the_tables_name_only_what_exists():
    mapped = {
        (module.name, name)
        for module in MODULES
        for cell in TABLE_ROW.findall(docstring(module))
        for quoted in re.findall(r"`([\w.]+)`", cell)
        for name in quoted.split(".")
    }
    assert ("cptcast.py", "_pass_on") in mapped
    defined = defined_names()
    assert sorted(each for each in mapped if each[1] not in defined) == []


@pytest.mark.parametrize(
    "module",
    [each for each in MODULES if CITES_A_LISTING.search(docstring(each)) and each.name not in MAPPED_ELSEWHERE],
    ids=lambda module: module.name,
)
def test_a_module_that_cites_a_listing_maps_its_handlers(module):
    assert "| Here |" in docstring(module)
