import os

import pytest

from causalcast.runtime.journal import database


@pytest.fixture
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a process leaves behind does not depend on what is on the disk."""
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _: None)
    connect = database._connect
    monkeypatch.setattr(database, "_connect", lambda path: connect(path).execute("PRAGMA synchronous = 0").connection)
