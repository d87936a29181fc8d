"""This module makes Python import the store's core in its compiled form, where that has been built.

The core is plain Python, to which a `.pxd` file beside a module adds types for Cython. `make compile` puts the
extension modules into a folder of their own. They call each other in C, so all of them run or none: only if they
were built from the very sources that are installed, and unless `CAUSALCAST_PURE=1`. Standard library only.

A primitive is nearly free when compiled, but costs a call when not. So slices stay slices in the source, and a macro
in `primitives.pxd` makes them cheap in C. Only the uncompiled core has a fast path, for consecutive GET, SET and
INCR, which halves the cost of a GET there.
"""

import functools
import os
import sys
import zlib
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from typing import Final

PACKAGE: Final = "causalcast.store"
SOURCES: Final = Path(__file__).parent
FOLDER: Final = "_compiled"
PURE_VARIABLE: Final = "CAUSALCAST_PURE"
MUST_COMPILE_VARIABLE: Final = "CAUSALCAST_MUST_COMPILE"
"""Makes `pip install` compile the core."""


def modules() -> dict[str, Path]:
    """Return the source of each module of the core by its name."""
    found = {}
    for types in sorted(SOURCES.rglob("*.pxd")):
        name = ".".join((PACKAGE, *types.relative_to(SOURCES).with_suffix("").parts))
        found[name] = types.with_suffix(".pyx" if types.with_suffix(".pyx").exists() else ".py")
    return found


def marker() -> str:
    """Return the name of the file that ends a build of the present sources for this Python."""
    checksum = zlib.crc32(EXTENSION_SUFFIXES[0].encode())
    for source in modules().values():
        checksum = zlib.crc32(source.read_bytes() + source.with_suffix(".pxd").read_bytes(), checksum)
    return f"built-{checksum:08x}"


def _is_built() -> bool:
    built = SOURCES / FOLDER
    return built.is_dir() and (built / marker()).exists()


def _is_turned_off() -> bool:
    return os.environ.get(PURE_VARIABLE, "") not in {"", "0"}


@functools.cache
def in_use() -> bool:
    """Return whether this process runs the compiled core."""
    return not _is_turned_off() and _is_built()


def core() -> str:
    """Return a word for the core that this process runs."""
    return "compiled" if in_use() else "python"


@functools.cache
def how_to_get() -> str:
    """Return what the user of a plain core must do to run the compiled one."""
    steps = [f"unset {PURE_VARIABLE}"] if _is_turned_off() else []
    if not _is_built():
        steps.append(f"run `{MUST_COMPILE_VARIABLE}=1 pip install .` in a clone, or `make compile` if it runs from one")
    return ", and ".join(steps) or "restart the site"


class _Finder:
    def find_spec(self, name: str, _path: object, _target: object = None) -> ModuleSpec | None:
        if not name.startswith(PACKAGE):
            return None
        library = SOURCES / FOLDER / (name + EXTENSION_SUFFIXES[0])
        return spec_from_file_location(name, library) if library.exists() else None


def activate() -> None:
    """Have the compiled modules imported, if they are `in_use`."""
    if in_use():
        sys.meta_path.insert(0, _Finder())
