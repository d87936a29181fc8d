"""Warnings about a scenario's files, as the commands that simulate print them."""

import contextlib
import warnings
from collections.abc import Iterator

from causalcast.cli.common.console import stderr_console


@contextlib.contextmanager
def printing_warnings() -> Iterator[None]:
    """Print Python's warnings like the command's own, without their lines of source."""

    def show(message: Warning | str, *_: object, **__: object) -> None:
        stderr_console().print(f"Warning: {message}.", markup=False, highlight=False, soft_wrap=True)

    with warnings.catch_warnings():
        warnings.showwarning = show
        yield
