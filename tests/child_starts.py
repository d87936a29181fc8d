"""A way for pytest's plugins to hear of each child process before it starts."""

import contextlib
import functools
import os
import subprocess
from multiprocessing.process import BaseProcess

import pytest

# Python's audit events would miss the children of the fork server, and some of those of `multiprocessing`.
_STARTS = (
    (subprocess.Popen, "__init__"),  # noqa: TID251 - it is watched, not used
    (BaseProcess, "start"),
    *((os, name) for name in ("fork", "forkpty", "posix_spawn", "system")),
)


@contextlib.contextmanager
def watching(listener):
    """Call `listener` with the command line, if any, before each start in the block. It may raise to prevent that."""

    def announced(start):
        @functools.wraps(start)
        def announce_and_start(*arguments, **options):
            words = (each for each in arguments if isinstance(each, str | list | tuple | os.PathLike))
            listener(" ".join(map(str, words)))
            return start(*arguments, **options)

        return announce_and_start

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in _STARTS:
            patch.setattr(owner, name, announced(getattr(owner, name)))
        yield
