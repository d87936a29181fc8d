from __future__ import annotations

import pytest


@pytest.fixture(params=["asyncio", "uvloop"])
def run_on(request):
    """`run` of each event loop."""
    return pytest.importorskip(request.param).run
