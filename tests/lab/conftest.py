"""One small Spark session for the sweeps of a worker, and a folder for a user's modules."""

import sys

import pytest

from tests.audit.conftest import spark

__all__ = ["spark"]


@pytest.fixture
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)
