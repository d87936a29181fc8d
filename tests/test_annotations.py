"""The annotations of every public name can be evaluated, as validators and documentation tools do."""

import importlib
import inspect
import re
import typing
from pathlib import Path
from types import SimpleNamespace

import pytest

PAGES = sorted((Path(__file__).parents[1] / "docs" / "reference").glob("api*.md"))

OPTIONAL = {"SparkSession": object, "DataFrame": object, "Metric": object, "pd": SimpleNamespace(DataFrame=object)}
"""Stand-ins for the classes of optional libraries, which causalcast imports only when it uses them."""


def public_objects(page):
    for names in re.findall(r"(?s)<!-- api:(.*?)-->", page.read_text("utf-8")):
        for name in names.split():
            module, _, attribute = f"causalcast.{name}".rpartition(".")
            yield getattr(importlib.import_module(module), attribute)


def annotated_parts(public):
    """Yield a function, or a class with its properties and its public and special methods."""
    if inspect.isfunction(public) or inspect.isclass(public):
        yield public
    if inspect.isclass(public):
        for name in dir(public):
            member = inspect.getattr_static(public, name, None)
            member = getattr(member, "fget", None) or getattr(member, "__func__", member)
            is_public = not name.startswith("_") or name.endswith("__")
            if is_public and inspect.isfunction(member) and member.__module__.startswith("causalcast"):
                yield member


def unresolved(parts):
    """Return the qualified name of each part with an annotation that names something undefined."""
    failures = []
    for part in parts:
        try:
            typing.get_type_hints(part, localns=OPTIONAL | {each.__name__: each for each in part.__type_params__})
            if inspect.isfunction(part):
                inspect.signature(part)
        except NameError as error:
            failures.append(f"{part.__module__}.{part.__qualname__}: {error}")
    return failures


def test_the_check_finds_an_undefined_name():
    def planted(value: Undefined): ...  # noqa: F821

    assert "'Undefined' is not defined" in unresolved([planted])[0]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_annotations_of_public_names_resolve(page):
    parts = [part for public in public_objects(page) for part in annotated_parts(public)]
    assert parts
    assert unresolved(parts) == []
