"""The command `causalcast history` in this process."""

import io
from contextlib import redirect_stderr, redirect_stdout
from subprocess import CompletedProcess
from unittest import mock

import pytest

from causalcast.cli import app


def run(*arguments: str) -> CompletedProcess[str]:
    """Run the command in this process."""
    with (
        mock.patch("sys.argv", ["causalcast", *arguments]),
        redirect_stdout(io.StringIO()) as out,
        redirect_stderr(io.StringIO()) as err,
        pytest.raises(SystemExit) as ended,
    ):
        app.main()
    return CompletedProcess(arguments, int(ended.value.code or 0), out.getvalue(), err.getvalue())
