import shutil
from pathlib import Path

import pytest

STORED = Path(__file__).with_name("stored")
PROMISED = STORED / "0.10.0"
"""It has the surface and the examples of the manual whose programs must keep working."""


@pytest.fixture
def release(request, tmp_path, monkeypatch):
    """A copy of the files of the release that the test names, as the working directory."""
    copy = shutil.copytree(STORED / request.param, tmp_path / request.param)
    monkeypatch.chdir(copy)
    return copy
