from __future__ import annotations

import shutil
from pathlib import Path

import pytest

STORED = Path(__file__).with_name("stored")


@pytest.fixture(params=sorted(path.name for path in STORED.iterdir()))
def release(request, tmp_path, monkeypatch):
    """A copy of the files of each earlier release, as the working directory."""
    copy = shutil.copytree(STORED / request.param, tmp_path / request.param)
    monkeypatch.chdir(copy)
    return copy
