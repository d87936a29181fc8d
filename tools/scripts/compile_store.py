"""Compile the store's core with Cython: in place as `make compile`, and into a wheel as a build hook of Hatch.

A wheel is pure Python, since compiling takes minutes and serves only the store. With `CAUSALCAST_MUST_COMPILE=1` it
has the compiled core, or the build fails. In place, what has not changed is taken from a cache that all clones of a
user share, and only an error in the sources is a failure.
"""

import contextlib
import gc
import hashlib
import io
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import version as version_of
from pathlib import Path
from typing import Any, override

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parents[2]
STORE = ROOT / "src" / "causalcast" / "store"
CORE = runpy.run_path(str(STORE / "compiled.py"))
# Cython's checks of bounds, of None and of conversions all stay on.
DIRECTIVES = "nonecheck=True,auto_pickle=False,embedsignature=False"
FLAGS = ("-O1", "-g0", "-DNDEBUG", "-fPIC", "-fwrapv", "-fno-strict-aliasing", "-w")
"""`-O2` takes nearly twice as long to compile, and saves 2 % of the instructions. `CFLAGS` come after these."""
RUN_ONCE = '-DCYTHON_SMALL_CODE=__attribute__((cold,optimize("O0")))'
"""The code that runs at a module's import is a quarter of all, and is not worth optimising."""
GC_THRESHOLD = 200_000
"""Allocations between two collections, each of which walks Cython's trees."""
CACHE_KEEPS_S = 14 * 24 * 3600
"""A file of the cache that no build has used for this long is removed."""
PURE = "causalcast store will run as plain Python, several times slower"
MUST_COMPILE_VARIABLE: str = CORE["MUST_COMPILE_VARIABLE"]


def compiler() -> list[str]:
    """Return the command that makes an extension module of C code."""
    command = shlex.split(sysconfig.get_config_var("LDSHARED") or "cc -shared")
    command[:1] = shlex.split(os.environ.get("CC", command[0]))
    # The modules link no library, and a search path would carry the builder's folder into a wheel.
    command = [word for word in command if not word.startswith("-Wl,-rpath")]
    return [
        *command,
        *FLAGS,
        RUN_ONCE,
        f"-I{sysconfig.get_path('include')}",
        *shlex.split(os.environ.get("CFLAGS", "")),
    ]


def obstacle() -> str:
    """Return why nothing can be compiled here, if that is so."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "probe.c").write_text("#include <Python.h>\n")
        try:
            subprocess.run([*compiler(), "probe.c", "-o", "probe.so"], cwd=folder, check=True, capture_output=True)
        except OSError, subprocess.CalledProcessError:
            return f"{compiler()[0]} or Python's headers are missing (Debian: apt install gcc python3-dev)"
    return ""


def _digest(*parts: bytes) -> str:
    return hashlib.sha256(b"\0".join((*parts, EXTENSION_SUFFIXES[0].encode()))).hexdigest()[:24]


def _types(source: Path) -> bytes:
    """Return the `.pxd` of a source, and all that it may cimport."""
    every, found = {each.stem: each.with_suffix(".pxd") for each in CORE["modules"]().values()}, [source.stem]
    for name in found:
        words = re.findall(r"\w+", " ".join(re.findall(r"from causalcast.*", every[name].read_text("utf-8"))))
        found += sorted({*words} & every.keys() - {*found})
    return b"".join(every[name].read_bytes() for name in found)


def _code(source: Path, cache: Path) -> Path:
    """Return the C code of a source. Cython runs in this process, since its start takes longer than most modules."""
    types = _types(source)
    # A decorated function, as each handler is, can get its types only from its annotations.
    directives = f"{DIRECTIVES},annotation_typing={source.is_relative_to(STORE / 'commands')}"
    directives += f",overflowcheck={source.suffix == '.py'}"  # Python's integers never wrap
    name = str(source.relative_to(ROOT))  # the C code contains the module's name, so a moved source is compiled again
    digest = _digest(name.encode(), source.read_bytes(), types, directives.encode(), version_of("cython").encode())
    code = cache / f"{digest}.c"
    if not code.exists():
        draft = cache / f"{source.parent.name}.{source.stem}.{os.getpid()}.c"  # clones may compile at the same time
        words = ["-3", "--no-docstrings", "--no-c-in-traceback", "-X", directives, "-I", "src", name, "-o", str(draft)]
        with contextlib.chdir(ROOT), contextlib.redirect_stderr(io.StringIO()) as said:
            options, sources = import_module("Cython.Compiler.CmdLine").parse_command_line(words)
            if import_module("Cython.Compiler.Main").compile(sources, options).num_errors:
                raise RuntimeError(f"{name} does not compile:\n{said.getvalue()[-4000:]}")
        draft.replace(code)
    code.touch()
    return code


def _library(code: Path) -> Path:
    """Return the extension module of some C code, which lies beside it."""
    library = code.with_name(f"{_digest(code.read_bytes(), ' '.join(compiler()).encode())}.so")
    if not library.exists():
        draft = library.with_suffix(f".{os.getpid()}.part")
        done = subprocess.run([*compiler(), code, "-o", draft], cwd=ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{code} does not compile:\n{done.stderr[-4000:]}")
        draft.replace(library)
    library.touch()
    return library


def build(target: Path, cache: Path) -> None:
    """Make `target` the folder of the compiled core. Raises `RuntimeError`."""
    modules: dict[str, Path] = CORE["modules"]()
    marker = CORE["marker"]()
    cache.mkdir(parents=True, exist_ok=True)
    gc.set_threshold(GC_THRESHOLD)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        libraries = list(pool.map(_library, (_code(source, cache) for source in modules.values())))
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    for name, library in zip(modules, libraries, strict=True):
        shutil.copy(library, target / (name + EXTENSION_SUFFIXES[0]))
    (target / marker).touch()


def _is_requested() -> bool:
    return os.environ.get(MUST_COMPILE_VARIABLE, "") not in {"", "0"}


class CompileStore(BuildHookInterface):  # type: ignore[type-arg]
    """This hook adds the compiled core to a wheel, on request."""

    @override
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable" or not _is_requested():
            return
        if problem := obstacle():
            raise RuntimeError(f"{MUST_COMPILE_VARIABLE} is set, and the store's core cannot be compiled: {problem}")
        self._folder = tempfile.TemporaryDirectory()
        built = Path(self._folder.name, "built")
        build(built, built.with_name("cache"))
        build_data["force_include"][str(built)] = f"causalcast/store/{CORE['FOLDER']}"
        build_data.update(pure_python=False, infer_tag=True)


def shared_cache() -> Path:
    """Return the user's cache without its old files, or a folder in this clone if that cache cannot be written."""
    try:
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "causalcast", "compiled")
        cache.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=cache).close()
    except OSError, RuntimeError:  # `Path.home` raises the latter
        return ROOT / "build" / "compiled"
    for file in cache.iterdir():
        with contextlib.suppress(FileNotFoundError):  # another build has renamed or removed it
            if time.time() - file.stat().st_mtime > CACHE_KEEPS_S:
                file.unlink()
    return cache


def main() -> int:
    """Compile in place, unless that is done."""
    target = STORE / CORE["FOLDER"]
    if (target / CORE["marker"]()).exists():
        return 0
    if problem := obstacle():
        print(f"{PURE}: {problem}", file=sys.stderr)
        return 0
    print("Compiling the store's core ...", file=sys.stderr)
    try:
        build(target, shared_cache())
    except RuntimeError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
