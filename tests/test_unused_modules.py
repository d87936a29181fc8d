"""Every module of the product can be reached by imports from something that users or Spark start."""

import ast
import json
from pathlib import Path

import causalcast
from causalcast.audit import _MODULES
from causalcast.cli.app import _COMMANDS
from tests.compat.conftest import PROMISED

STARTED_FROM_OUTSIDE = {
    *(name for name in json.loads((PROMISED / "surface.json").read_bytes()) if name.startswith("causalcast.")),
    "causalcast.__main__",
    "causalcast.spark.daemon",  # Spark starts its workers with it
    "causalcast.pytest_plugin",
    "causalcast.lab.model.broker",  # the experiment benchmark-v1 names its stack
    # The command loads a sub-command only when it is used, and the audit does so with its public names.
    *(f"causalcast.cli.{target.partition(':')[0]}" for target in _COMMANDS.values()),
    *(f"causalcast.audit.{module}" for module in ("pipeline", *_MODULES.values())),
}


def imported_names(source: str) -> set[str]:
    """The dotted names that a module imports anywhere in its text, or hands to `import_module` as a literal."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
            names.update(each.value for each in node.args if isinstance(each, ast.Constant))
    return names


def unreached(package: Path, starts) -> set[str]:
    """The modules of a package to which no chain of imports leads from `starts`."""
    files = {
        ".".join(file.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__"): file
        for file in package.rglob("*.py")
    }
    waiting = list(starts)
    while waiting:
        name = waiting.pop()
        if "." in name:
            waiting.append(name.rpartition(".")[0])
        if file := files.pop(name, None):
            waiting += imported_names(file.read_text("utf-8"))
    return set(files)


def test_no_module_is_left_that_nothing_imports():
    assert not unreached(Path(causalcast.__file__).parent, STARTED_FROM_OUTSIDE), (
        "delete these, or list who starts them"
    )


def test_modules_that_only_import_each_other_are_found(tmp_path):
    package = tmp_path / "product"
    package.mkdir()
    sources = {
        "__init__": "def later():\n    from product import used",
        "used": "from product.deep import name",
        "deep": "name = 1",
        "dead": "import product.also_dead",
        "also_dead": "import product.dead",
    }
    for name, source in sources.items():
        (package / f"{name}.py").write_text(source)
    assert unreached(package, ["product"]) == {"product.dead", "product.also_dead"}
