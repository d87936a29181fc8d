"""Programs and scripts written for an earlier release keep working."""

from __future__ import annotations

import enum
import functools
import inspect
import json
import pkgutil
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from causalcast.cli.app import app
from causalcast.lab import experiment, metrics
from causalcast.protocols import stack
from causalcast.store import compiled
from harness.ports import free_ports
from harness.store_sites import SiteProcess
from tests.compat.pairs import store_surface

source_of = functools.cache(inspect.getsource)


def released(prefix):
    surface = json.loads(Path("surface.json").read_bytes())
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


def has_attribute(kind, name):
    ours = (base for base in kind.__mro__ if base.__module__.startswith("causalcast"))
    return hasattr(kind, name) or any(
        name in inspect.get_annotations(base) or f"self.{name}" in source_of(base) for base in ours
    )


def test_every_released_name_is_there_and_takes_the_calls_it_took(release):
    for name, entry in released("causalcast.").items():
        module, _, attribute = f"causalcast.{name}".rpartition(".")
        thing = pkgutil.resolve_name(f"{module}:{attribute}")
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


def test_every_released_command_has_its_options_and_requires_no_more(release):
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


def test_every_released_stack_experiment_and_probe_is_known_by_its_name(release):
    for name, abilities in released("stack ").items():
        assert {each for each in abilities if each.startswith("P")} <= set(stack(name).promises), name
    for name in released("experiment "):
        assert experiment.load(name).title
    for name, entry in released("probe ").items():
        assert_old_calls_bind(name, metrics.PROBES[name], entry)
    assert set(released("calculation ")) <= set(metrics.CALCULATIONS)


@pytest.mark.parametrize("release", ["0.1.1", "0.1.2", "0.2.0", "0.3.0", "0.4.0", "0.5.0"], indirect=True)
def test_the_store_has_every_released_command_setting_and_field(release):
    site = SiteProcess("paris", release, ["--journal=paris.journal"])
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
        if "script-time-limit" in expected and compiled.core() == "python":
            expected["script-time-limit"] = "10000"  # see Upgrading
        assert {name: today.get(kind + name) for name in expected} == expected


@pytest.mark.parametrize(
    ("release", "command", "status", "said"),
    [
        ("0.1.0", "hello.py", 0, "paris hears 'Good morning!'\n  which was said while paris spoke"),
        ("0.1.0", "simulated.py", 0, "tcb: {'broadcast': 200, 'deliver': 600, 'stable': 800}"),
        ("0.1.0", "tutorial/simulate.py causal traced", 0, "60 broadcasts, 120 messages sent, 120 deliveries"),
        ("0.1.0", "tutorial/explore.py fifo P3", 1, "breaks P3"),
        ("0.1.0", "tutorial/explore.py causal", 0, "P3"),
        ("0.1.1", "shared_text.py", 0, "all agree: True\nthe draft was: Buy.\nwithout tokyo: Buy milk."),
        ("0.1.1", "shopping_cart.py", 0, "tokyo ends with {'cups': 4, 'tea': 1}"),
    ],
    indirect=["release"],
)
def test_the_examples_of_a_release_still_run(release, command, status, said):
    # Today's copy of the example may be running on its ports.
    example = release / "examples" / command.split()[0]
    for fixed, free in enumerate(free_ports(3), 7401):
        example.write_text(example.read_text().replace(f":{fixed}", f":{free}"))
    done = subprocess.run(
        [sys.executable, *command.split()], cwd="examples", capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (status, "")
    assert said in done.stdout
