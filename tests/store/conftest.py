import itertools
import re

import pytest

from causalcast.store.data.keys import keyspace
from causalcast.store.data.keys.shards import Shards
from harness.store_sites import Cluster


@pytest.fixture(autouse=True)
def no_slow_commands(limits):
    """An engine in this process takes no command for a long one because of a busy machine or a garbage collection."""
    limits(LONG_REPLAY_S=60, ALLOWANCE_S=60, MAX_REQUEST_S=60)


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as made:
        yield made
    assert not any(re.search("Traceback|defect", site.log.read_text()) for site in made.sites)


@pytest.fixture
def two_databases(monkeypatch):
    """Of the users' databases only 0 and 1 get shards; a key in another raises `IndexError`.

    Random schedules start thousands of sites, and would spend a fifth of their time on empty shards.
    """
    numbers = itertools.cycle(range(keyspace.MOVING_VALUES + 1))

    def shards():
        if not 1 < next(numbers) < keyspace.DATABASES:
            return Shards()
        unused = Shards.__new__(Shards)
        unused.dicts = []
        return unused

    monkeypatch.setattr(keyspace, "Shards", shards)


@pytest.fixture
def no_defects(caplog):
    """Fail the test if a site has logged a defect."""
    yield
    logged = [record.getMessage() for record in caplog.get_records("call")]
    assert not [text for text in logged if "defect" in text or "never retrieved" in text]
