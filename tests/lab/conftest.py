"""One small Spark session for the sweeps of a worker, and a folder for a user's modules."""

import pytest

from tests.audit.conftest import spark

__all__ = ["spark"]


@pytest.fixture
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
