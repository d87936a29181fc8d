"""Warnings about a scenario's files, as the commands that simulate print them."""

from __future__ import annotations

import contextlib
import warnings
from typing import TYPE_CHECKING

from causalcast.cli.common.console import stderr_console

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def printing_warnings() -> Iterator[None]:
    """Print Python's warnings like the command's own, without their lines of source."""

    def show(message: Warning | str, *_: object, **__: object) -> None:
        stderr_console().print(f"Warning: {message}.", markup=False, highlight=False, soft_wrap=True)

    with warnings.catch_warnings():
        warnings.showwarning = show
        yield
