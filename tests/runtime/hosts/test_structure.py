"""The hosts stay small and shallow, every system has the same four roles, and only a part assigns its own fields."""

import ast
import importlib
import inspect
from pathlib import Path

import pytest

import causalcast
from causalcast.runtime import hosts
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.hosts.roles.departure import Departure
from causalcast.runtime.hosts.roles.flow import FlowControl
from causalcast.runtime.hosts.roles.liveness import Liveness
from causalcast.runtime.hosts.roles.membership import Membership

MOST_CLASSES = 3
MOST_METHODS = 100
"""Move methods into a part instead of raising this."""
SYSTEMS = ("tcb", "overlay", "vcube", "locamu", "fixed")
ROLES = {"membership": Membership, "liveness": Liveness, "flow": FlowControl, "departure": Departure}
NO_PARTS = {"mesh", "table"}
"""The transport is configured by assignment, and the table is the application's data."""
FOLDER = Path(hosts.__file__).parent


def classes_in(system, module, base):
    found = vars(importlib.import_module(f"{hosts.__name__}.{system}.{module}"))
    return [
        each
        for each in found.values()
        if inspect.isclass(each) and issubclass(each, base) and each.__module__ == found["__name__"]
    ]


HOSTS = [host for system in SYSTEMS for host in classes_in(system, "host", BaseHost)]


def chain(host):
    return [each for each in host.__mro__ if issubclass(each, BaseHost)]


def trees(*folders):
    return {path: ast.parse(path.read_text(encoding="utf-8")) for folder in folders for path in folder.rglob("*.py")}


def last_name(node):
    return getattr(node, "attr", getattr(node, "id", "")).lstrip("_")


def names_of_parts(kinds=HOSTS):
    """Return the attributes to which a host assigns a new object of a class of this package."""
    classes = {node.name for tree in trees(FOLDER).values() for node in tree.body if isinstance(node, ast.ClassDef)}
    names = {"timers"}
    for kind in {each for host in kinds for each in chain(host)}:
        for node in ast.walk(ast.parse(inspect.getsource(kind))):
            is_assignment = isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None
            value = getattr(node.value, "body", node.value) if is_assignment else None
            if isinstance(value, ast.Call) and last_name(value.func) in classes:
                names.update(map(last_name, getattr(node, "targets", None) or [node.target]))
    return names - NO_PARTS - {""}


def foreign_assignments(tree, owners):
    """Return the assignments to a field of one of the `owners` from outside."""
    stores = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute) and type(node.ctx) is not ast.Load)
    return [f"{node.lineno}: {ast.unparse(node)}" for node in stores if last_name(node.value) in owners]


def test_every_host_is_in_the_package_of_a_system():
    kinds = [BaseHost]
    for kind in kinds:
        kinds.extend(kind.__subclasses__())
    ours = {kind for kind in kinds if kind.__module__.startswith(f"{causalcast.__name__}.")}
    assert {kind for kind in ours if not inspect.isabstract(kind)} == set(HOSTS)


@pytest.mark.parametrize("host", HOSTS, ids=lambda host: host.__name__)
def test_a_host_is_shallow_and_has_few_methods(host):
    members = {name: value for kind in chain(host) for name, value in vars(kind).items()}
    methods = [name for name, value in members.items() if inspect.isfunction(value) or isinstance(value, property)]
    assert len(chain(host)) <= MOST_CLASSES
    assert len(methods) <= MOST_METHODS
    assert all(len(kind.__bases__) == 1 for kind in chain(host)), "a mixin hides a part"


@pytest.mark.parametrize("system", SYSTEMS)
def test_a_system_has_each_role_in_the_file_of_that_name(system):
    for module, role in ROLES.items():
        (found,) = classes_in(system, module, role)
        assert not inspect.isabstract(found)


def test_only_a_host_or_a_part_assigns_its_own_fields():
    everywhere = names_of_parts()
    assert everywhere >= {*ROLES, "inbox", "timers", "storage", "bootstrap", "gossip"}
    # One system may use the name of another's part for something else.
    by_folder = {FOLDER / system: names_of_parts(classes_in(system, "host", BaseHost)) for system in SYSTEMS}
    found = {}
    for path, tree in trees(FOLDER.parent).items():
        parts = next((names for folder, names in by_folder.items() if folder in path.parents), everywhere)
        found[path] = foreign_assignments(tree, {*parts, *ROLES, "host", "running"})
    assert not {path: lines for path, lines in found.items() if lines}


@pytest.mark.parametrize("line", ["host.flow.allowance -= 1", "self._host.failure = None", "del inbox.queue"])
def test_an_assignment_from_outside_is_found(line):
    assert foreign_assignments(ast.parse(line), names_of_parts() | {"host"})
