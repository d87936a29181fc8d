"""The command in this process, where it shares the tests' imports and Spark session."""

import io
import os
from contextlib import redirect_stderr, redirect_stdout
from subprocess import CompletedProcess
from unittest import mock

from causalcast.cli.app import _run


def invoke(*arguments: str) -> CompletedProcess[str]:
    """Like `tests.cli.command.run`, for what does not depend on a process of its own."""
    out, err = io.StringIO(), io.StringIO()
    with mock.patch.dict(os.environ, NO_COLOR="1", COLUMNS="120"), redirect_stdout(out), redirect_stderr(err):
        status = _run(list(arguments))
    return CompletedProcess(arguments, status, out.getvalue(), err.getvalue())
