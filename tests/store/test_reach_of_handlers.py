"""A command's handler uses a part of the engine, and nothing that lies behind that part."""

import ast
import re
from pathlib import Path

import pytest

from causalcast.store import commands

HANDLERS = Path(commands.__file__).parent
THROUGH_A_PART = re.compile(r"(client\.)?engine(\.(core|homes|places|remote)(?=\.))?+(\.\w+){3,}")
"""The four named objects consist of parts, so a part is one step further there."""


def reaches(source: str) -> list[str]:
    """Return the expressions that go on from a member of a part, by an attribute or by an index."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute | ast.Subscript):
            is_indexed = isinstance(node, ast.Subscript)
            path = f"{ast.unparse(node.value)}.{'item' if is_indexed else node.attr}"
            if THROUGH_A_PART.fullmatch(path):
                found.append(ast.unparse(node))
    return found


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("client.engine.users.by_name.get(name)", True),
        ("engine.statistics.commands[entry]", True),
        ("client.engine.users.named(name).line()", False),
        ("engine.homes.directory.current[home]", True),
        ("engine.homes.directory.of(key)", False),
        ("engine.config.maxmemory", False),
        ("engine.databases[0]", False),
    ],
)
def test_the_check_tells_a_reach_from_a_call_of_a_part(source, is_found):
    assert bool(reaches(source)) == is_found


def test_no_handler_reaches_through_a_part():
    found = [
        f"{file.relative_to(HANDLERS)}: {reach}"
        for file in sorted(HANDLERS.rglob("*.py"))
        for reach in reaches(file.read_text(encoding="utf-8"))
    ]
    assert found == [], "give the part a method"
