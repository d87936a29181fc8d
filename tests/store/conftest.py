from __future__ import annotations

import re

import pytest

from harness.store_sites import Cluster


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as made:
        yield made
    assert not any(re.search("Traceback|defect", site.log.read_text()) for site in made.sites)
