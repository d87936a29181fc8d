"""The calls, arguments, flags, commands and settings that the manual of 0.10.0 shows are still there."""

import enum
import functools
import inspect
import json

import typer

from causalcast.cli.app import app
from causalcast.lab import experiment, metrics
from causalcast.protocols import stack
from harness.store_sites import SiteProcess
from tests.compat.conftest import PROMISED
from tests.compat.pairs import store_surface

source_of = functools.cache(inspect.getsource)


def released(prefix):
    surface = json.loads((PROMISED / "surface.json").read_bytes())
    found = {name.removeprefix(prefix): entry for name, entry in surface.items() if name.startswith(prefix)}
    assert found
    return found


def assert_old_calls_bind(name, function, entry, *, skip=0):
    parameters = [*inspect.signature(function).parameters.values()][skip:]
    positional = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    for parameter, ways in entry["takes"].items():
        for way in ways:
            if way == "name":
                inspect.Signature(parameters).bind_partial(**{parameter: None})
            elif way.startswith("place "):
                assert positional[int(way.split()[1]) - 1] == parameter, name
    variadic = {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}
    required = {each.name for each in parameters if each.default is each.empty and each.kind not in variadic}
    assert required <= set(entry["required"]), name
    assert inspect.iscoroutinefunction(function) == (entry.get("kind") == "coroutine function"), name


def imported(path):
    """Return what `from MODULE import NAME` gives."""
    module, _, name = path.rpartition(".")
    return getattr(__import__(module, fromlist=[name]), name)


def has_attribute(kind, name):
    ours = (base for base in kind.__mro__ if base.__module__.startswith("causalcast"))
    return hasattr(kind, name) or any(
        name in inspect.get_annotations(base) or f"self.{name}" in source_of(base) for base in ours
    )


def test_every_released_name_is_there_and_takes_the_calls_it_took():
    for name, entry in released("causalcast.").items():
        thing = imported(f"causalcast.{name}")
        if entry == "value":
            continue
        if "takes" in entry and not isinstance(thing, enum.EnumType):  # an enum's call is Python's, and varies with it
            assert_old_calls_bind(name, thing, entry)
        for base in entry.get("caught as", ()):
            assert base in [each.__name__ for each in thing.__mro__], name
        if "length" in entry:
            assert len(getattr(thing, "_fields", ())) == entry["length"], name
        assert set(getattr(thing, "__abstractmethods__", ())) <= set(entry["required"]), name
        for member, described in entry.get("members", {}).items():
            assert has_attribute(thing, member), f"{name}.{member}"
            if described != "value":
                takes_self = inspect.isfunction(inspect.getattr_static(thing, member))
                assert_old_calls_bind(f"{name}.{member}", getattr(thing, member), described, skip=takes_self)


def test_every_released_command_has_its_options_and_requires_no_more():
    root = typer.main.get_command(app)
    for path, entry in released("causalcast ").items():
        command = root
        for word in path.split():
            command = command.commands[word]
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        known = {name: each for each in command.params for name in (*each.opts, *each.secondary_opts)}
        known |= {f"argument {number}": each for number, each in enumerate(arguments, 1)}
        for name, takes in entry["options"].items():
            assert getattr(known[name], "is_flag", False) == ("no value" in takes), f"{path} {name}"
        assert {each for each in command.params if each.required} <= {known[name] for name in entry["required"]}, path


def test_every_released_stack_experiment_and_probe_is_known_by_its_name():
    for name, abilities in released("stack ").items():
        assert {each for each in abilities if each.startswith("P")} <= set(stack(name).promises), name
    for name in released("experiment "):
        assert experiment.load(name).title
    for name, entry in released("probe ").items():
        assert_old_calls_bind(name, metrics.PROBES[name], entry)
    assert set(released("calculation ")) <= set(metrics.CALCULATIONS)


def test_the_store_has_every_released_command_setting_and_field(tmp_path):
    site = SiteProcess("paris", tmp_path, ["--journal=paris.journal"])
    site.start()
    try:
        today = store_surface(site)
    finally:
        site.kill()
    for name, entry in released("store command ").items():
        arity, then = today[f"store command {name}"]["arity"], entry["arity"]
        assert arity == then or -abs(then) <= arity < 0, name  # a negative arity is a minimum
        assert today[f"store command {name}"]["categories"] == entry["categories"], name  # users' ACLs name them
    for kind in ("store setting ", "store field "):
        expected = released(kind)
        if kind == "store setting ":
            expected["script-time-limit"] = today[f"{kind}script-time-limit"]  # it depends on the core
        assert {name: today.get(kind + name) for name in expected} == expected
