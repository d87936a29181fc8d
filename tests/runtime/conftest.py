import pytest

from tests import clock


@pytest.fixture(params=["asyncio", "uvloop"])
def run_on(request):
    """`run` of each event loop."""
    return clock.run if request.param == "asyncio" else pytest.importorskip("uvloop").run


@pytest.fixture
def quick_suspicion(limits):
    limits(SUSPECT_S=0.8, HEARTBEAT_S=0.1, REDIAL_FIRST_S=0.02, REDIAL_MOST_S=0.05)
