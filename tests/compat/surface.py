"""Print the public surface of the installed causalcast as JSON, in the form that `test_programs` reads."""

import importlib
import inspect
import json
import re

import typer

from causalcast.cli.app import app
from causalcast.lab import experiment, metrics
from causalcast.protocols import STACKS

BELOW = {
    "": "audit datatypes model protocols simulation testing trace lab.export runtime.metrics trace.importers",
    "web.": "channels socketio",
    "model.": "errors properties",
    "protocols.": "dissemination membership ordering port",
    "simulation.": "check explorer schedule shrink",
}
MODULES = ["causalcast", *(f"causalcast.{above}{name}" for above, names in BELOW.items() for name in names.split())]
NOT_CALLED = re.compile(r"Group|Topic|State|Replica|Site|Shared\w+")
"""Users get objects of these classes, and never make one."""


def is_ours(thing):
    return getattr(thing, "__module__", "").startswith("causalcast")


def signature(function, skip=0):
    entry = {"takes": {}, "required": []}
    for place, each in enumerate([*inspect.signature(function).parameters.values()][skip:], 1):
        if each.kind in {each.VAR_POSITIONAL, each.VAR_KEYWORD}:
            continue
        by_place, by_name = each.kind != each.KEYWORD_ONLY, each.kind != each.POSITIONAL_ONLY
        entry["takes"][each.name] = [f"place {place}"] * by_place + ["name"] * by_name
        entry["required"] += [each.name] * (each.default is each.empty)
    if inspect.iscoroutinefunction(function):
        entry["kind"] = "coroutine function"
    return entry


def members(kind):
    names = set()
    for base in filter(is_ours, kind.__mro__):
        source = inspect.getsource(base)
        names |= {*inspect.get_annotations(base), *re.findall(r"\bself\.(\w+)(?:: [^=\n]+)? = ", source)}
        names |= {name for name in vars(base) if not name.startswith("_") or f"def {name}(" in source}
    for name in sorted(names - {"__init__", "__post_init__"}):
        member = inspect.getattr_static(kind, name, None)
        if name.startswith("__"):
            yield name, "value"
        elif not name.startswith("_"):
            plain = inspect.isfunction(member)
            is_method = plain or isinstance(member, classmethod | staticmethod)
            yield name, signature(getattr(kind, name), skip=plain) if is_method else "value"


def described(thing):
    if inspect.isfunction(thing):
        return signature(thing)
    if not (inspect.isclass(thing) and is_ours(thing)):
        return "value"
    entry = {"members": dict(members(thing)), "required": sorted(getattr(thing, "__abstractmethods__", ()))}
    if hasattr(thing, "_fields"):
        entry["length"] = len(thing._fields)
    if issubclass(thing, Exception):
        entry["caught as"] = [base.__name__ for base in thing.__mro__[:-2]]
    elif not (entry["required"] or getattr(thing, "_is_protocol", False) or NOT_CALLED.fullmatch(thing.__name__)):
        entry |= signature(thing)
    return entry


def names():
    for module in map(importlib.import_module, MODULES):
        defined = [name for name, thing in vars(module).items() if getattr(thing, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", [name for name in defined if name[0] != "_"]):
            yield f"{module.__name__}.{name}", described(getattr(module, name))


def commands():
    waiting = [("causalcast", typer.main.get_command(app))]
    while waiting:
        path, command = waiting.pop()
        if hasattr(command, "commands"):
            waiting += [(f"{path} {word}", command.commands[word]) for word in command.commands]
            continue
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        entry = {"options": {}, "required": []}
        for each in command.params:
            words = [f"argument {arguments.index(each) + 1}"] if each in arguments else each.opts + each.secondary_opts
            entry["options"] |= {word: ["no value" if getattr(each, "is_flag", False) else "value"] for word in words}
            entry["required"] += words[: each.required]
        yield path, entry


def catalogue():
    yield from ((f"stack {name}", sorted(stack.promises)) for name, stack in STACKS.items())
    yield from ((f"experiment {name}", "value") for name in experiment.names())
    yield from ((f"probe {name}", signature(probe)) for name, probe in metrics.PROBES.items())
    yield from ((f"calculation {name}", "value") for name in metrics.CALCULATIONS)


if __name__ == "__main__":
    print(json.dumps(dict([*names(), *commands(), *catalogue()])))
