"""Whether a file exists, without mistaking a directory that cannot be searched for an empty one.

`Path.exists`, `Path.is_dir` and `Path.is_file` return false for every error, also for a missing permission.
"""

import os
import stat


def exists(path: str | os.PathLike[str]) -> bool:
    """Return whether anything is at `path`, following links. Raises `OSError` if that cannot be known."""
    return _mode(path) is not None


def is_directory(path: str | os.PathLike[str]) -> bool:
    """Return whether a directory is at `path`. Raises `OSError` if that cannot be known."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: str | os.PathLike[str]) -> bool:
    """Return whether a regular file is at `path`. Raises `OSError` if that cannot be known."""
    return stat.S_ISREG(_mode(path) or 0)


def _mode(path: str | os.PathLike[str]) -> int | None:
    try:
        return os.stat(path).st_mode
    except FileNotFoundError, NotADirectoryError:
        return None
