"""A part of the store does not reach for other parts through the engine, and resets its own counters."""

import ast
from pathlib import Path

import causalcast.store
from tests.store.world import World

MAKERS = {"Engine", "_Atomic", "LocalSite", "Restore"}
"""These make the parts, or fill an engine that was made after them."""


def reaches_in(source):
    """Each `engine.part.member` within a class, with the name of the class."""
    classes = (node for node in ast.parse(source).body if isinstance(node, ast.ClassDef) and node.name not in MAKERS)
    return [
        (owner.name, ast.unparse(node))
        for owner in classes
        for node in ast.walk(owner)
        if isinstance(node, ast.Attribute)
        and isinstance(node.value, ast.Attribute)
        and ast.unparse(node.value.value).endswith("engine")
    ]


def test_no_part_reaches_through_the_engine():
    sources = (file.read_text() for file in Path(causalcast.store.__file__).parent.rglob("*.py"))
    assert [each for source in sources if "engine." in source for each in reaches_in(source)] == []


def test_a_reach_is_found():
    source = "class Part:\n    def f(self):\n        self._engine.execute(self._engine.config.timeout)"
    assert reaches_in(source) == [("Part", "self._engine.config.timeout")]


def test_resetstat_sets_every_counter_to_zero():
    (node,) = World(1).nodes
    node("hset h f v g v")
    node("set k v px 1")
    node("hpexpire h 1 fields 1 f")
    node("get missing")
    node.world.now += 10_000
    node.sweep()

    def counted():
        lines = node("info stats").decode().split()
        return {name for name, _, value in (line.partition(":") for line in lines) if value and float(value)}

    assert counted() >= {"expired_keys", "expired_subkeys", "keyspace_misses"}
    node("config resetstat")
    assert counted() == set()
