"""An executor runs the user's modules from the very text that the driver has put into the run's key.

Spark reuses its workers, an executor may have another version installed, and Python's bytecode cache misses a quick
edit of the same length. So the executor's files only give a module its location, for data files and compiled parts.
Those are not part of the key.
"""

import contextlib
import functools
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import override

from causalcast.lab.sweeps.code import UserModule, write_sources
from causalcast.model.loading import forget_listings


@contextlib.contextmanager
def importable(own: Sequence[UserModule]) -> Iterator[None]:
    """Let exactly this code be imported within the block.

    Loose modules are imported afresh for each run. An installed package stays loaded until the code changes, since it
    may be large, and its compiled parts may not load twice.
    """
    loose = [source for source in own if not source.installed]
    installed = [source for source in own if source.installed]
    if any(_is_outdated(source.module, own) for source in installed):
        _unload(installed)
    path = list(sys.path)
    before = _unload(loose)
    finder = _TextFinder(own)
    with contextlib.ExitStack() as stack:
        if all(source.file.is_file() for source in loose):
            sys.path += sorted({str(source.root) for source in loose})
        else:
            sys.path.insert(0, stack.enter_context(tempfile.TemporaryDirectory(prefix="causalcast-code-")))
            write_sources(loose, Path(sys.path[0]))
        forget_listings()
        sys.meta_path.insert(0, finder)
        try:
            yield
        finally:
            sys.meta_path.remove(finder)
            sys.path[:] = path
            _unload(loose)
            sys.modules.update(before)


class ModuleCopies:
    """Several copies of the user's modules, of which imports find one at a time. See `module_copies`."""

    def __init__(self, own: Sequence[UserModule]) -> None:
        parts = [source.module.split(".") for source in own]
        self._modules = {".".join(each[:length]) for each in parts for length in range(1, len(each) + 1)}
        self._current = ""
        self._hidden: dict[str, dict[str, ModuleType]] = {}

    def enter(self, copy: str) -> None:
        """Let imports find the copy of this name, which has no module at first. The originals have the name ""."""
        if copy != self._current:
            self._hidden[self._current] = {name: sys.modules.pop(name) for name in self._modules if name in sys.modules}
            sys.modules.update(self._hidden.pop(copy, {}))
            self._current = copy


@contextlib.contextmanager
def module_copies(own: Sequence[UserModule]) -> Iterator[ModuleCopies]:
    """Let this code be imported several times within the block. Afterwards, imports find the originals again."""
    copies = ModuleCopies(own)
    finder = _TextFinder(own)
    sys.meta_path.insert(0, finder)
    try:
        yield copies
    finally:
        sys.meta_path.remove(finder)
        copies.enter("")


def _is_outdated(module: str, own: Sequence[UserModule]) -> bool:
    """Whether `module` was loaded with other code than `own`. Even if it is unchanged, its base classes may be old."""
    if module not in sys.modules:
        return False
    loader = getattr(sys.modules[module], "__loader__", None)
    return not isinstance(loader, _TextLoader) or loader.own != own


def _unload(sources: Iterable[UserModule]) -> dict[str, ModuleType]:
    """Take the whole packages of these modules out of `sys.modules`, and return what was there."""
    tops = {source.module.partition(".")[0] for source in sources}
    names = [name for name in sys.modules if name.partition(".")[0] in tops] if tops else []
    return {name: sys.modules.pop(name) for name in names}


class _TextFinder:
    """An import hook that gives each of the user's modules a `_TextLoader`."""

    def __init__(self, own: Sequence[UserModule]) -> None:
        self._own = own
        self._by_name = {source.module: source for source in own}

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        source = self._by_name.get(name)
        if source is None:
            return None
        local = PathFinder.find_spec(name, path)
        file = str(source.file)
        if local is not None and local.origin and Path(local.origin).name == source.file.name:
            file = local.origin
        return spec_from_file_location(name, file, loader=_TextLoader(source, file, self._own))


class _TextLoader(SourceFileLoader):
    """A loader that runs the driver's text in place of the file's."""

    def __init__(self, source: UserModule, file: str, own: Sequence[UserModule]) -> None:
        super().__init__(source.module, file)
        self._text = source.text
        self.own = own

    @override
    def get_code(self, fullname: str) -> CodeType:
        return _compiled(self._text, self.path)


@functools.lru_cache(maxsize=256)
def _compiled(text: bytes, file: str) -> CodeType:
    return compile(text, file, "exec", dont_inherit=True)
