"""Objects of the user's own code, by reference: `package.module:NAME` or `path/to/file.py:NAME`."""

import importlib
import sys
import traceback
from importlib.machinery import FileFinder
from pathlib import Path
from types import ModuleType

from causalcast.model.errors import CausalcastError


class LoadError(CausalcastError, ValueError):
    """A reference that does not lead to a usable stack, property or probe."""


def load(reference: str) -> object:
    """The object that `reference` names. Importing its module runs that module's code. Raises `LoadError`."""
    location, _, name = reference.rpartition(":")
    module = load_module(location)
    if not hasattr(module, name):
        where = getattr(module, "__file__", location)
        raise LoadError(f"{reference}: {where} defines no {name!r}; write module:NAME or file.py:NAME")
    return getattr(module, name)


def load_module(location: str) -> ModuleType:
    """The module of a dotted name, from Python's path or the working directory, or of a file. Raises `LoadError`."""
    file = Path(location).resolve() if location.endswith(".py") else None
    if file is not None and not file.is_file():
        raise LoadError(f"there is no file {location}")
    name = location if file is None else file.stem
    search_in(Path.cwd() if file is None else file.parent, name)
    try:
        module = importlib.import_module(name)
    except Exception as error:  # the user's code may raise anything
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise LoadError(f"there is no module {name!r} in the working directory or on Python's path") from None
        raise LoadError(f"cannot import {location!r}: {describe(error)}") from error
    if file is not None and Path(getattr(module, "__file__", None) or "").resolve() != file:
        raise LoadError(f"{location} is hidden by another module called {name!r}: rename the file")
    return module


def search_in(folder: Path, module: str) -> None:
    """Append `folder` to Python's path if it contains `module`. At the end of the path it hides nothing installed."""
    top = module.partition(".")[0]
    if top and ((folder / f"{top}.py").is_file() or (folder / top).is_dir()):
        if str(folder) not in sys.path:
            sys.path.append(str(folder))
        forget_listings()


def forget_listings() -> None:
    """Let imports see new files. `importlib.invalidate_caches` would also read all of Spark's archives again."""
    for entry, finder in list(sys.path_importer_cache.items()):
        if finder is None:
            sys.path_importer_cache.pop(entry, None)
        elif isinstance(finder, FileFinder):
            finder.invalidate_caches()


def describe(error: BaseException) -> str:
    """An exception in one line, with the innermost line in the user's code where there is one."""
    libraries = (str(Path(__file__).parents[1]), str(Path(traceback.__file__).parent), "<")
    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if not frame.filename.startswith(libraries)]
    where = f" ({Path(own[-1].filename).name}, line {own[-1].lineno})" if own else ""
    return f"{type(error).__name__}: {' '.join(str(error).split())}{where}"
