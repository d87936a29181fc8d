"""Parameters of a stack: the keyword-only arguments of its layers, written `flood(active=6)`."""

import ast
import inspect
import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from causalcast.model.loading import LoadError
from causalcast.protocols.stacks import Stack

LAYERS: Final = ("membership", "dissemination", "ordering")
_WORD: Final = re.compile(r"""(["']).*?(?<!\\)\1|=\s*(?P<word>[^\W\d][\w-]*)(?=\s*[,)])""")
"""Matches a parameter value that is a bare word, such as `push-pull`, or a quoted string, which is left unchanged."""
_CONSTANTS: Final = {"true": True, "True": True, "false": False, "False": False, "None": None}


def split(text: str) -> tuple[str, dict[str, Any]]:
    """Parse `NAME(key=value, ...)` into a stack name and its parameters, evaluating nothing. Raises `LoadError`."""
    if not text.endswith(")"):
        return text, {}
    name, _, rest = text.rpartition("(")
    try:
        call = ast.parse(f"stack({_WORD.sub(_quoted, rest)}", mode="eval").body
        if not isinstance(call, ast.Call) or call.args:
            raise ValueError
        values = {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in call.keywords}
    except SyntaxError, ValueError, TypeError:
        raise LoadError(f"{text!r} does not have the form NAME(key=value, ...), with numbers or words") from None
    if len(values) < len(call.keywords):
        raise LoadError(f"{text!r} gives a parameter twice; leave one out")
    return name, values


def _quoted(found: re.Match[str]) -> str:
    word = found["word"]
    return found[0] if word is None else f"={_CONSTANTS.get(word, word)!r}"


def configured(stack: Stack, values: Mapping[str, Any]) -> Stack:
    """Return `stack` with `values` bound to the layers that accept them. Raises `LoadError` for an unknown name."""
    taken = {layer: _defaults(getattr(stack, layer)) for layer in LAYERS}
    defaults = {name: default for each in taken.values() for name, default in each.items()}
    for name, value in values.items():
        if name not in defaults:
            advice = f"it has {', '.join(defaults)}" if defaults else "make it a keyword-only argument of a layer"
            raise LoadError(f"the stack {stack.name!r} has no parameter {name!r}; {advice}")
        kind = type(defaults[name])
        if kind in {bool, int, float, str} and type(value) not in {kind, int if kind is float else kind}:
            raise LoadError(f"the parameter {name} of {stack.name!r} is of type {kind.__name__}, and {value!r} is not")
    layers: dict[str, Any] = {
        layer: partial(getattr(stack, layer), **given)
        for layer in LAYERS
        if (given := {name: value for name, value in values.items() if name in taken[layer]})
    }
    return replace(stack, **layers)


def written(stack: Stack, base: Stack) -> str:
    """Return `NAME(key=value,...)` for the parameters in which `stack` differs from `base`. `split` reads it."""

    def given(each: Stack) -> dict[str, Any]:
        layers = (getattr(each, name) for name in LAYERS)
        return {name: value for layer in layers for name, value in getattr(layer, "keywords", {}).items()}

    usual = given(base)
    values = [
        f"{name}={value!r}"
        for name, value in given(stack).items()
        if isinstance(value, bool | int | float | str | None) and (name, value) not in usual.items()
    ]
    return f"{stack.name}({','.join(values)})" if values else stack.name


def deployed(stack: Stack, *, is_sparse: bool = False) -> Stack:
    """Return `stack` with its production defaults for real networks. Explicitly given parameters keep their values.

    A layer's defaults are the printed algorithm. Its class attribute `DEPLOYED` has the values that hosts use instead,
    and `DEPLOYED_SPARSE` further ones for a hypercube that `is_sparse`: too large for links between all members.
    Hosts and experiments both take the values from there.
    """
    values: dict[str, Any] = {}
    for layer in (getattr(stack, name) for name in LAYERS):
        kind = layer.func if isinstance(layer, partial) else layer
        given = layer.keywords if isinstance(layer, partial) else {}
        declared = getattr(kind, "DEPLOYED", {}) | (getattr(kind, "DEPLOYED_SPARSE", {}) if is_sparse else {})
        # A user's subclass of a layer inherits the parameter values for real networks (`DEPLOYED`), but its constructor
        # may not accept them.
        values |= {name: value for name, value in declared.items() if name not in given and name in _defaults(layer)}
    return configured(stack, values) if values else stack


def _defaults(layer: Any) -> dict[str, object]:
    parameters = inspect.signature(layer.func if isinstance(layer, partial) else layer).parameters
    return {name: each.default for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY}
