"""The plug-in that gives pytest the fixture `causal_cluster`. It loads the runtime only for a test that uses it."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from causalcast.testing import Cluster


@pytest.fixture
def causal_cluster() -> Iterator[Cluster]:
    """An empty `causalcast.testing.Cluster`. A test that fails prints its seed; `CAUSALCAST_SEED` repeats it."""
    from causalcast.testing import Cluster  # noqa: PLC0415 - every run of pytest imports this module

    with Cluster() as cluster:
        yield cluster


@pytest.hookimpl(hookwrapper=True)  # the newer form would break every run of an older pytest
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the seed and the schedule to the report of a failure."""
    report = (yield).get_result()
    cluster = (getattr(item, "funcargs", None) or {}).get("causal_cluster")
    if report.failed and cluster is not None:
        report.sections.append(("causalcast", cluster.report()))
