"""The tests of replicas can run on a cluster in memory."""

import os

import pytest

from causalcast.testing import Cluster


@pytest.fixture
def cluster():
    """`CAUSALCAST_SEED` chooses another schedule."""
    with Cluster(int(os.environ.get("CAUSALCAST_SEED", "1"))) as cluster:
        yield cluster
