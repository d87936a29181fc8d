"""This module makes the consoles.

They have a terminal's own width, and are wide where the output is a file or a pipe.
"""

from __future__ import annotations

import codecs
import io
import json
import os
import sys
from typing import TYPE_CHECKING, Any, Final, override

if TYPE_CHECKING:
    from rich.console import Console

PIPE_WIDTH: Final = 120
_AS_IN_JSON: Final = "causalcast-json-escape"


class _Results(io.FileIO):
    """Standard output that drops what nobody reads, so that a command runs on to its verdict and exit status."""

    @override
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            return len(data)


def stdout_console() -> Console:
    """Return the console for results."""
    return _console(stderr=False)


def stderr_console() -> Console:
    """Return the console for progress."""
    return _console(stderr=True)


def _console(*, stderr: bool) -> Console:
    from rich.console import Console  # noqa: PLC0415 - `node` and `store` run without it

    class RaisingConsole(Console):
        @override
        def on_broken_pipe(self) -> None:
            """Leave it to the command: rich would end the process with the exit status of a failed audit."""
            raise BrokenPipeError

    return RaisingConsole(stderr=stderr, width=None if (sys.stderr if stderr else sys.stdout).isatty() else PIPE_WIDTH)


def open_standard_streams() -> None:
    """Stand in for streams the caller has closed (`>&-`), before a socket or a trace gets one of their numbers."""
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)
            if descriptor != number:
                os.dup2(descriptor, number)
                os.close(descriptor)
            setattr(sys, name, open(number, mode, encoding="utf-8", closefd=False))  # noqa: SIM115
    if isinstance(plain := sys.stdout, io.TextIOWrapper) and plain is sys.__stdout__:
        plain.flush()
        results = io.BufferedWriter(_Results(plain.fileno(), "w", closefd=False))
        at_once = plain.line_buffering or plain.write_through
        # Quoted logs may have characters that an ASCII terminal lacks.
        is_unicode = plain.encoding.lower().startswith("utf")
        codecs.register_error(_AS_IN_JSON, _escaped)
        errors = plain.errors if is_unicode else _AS_IN_JSON
        sys.stdout = io.TextIOWrapper(results, plain.encoding, errors, line_buffering=at_once)


def _escaped(error: UnicodeError) -> tuple[str, int]:
    """Escape characters as JSON does. Python's own escapes would make the output of `--json` invalid."""
    assert isinstance(error, UnicodeEncodeError)
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def forget_stdout() -> None:
    """Nobody reads standard output any more: keep the interpreter from complaining about it at its end."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
