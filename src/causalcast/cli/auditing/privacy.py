"""The outputs of a command quote its logs, so they are private if a log is."""

import contextlib
import functools
import os
import stat
from collections.abc import Callable, Iterator
from typing import Any


def as_private_as[**P, T](argument: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Have a command create only private files, unless all users can read all files in the paths of this argument."""

    def decorate(command: Callable[P, T]) -> Callable[P, T]:
        @functools.wraps(command)
        def run(*args: P.args, **options: P.kwargs) -> T:
            given: Any = options[argument]
            paths = given if isinstance(given, list) else [given]
            with contextlib.ExitStack() as undo:
                if not all(mode & stat.S_IROTH for path in paths for mode in _modes(path)):
                    undo.callback(os.umask, os.umask(stat.S_IRWXG | stat.S_IRWXO))
                return command(*args, **options)

        return run

    return decorate


def _modes(path: str | os.PathLike[str]) -> Iterator[int]:
    """Yield the modes of the local files at or below a path. The command itself reports what cannot be read."""
    below = (os.path.join(folder, name) for folder, _, names in os.walk(path) for name in names)
    for file in below if os.path.isdir(path) else [path]:
        with contextlib.suppress(OSError, ValueError):
            if stat.S_ISREG(mode := os.stat(file).st_mode):
                yield mode
