"""Limits are set by name, in the module that defines one and in all that import it. Tests use the fixture `limits`."""

from __future__ import annotations

import functools
import importlib
import re
from pathlib import Path

import causalcast

RUNTIME = "causalcast.runtime.limits"


def set_limits(owner=None, /, *, alone=False, assign=setattr, **values):
    """Give limits other values. Limits that were computed from them, and defaults of arguments, stay as they are.

    A name that several modules define is that of `runtime.limits`, unless `owner` is one of the others. With
    `alone`, only `owner` sees the value, and it may be a module that imports the name.
    """
    for name, value in values.items():
        for module in [owner] if alone else _holders(name, owner and owner.__name__):
            assign(module, name, value)


@functools.cache
def _holders(name, owner):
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
def _sources():
    source = Path(causalcast.__file__).parent
    return {
        ".".join(file.relative_to(source.parent).with_suffix("").parts).removesuffix(".__init__"): file.read_text(
            "utf-8"
        )
        for file in source.rglob("*.py")
    }
