"""Limits are set by name, in the module that defines one and in all that import it. Tests use the fixture `limits`."""

import functools
import importlib
import re
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Final

import causalcast

RUNTIME: Final = "causalcast.runtime.limits"


def set_limits(
    owner: ModuleType | None = None,
    /,
    *,
    alone: bool = False,
    assign: Callable[[object, str, object], None] = setattr,
    **values: object,
) -> None:
    """Give limits other values. Limits that were computed from them, and defaults of arguments, stay as they are.

    A name that several modules define is that of `runtime.limits`, unless `owner` is one of the others. With
    `alone`, only `owner` sees the value, and it may be a module that imports the name.
    """
    for name, value in values.items():
        for module in [owner] if alone else _holders(name, owner.__name__ if owner else None):
            assign(module, name, value)


def set_limits_by_path(limits: dict[str, float], assign: Callable[[object, str, object], None] = setattr) -> None:
    """Do what `set_limits` does, for limits that are named with their module, such as `runtime.limits.JOIN_S`."""
    for path, value in limits.items():
        module, _, name = path.rpartition(".")
        number = int(value) if value == int(value) else value
        set_limits(importlib.import_module(f"causalcast.{module}"), assign=assign, **{name: number})  # type: ignore[arg-type]


@functools.cache
def _holders(name: str, owner: str | None) -> list[ModuleType]:
    mention = {module: text for module, text in _sources().items() if name in text}
    owners = {module for module, text in mention.items() if re.search(rf"^{name}(:.*)? = ", text, re.MULTILINE)}
    if owner is None:
        owner = next(iter(owners)) if len(owners) == 1 else RUNTIME
    if owner not in owners:
        raise LookupError(
            f"{name} is defined in {sorted(owners) or 'no module'}: give its module as the first argument"
        )
    # Importers are loaded now: one that was loaded during the test would keep the test's value for ever.
    imports = re.compile(rf"from {re.escape(owner)} import (\([^)]*|.*)\b{name}\b")
    names = [owner, *(module for module, text in mention.items() if imports.search(text))]
    return [module for module in map(importlib.import_module, names) if name in vars(module)]


@functools.cache
def _sources() -> dict[str, str]:
    source = Path(causalcast.__file__).parent
    return {
        ".".join(file.relative_to(source.parent).with_suffix("").parts).removesuffix(".__init__"): file.read_text(
            "utf-8"
        )
        for file in source.rglob("*.py")
    }
